//! V24: damaged files are never used silently. The process refuses to start and names the file, or serves
//! correct data, which the other checkers verify.

use crate::checker::quiet::damages;
use crate::checker::{Case, Checker, Findings};
use crate::nemesis::Response;

pub(crate) struct Corruption;

impl Checker for Corruption {
    fn name(&self) -> &'static str {
        "corruption"
    }

    fn checks(&self) -> &'static str {
        "V24: a process with damaged files refuses to start and names the file, or serves correct data"
    }

    fn applies(&self, case: &Case<'_>) -> bool {
        case.faults.iter().any(damages)
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        for fault in case.faults.iter().filter(|fault| damages(fault)) {
            findings.count("damages", 1);
            match fault.response {
                Some(Response::Served) => findings.count("served", 1),
                Some(Response::Refused) => findings.count("refused", 1),
                Some(Response::RefusedWithoutFile) => {
                    findings.count("refused", 1);
                    findings.violate("damage_without_place", fault.with_evidence(), None);
                }
                _ => findings.miss(format!("the effect of {}: {}", fault.fault, fault.what)),
            }
        }
        if case.evidence.participants.is_empty() || case.evidence.outcomes.is_empty() {
            findings.miss("the state of nodes and participants after the damage");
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
    fn refused_and_harmless_damage_passes() {
        let mut run = SyntheticRun::with_transfers();
        assert!(!Corruption.applies(&run.case()));
        run.fault_with_response("bit-flip", 0, Response::Refused, "format not accepted");
        run.fault_with_response("truncate", 2, Response::Served, "connection refused");
        assert!(Corruption.applies(&run.case()));
        let findings = run.assert(&Corruption, &[]);
        assert_eq!(findings.counted["refused"], 1);
        assert_eq!(findings.counted["served"], 1);
    }

    #[test]
    fn a_refusal_that_names_no_file_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.fault_with_response("bit-flip", 0, Response::RefusedWithoutFile, "something is wrong");
        run.assert(&Corruption, &["damage_without_place"]);
    }

    #[test]
    fn without_the_effect_of_damage_the_verdict_is_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.fault("bit-flip", 0, 1, Some("a bit was flipped"));
        assert_eq!(run.check(&Corruption).verdict, Verdict::Unknown);
    }
}
