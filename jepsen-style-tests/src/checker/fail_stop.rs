//! V7, V8: a process exits after a failed write or sync, because the state of its disk is unknown (R10). Its acknowledged state is intact
//! after the restart, which the other checkers verify.

use super::quiet::fails_calls;
use super::{Case, Checker, Findings};

pub(super) struct FailStop;

impl Checker for FailStop {
    fn name(&self) -> &'static str {
        "fail-stop"
    }

    fn checks(&self) -> &'static str {
        "V7, V8: a process exits after one disk error, even if all later calls succeed"
    }

    fn applies(&self, case: &Case<'_>) -> bool {
        case.faults.iter().any(fails_calls)
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        for fault in case.faults.iter().filter(|fault| fails_calls(fault)) {
            findings.count("errors", 1);
            let said = fault.evidence.as_deref().unwrap_or_default();
            if said.contains("accepted") {
                findings.violate("error_accepted", format!("{}: {said}", fault.what), None);
            } else if said.contains("exited on its own") {
                findings.count("ended", 1);
            } else {
                findings.miss(format!("the effect of {}: {}", fault.fault, fault.what));
            }
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::SyntheticRun;

    #[test]
    fn a_process_that_exits_passes() {
        let mut made = SyntheticRun::with_transfers();
        assert!(!FailStop.applies(&made.case()));
        made.fault(
            "fsync-error",
            0,
            1,
            Some("1 calls; process 7 exited on its own, as it must"),
        );
        assert!(FailStop.applies(&made.case()));
        assert_eq!(made.assert(&FailStop, &[]).counted["ended"], 1);
    }

    #[test]
    fn a_process_that_continues_is_found() {
        let mut made = SyntheticRun::with_transfers();
        made.fault(
            "fsync-error",
            0,
            1,
            Some("1 calls; accepted: process 7 of c1 continued"),
        );
        made.assert(&FailStop, &["error_accepted"]);
    }

    #[test]
    fn without_the_effect_of_an_error_the_verdict_is_unknown() {
        for said in [None, Some("it failed")] {
            let mut made = SyntheticRun::with_transfers();
            made.fault("fsync-error", 0, 1, said);
            assert_eq!(made.check(&FailStop).verdict, Verdict::Unknown);
        }
    }
}
