//! V7, V8: a process exits after a failed write or sync, because the state of its disk is unknown (R10). Its
//! acknowledged state is intact after the restart, which the other checkers verify.

use crate::checker::quiet::fails_calls;
use crate::checker::{Case, Checker, Findings};
use crate::nemesis::Response;

pub(crate) struct FailStop;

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
            match fault.response {
                Some(Response::Exited) => findings.count("ended", 1),
                Some(Response::Accepted) => findings.violate("error_accepted", fault.with_evidence(), None),
                _ => findings.miss(format!("the effect of {}: {}", fault.fault, fault.what)),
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
        let mut run = SyntheticRun::with_transfers();
        assert!(!FailStop.applies(&run.case()));
        run.fault_with_response("fsync-error", 0, Response::Exited, "the write was not accepted");
        assert!(FailStop.applies(&run.case()));
        assert_eq!(run.assert(&FailStop, &[]).counted["ended"], 1);
    }

    #[test]
    fn a_process_that_continues_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.fault_with_response("fsync-error", 0, Response::Accepted, "c1 continued");
        run.assert(&FailStop, &["error_accepted"]);
    }

    #[test]
    fn without_the_effect_of_an_error_the_verdict_is_unknown() {
        for description in [None, Some("it failed")] {
            let mut run = SyntheticRun::with_transfers();
            run.fault("fsync-error", 0, 1, description);
            assert_eq!(run.check(&FailStop).verdict, Verdict::Unknown);
        }
    }
}
