//! How long branches were in doubt: all branches, and separately those that were in doubt when a leader died.

use hdrhistogram::Histogram;
use serde::Serialize;
use unanimo_core::Timestamp;

use crate::banks::files::BankFiles;
use crate::quantiles::{Quantiles, new_histogram};

/// Distribution of the time in doubt, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct InDoubtSummary {
    /// How long branches were in doubt.
    #[serde(flatten)]
    pub times: Quantiles,
    /// The number of branches.
    pub count: u64,
}

/// Collects times in doubt over all banks.
#[derive(Clone, Debug)]
pub struct InDoubtTimes {
    all: Histogram<u64>,
    at_leader_deaths: Histogram<u64>,
}

impl InDoubtTimes {
    /// Computes the times from the banks' files.
    ///
    /// The interval starts before the prepare record is durable and ends after the participant has received
    /// the decision, so it slightly overestimates the time in doubt. All clocks are this machine's. A branch
    /// without a recorded decision counts until `end`.
    pub fn new<'a>(
        banks: impl IntoIterator<Item = &'a BankFiles>,
        leader_deaths: &[(Timestamp, Timestamp)],
        end: Timestamp,
    ) -> Self {
        let mut times = Self {
            all: new_histogram(),
            at_leader_deaths: new_histogram(),
        };
        for bank in banks {
            for (transaction, &promised) in &bank.promised {
                let decided_at = bank.decided_at.get(transaction).copied().unwrap_or(end);
                let milliseconds = u64::try_from(decided_at.since(promised).as_millis()).unwrap_or(u64::MAX);
                times.all.saturating_record(milliseconds);
                let was_in_doubt =
                    |&(from, to): &(Timestamp, Timestamp)| promised <= to && from <= decided_at;
                if leader_deaths.iter().any(was_in_doubt) {
                    times.at_leader_deaths.saturating_record(milliseconds);
                }
            }
        }
        times
    }

    /// All prepared branches.
    pub(crate) fn all(&self) -> InDoubtSummary {
        summary(&self.all)
    }

    /// Branches that were in doubt when a leader died.
    pub(crate) fn at_leader_deaths(&self) -> InDoubtSummary {
        summary(&self.at_leader_deaths)
    }
}

fn summary(times: &Histogram<u64>) -> InDoubtSummary {
    InDoubtSummary {
        times: Quantiles::of(times, 1.0),
        count: times.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use unanimo_core::TransactionId;

    fn at(milliseconds: u64) -> Timestamp {
        Timestamp::from_unix_ms(milliseconds)
    }

    fn tx(number: u64) -> TransactionId {
        TransactionId::new(at(number), 0)
    }

    #[test]
    fn branches_in_doubt_at_a_leaders_death_are_selected() {
        // The leader kill lasts from 200 to 210. The branches are: decided before it, in doubt throughout,
        // prepared during it, and prepared after it.
        let spans = [(100, 190), (150, 900), (205, 230), (211, 1211)];
        let mut bank = BankFiles::default();
        for (number, (promised, decided_at)) in (1..).zip(spans) {
            bank.promised.insert(tx(number), at(promised));
            bank.decided_at.insert(tx(number), at(decided_at));
        }
        let times = InDoubtTimes::new([&bank], &[(at(200), at(210))], at(9999));
        assert_eq!((times.all().count, times.at_leader_deaths().count), (4, 2));
        assert_eq!(times.all().times.max, 1000.0);
        assert_eq!(times.at_leader_deaths().times.max, 750.0);
        assert_eq!(
            InDoubtTimes::new([&bank], &[], at(9999)).at_leader_deaths().count,
            0
        );
    }

    #[test]
    fn a_branch_without_a_decision_counts_until_the_end() {
        let mut bank = BankFiles::default();
        bank.promised.insert(tx(1), at(100));
        let times = InDoubtTimes::new([&bank, &BankFiles::default()], &[(at(500), at(501))], at(60_100));
        assert!(times.at_leader_deaths().times.max >= 60_000.0);
    }
}
