//! The summary of a run.

use std::fmt;
use std::time::Duration;

use crate::ServiceKind;
use crate::demo::audit::{Ledgers, Violation};
use crate::journey::Outcome;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The outcome that each traveller received.
    pub outcomes: Vec<Outcome>,
    /// The ledgers of all services.
    pub ledgers: Ledgers,
    /// Violations found by the audit.
    pub violations: Vec<Violation>,
    /// Duration of all journeys.
    pub took: Duration,
}

impl Report {
    /// Whether the audit found no violation and at least one journey was booked: an empty run proves nothing.
    pub fn holds(&self) -> bool {
        self.violations.is_empty() && self.booked() > 0
    }

    fn booked(&self) -> usize {
        self.count(|outcome| matches!(outcome, Outcome::Booked(_)))
    }

    /// The number of outcomes that match.
    pub fn count(&self, is_match: impl Fn(&Outcome) -> bool) -> usize {
        self.outcomes.iter().filter(|outcome| is_match(outcome)).count()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.took.as_secs_f64();
        writeln!(f, "{} journeys in {seconds:.1} s", self.outcomes.len())?;
        writeln!(f, "  booked               {:>6}", self.booked())?;
        for service_kind in ServiceKind::ALL {
            let refused =
                self.count(|outcome| matches!(outcome, Outcome::Refused(_, by) if *by == service_kind));
            writeln!(f, "  refused by {:<9} {refused:>6}", service_kind.as_str())?;
        }
        let failed = self.count(|outcome| matches!(outcome, Outcome::Failed(..)));
        writeln!(f, "  failed               {failed:>6}")?;
        let unknown = self.count(|outcome| matches!(outcome, Outcome::Unknown { .. }));
        writeln!(f, "  unknown              {unknown:>6}")?;
        writeln!(f, "in the ledgers")?;
        for (service_kind, ledger) in &self.ledgers {
            writeln!(f, "  {:<20} {:>6}", service_kind.as_str(), ledger.len())?;
        }
        writeln!(f, "violations             {:>6}", self.violations.len())?;
        for violation in self.violations.iter().take(20) {
            writeln!(f, "  {violation}")?;
        }
        let verdict = match (self.holds(), self.violations.is_empty()) {
            (true, _) => "every journey has its seat, its room and its payment, or none of them",
            (false, true) => "no journey was booked, so this run proves nothing",
            (false, false) => "the audit does not hold",
        };
        f.write_str(verdict)
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::{Timestamp, TransactionId};

    use super::*;

    #[test]
    fn a_run_without_a_booking_fails_the_audit() {
        let id = TransactionId::new(Timestamp::from_unix_ms(1), 0);
        let refused = Report {
            outcomes: vec![Outcome::Refused(id, ServiceKind::Payment)],
            ..Report::default()
        };
        assert!(!refused.holds() && refused.to_string().contains("proves nothing"));
        let booked = Report {
            outcomes: vec![Outcome::Booked(id)],
            ..Report::default()
        };
        assert!(booked.holds());
        let wrong = Report {
            violations: vec![Violation::Lost(id)],
            ..booked
        };
        assert!(!wrong.holds() && wrong.to_string().contains("does not hold"));
    }
}
