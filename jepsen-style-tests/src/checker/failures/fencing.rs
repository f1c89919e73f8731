//! V25, R11: each start of a participant has a higher generation, and a start with a stale data folder is
//! refused. A message meant for another process or another cluster is refused as `WrongTarget` or
//! `WrongCluster`.

use unanimo_proto::ErrorReason;

use crate::checker::quiet::restores;
use crate::checker::reply_classes::ReplyClass;
use crate::checker::{Case, Checker, Findings, needs};
use crate::late::{DeliveryKind, LateAnswers, Reaction};
use crate::nemesis::Response;

/// Of invariant V20, this checker covers only the participants' generations. Other checkers detect the
/// actions of a deposed leader: `agreement` finds a second decision, and `panics` finds a protocol violation.
pub(crate) struct Fencing;

impl Checker for Fencing {
    fn name(&self) -> &'static str {
        "fencing"
    }

    fn checks(&self) -> &'static str {
        "V25: generations of each participant rise; restored or emptied data folders and misdirected messages are refused"
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        for (name, found) in needs::journals(case, &mut findings) {
            findings.count("starts", found.starts.len() as u64);
            if !found.starts.is_sorted_by(|one, next| one < next) {
                let what = format!("the generations of {name} are {:?}", found.starts);
                findings.violate("life_repeated", what, None);
            }
        }
        for fault in case.faults.iter().filter(|fault| restores(fault)) {
            match fault.response {
                Some(Response::Refused) => findings.count("restores refused", 1),
                Some(Response::Accepted) => {
                    findings.violate("stale_restore_believed", fault.with_evidence(), None)
                }
                _ => findings.miss(format!("the effect of {}: {}", fault.fault, fault.what)),
            }
        }
        for answers in &case.evidence.late {
            let Some(judged) = judge(answers) else { continue };
            judged.note(answers, &mut findings);
        }
        needs::nonzero_count(&mut findings, "starts");
        findings
    }
}

/// Classifies the reply to a misdirected message.
fn judge(answers: &LateAnswers) -> Option<ReplyClass> {
    let (reason, violation_if_served) = match answers.delivery {
        DeliveryKind::Misdirected => (Some(ErrorReason::WrongTarget), "wrong_target_served"),
        DeliveryKind::FromAnotherCluster => (Some(ErrorReason::WrongCluster), "other_cluster_served"),
        DeliveryKind::StaleGeneration => (None, "old_life_believed"),
        DeliveryKind::Malformed => (None, "malformed_served"),
        DeliveryKind::Late
        | DeliveryKind::Again
        | DeliveryKind::AfterRestart
        | DeliveryKind::WithAnotherRequest
        | DeliveryKind::Contradicting => {
            return None;
        }
    };
    Some(match (&answers.answer, reason) {
        (Reaction::Refused(_), None) => ReplyClass::Refused,
        (refused @ Reaction::Refused(_), Some(reason)) if refused.is_refused_as(reason) => {
            ReplyClass::Refused
        }
        // The process is refusing all calls, so its refusal does not show whether it recognised this message
        // as misdirected.
        (Reaction::Refused(other), Some(_)) if concerns_all_callers(other) => ReplyClass::NoReply,
        (Reaction::Refused(_), Some(_)) => ReplyClass::Violation("stranger_not_recognised"),
        (Reaction::Nothing(_), _) => ReplyClass::NoReply,
        (Reaction::Died, _) => ReplyClass::Violation("killed_by_a_message"),
        (_, _) => ReplyClass::Violation(violation_if_served),
    })
}

fn concerns_all_callers(reason: &str) -> bool {
    use ErrorReason::{NoLeader, Recovering, ShuttingDown, StorageFailed};
    [NoLeader, Recovering, ShuttingDown, StorageFailed]
        .iter()
        .any(|refusal| refusal.as_str() == reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, answers};
    use crate::late::KnownOutcome;

    #[test]
    fn rising_generations_and_refused_restores_pass() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p1").starts = vec![1, 2, 5];
        run.fault_with_response(
            "restore-participant",
            0,
            Response::Refused,
            "registration not accepted",
        );
        let findings = run.assert(&Fencing, &[]);
        assert_eq!(findings.counted["restores refused"], 1);
    }

    #[test]
    fn a_repeated_generation_is_found() {
        for starts in [vec![1, 2, 2], vec![1, 3, 2]] {
            let mut run = SyntheticRun::with_transfers();
            run.participant("p1").starts = starts;
            run.assert(&Fencing, &["life_repeated"]);
        }
    }

    #[test]
    fn an_accepted_restore_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.fault_with_response("stale-restore", 0, Response::Accepted, "p1 served");
        run.assert(&Fencing, &["stale_restore_believed"]);
    }

    #[test]
    fn an_accepted_empty_folder_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.fault_with_response("wiped-coordinator", 0, Response::Refused, "the folder is empty");
        run.assert(&Fencing, &[]);
        run.fault_with_response("wiped-participant", 2, Response::Accepted, "p1 served");
        run.assert(&Fencing, &["stale_restore_believed"]);
    }

    #[test]
    fn without_the_effect_of_a_restore_the_verdict_is_unknown() {
        for description in [None, Some("it was copied")] {
            let mut run = SyntheticRun::with_transfers();
            run.fault("stale-restore", 0, 1, description);
            assert_eq!(run.check(&Fencing).verdict, Verdict::Unknown);
        }
    }

    #[test]
    fn a_misdirected_message_refused_with_the_right_reason_passes() {
        let mut run = SyntheticRun::with_transfers();
        let mut add = |delivery, answer| {
            let late = answers("Commit", delivery, KnownOutcome::Open, answer);
            run.evidence.late.push(late);
        };
        let refused = |reason: &str| Reaction::Refused(reason.to_owned());
        add(DeliveryKind::Misdirected, refused("WRONG_TARGET"));
        add(DeliveryKind::FromAnotherCluster, refused("WRONG_CLUSTER"));
        add(DeliveryKind::FromAnotherCluster, refused("RECOVERING"));
        add(DeliveryKind::StaleGeneration, refused("OUTDATED"));
        add(
            DeliveryKind::Malformed,
            Reaction::Nothing("Internal error".to_owned()),
        );
        add(DeliveryKind::Again, Reaction::Acknowledged);
        let findings = run.assert(&Fencing, &[]);
        assert_eq!(findings.counted["late answers: refused as WRONG_CLUSTER"], 1);
        assert_eq!(findings.counted["late answers: none"], 2);
    }

    #[test]
    fn a_misdirected_message_served_or_refused_for_another_reason_is_found() {
        let wrong = [
            (DeliveryKind::Misdirected, Reaction::Yes, "wrong_target_served"),
            (
                DeliveryKind::FromAnotherCluster,
                Reaction::Done,
                "other_cluster_served",
            ),
            (
                DeliveryKind::FromAnotherCluster,
                Reaction::Refused("VIOLATION".to_owned()),
                "stranger_not_recognised",
            ),
            (DeliveryKind::StaleGeneration, Reaction::Done, "old_life_believed"),
            (
                DeliveryKind::Malformed,
                Reaction::Acknowledged,
                "malformed_served",
            ),
            (DeliveryKind::Malformed, Reaction::Died, "killed_by_a_message"),
        ];
        for (delivery, answer, kind) in wrong {
            let mut run = SyntheticRun::with_transfers();
            run.evidence
                .late
                .push(answers("Commit", delivery, KnownOutcome::Open, answer));
            run.assert(&Fencing, &[kind]);
        }
    }
}
