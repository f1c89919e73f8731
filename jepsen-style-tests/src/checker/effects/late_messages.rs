//! V16, V17: a finished transaction stays finished. A late or duplicate message creates no prepared branch,
//! lock or effect.

use std::collections::BTreeSet;

use crate::checker::quiet::{delays_messages, is_one_of};
use crate::checker::reply_classes::ReplyClass;
use crate::checker::transactions::{DecisionKind, Transactions};
use crate::checker::{Case, Checker, Findings, needs};
use crate::history::Tx;
use crate::late::{DeliveryKind, KnownOutcome, LateAnswers, Reaction};
use crate::nemesis::InjectedFault;

pub(crate) struct LateMessages;

impl Checker for LateMessages {
    fn name(&self) -> &'static str {
        "late-messages"
    }

    fn checks(&self) -> &'static str {
        "V16, V17: late and repeated messages of finished transactions prepare, lock and apply nothing"
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let journals = needs::journals(case, &mut findings);
        for (name, found) in &journals {
            findings.count("ended branches", found.terminal.len() as u64);
            for tx in &found.promised_after_end {
                let what = format!("{tx}: the journal of {name} prepares it after its end");
                findings.violate("promised_after_end", what, None);
            }
        }
        let participants = needs::participants(case, &mut findings);
        let aborted: BTreeSet<Tx> = Transactions::of(case)
            .known
            .iter()
            .filter(|(_, transaction)| {
                transaction.reported(DecisionKind::Abort).is_some() && transaction.requests().len() <= 1
            })
            .map(|(tx, _)| *tx)
            .collect();
        for (name, found) in &participants {
            findings.count("effects", found.effects.len() as u64);
            for effect in found
                .effects
                .iter()
                .filter(|effect| aborted.contains(&effect.transaction))
            {
                let what = format!(
                    "transaction {} was reported as aborted, but {name} has applied its effects",
                    effect.transaction
                );
                findings.violate("applied_after_abort", what, None);
            }
            if found.holding > 0 && found.in_doubt == 0 {
                let what = format!(
                    "{name} holds the locks of {} transactions, but none is in doubt",
                    found.holding
                );
                findings.violate("locks_left", what, None);
            }
        }
        for fault in case.faults.iter().filter(|fault| delays_messages(fault)) {
            match fault.evidence {
                Some(_) => findings.count("replays", 1),
                None => findings.miss(format!("whether {} happened", fault.fault)),
            }
        }
        check_expired_replays(case, &mut findings);
        for answers in &case.evidence.late {
            let Some(judged) = judge(answers) else { continue };
            judged.note(answers, &mut findings);
        }
        needs::nonzero_count(&mut findings, "ended branches");
        findings
    }
}

/// If the run replayed messages of expired transactions, checks that at least one such message got a reply.
fn check_expired_replays(case: &Case<'_>, findings: &mut Findings) {
    let planned = |fault: &InjectedFault| is_one_of(fault, &["forgetting"]) && delays_messages(fault);
    if !case.faults.iter().any(planned) {
        return;
    }
    let answered = |late: &&LateAnswers| {
        late.fault.contains("forgetting")
            && late.forgotten
            && late.example.is_some()
            && !matches!(late.answer, Reaction::Nothing(_))
    };
    let answers = case.evidence.late.iter().filter(answered);
    let times: u64 = answers.map(|late| late.times).fold(0, u64::saturating_add);
    findings.count("late answers: of expired transactions", times);
    if times == 0 {
        findings.miss("any reply to a message of an expired transaction");
    }
}

/// Classifies a reply, if this checker covers it.
fn judge(answers: &LateAnswers) -> Option<ReplyClass> {
    use Reaction::{Aborted, Acknowledged, Committed, No, ReadOnly, Yes};
    let LateAnswers {
        delivery,
        ended,
        forgotten,
        ..
    } = *answers;
    match delivery {
        DeliveryKind::Late
        | DeliveryKind::Again
        | DeliveryKind::AfterRestart
        | DeliveryKind::WithAnotherRequest
        | DeliveryKind::Contradicting => {}
        DeliveryKind::Misdirected
        | DeliveryKind::FromAnotherCluster
        | DeliveryKind::StaleGeneration
        | DeliveryKind::Malformed => {
            return None;
        }
    }
    if let Some(judged) = ReplyClass::without_answer(&answers.answer) {
        return Some(judged);
    }
    let another = delivery == DeliveryKind::WithAnotherRequest;
    Some(match (answers.method.as_str(), ended, &answers.answer) {
        (_, KnownOutcome::Open, _) => ReplyClass::Same,
        // If a crash has lost the tombstone (R4), the participant prepares the branch again, and its next
        // inquiry ends the branch.
        ("Prepare", KnownOutcome::Aborted, Yes) if delivery == DeliveryKind::AfterRestart => {
            ReplyClass::NewPromise
        }
        ("Prepare", KnownOutcome::Aborted, Yes) => ReplyClass::Violation("promised_after_abort"),
        ("Prepare", KnownOutcome::Committed, No) => ReplyClass::Violation("vote_changed"),
        ("Prepare", _, Yes | No | ReadOnly) => ReplyClass::Same,
        // An expired transaction has no state left to commit or abort.
        ("Commit" | "Abort", _, Acknowledged) if forgotten => ReplyClass::Same,
        ("Commit", KnownOutcome::Committed, Acknowledged)
        | ("Abort", KnownOutcome::Aborted, Acknowledged) => ReplyClass::Same,
        ("Commit", KnownOutcome::Aborted, Acknowledged) if delivery == DeliveryKind::AfterRestart => {
            ReplyClass::Same
        }
        ("Commit", KnownOutcome::Aborted, Acknowledged) => ReplyClass::Violation("committed_after_abort"),
        ("Abort", KnownOutcome::Committed, Acknowledged) => ReplyClass::Violation("aborted_after_commit"),
        ("Submit" | "CommitTransaction" | "Inquire", _, Committed) if another => {
            ReplyClass::Violation("another_request_committed")
        }
        // A request that does not own the id can never commit. `Aborted` is also harmless for an expired
        // commit: all members have acknowledged it, so none is in doubt.
        ("Inquire", _, Aborted) if another || forgotten => ReplyClass::Same,
        (_, KnownOutcome::Committed, Aborted) => ReplyClass::Violation("outcome_changed"),
        (_, KnownOutcome::Aborted, Committed) => ReplyClass::Violation("outcome_changed"),
        (_, KnownOutcome::Committed, Committed) | (_, KnownOutcome::Aborted, Aborted) => ReplyClass::Same,
        (_, _, _) => ReplyClass::Violation("answer_out_of_place"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, answers, tx};

    #[test]
    fn transactions_that_stay_finished_pass() {
        let mut run = SyntheticRun::with_transfers();
        run.fault("replay-prepare", 0, 1, Some("refused: it was aborted"));
        let findings = run.assert(&LateMessages, &[]);
        assert_eq!(findings.counted["replays"], 1);
    }

    #[test]
    fn a_prepare_after_the_end_is_found() {
        let mut run = SyntheticRun::with_transfers();
        let aborted = run.aborted();
        run.participant("p1").promised_after_end.insert(aborted);
        run.assert(&LateMessages, &["promised_after_end"]);
    }

    #[test]
    fn an_effect_of_an_aborted_transaction_is_found() {
        let mut run = SyntheticRun::with_transfers();
        let aborted = run.aborted();
        run.effect("p1", tx(1)).transaction = aborted;
        run.assert(&LateMessages, &["applied_after_abort"]);
    }

    #[test]
    fn leaked_locks_are_found() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p1").holding = 1;
        run.assert(&LateMessages, &["locks_left"]);
    }

    #[test]
    fn without_replies_to_a_replay_the_verdict_is_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.fault("late-commit", 0, 1, None);
        assert_eq!(run.check(&LateMessages).verdict, Verdict::Unknown);
    }

    #[test]
    fn idempotent_replies_and_refusals_pass() {
        use Reaction::*;
        let refused = |reason: &str| Refused(reason.to_owned());
        let right = [
            ("Prepare", DeliveryKind::Again, KnownOutcome::Committed, Yes),
            ("Prepare", DeliveryKind::Late, KnownOutcome::Aborted, No),
            ("Prepare", DeliveryKind::Late, KnownOutcome::Open, Yes),
            ("Prepare", DeliveryKind::AfterRestart, KnownOutcome::Aborted, Yes),
            (
                "Prepare",
                DeliveryKind::Again,
                KnownOutcome::Committed,
                refused("EXPIRED"),
            ),
            (
                "Commit",
                DeliveryKind::Again,
                KnownOutcome::Committed,
                Acknowledged,
            ),
            ("Abort", DeliveryKind::Late, KnownOutcome::Aborted, Acknowledged),
            (
                "Abort",
                DeliveryKind::Contradicting,
                KnownOutcome::Committed,
                refused("VIOLATION"),
            ),
            ("Submit", DeliveryKind::Again, KnownOutcome::Committed, Committed),
            (
                "Submit",
                DeliveryKind::WithAnotherRequest,
                KnownOutcome::Committed,
                refused("REQUEST_MISMATCH"),
            ),
            (
                "AbortTransaction",
                DeliveryKind::Contradicting,
                KnownOutcome::Committed,
                Committed,
            ),
            (
                "Inquire",
                DeliveryKind::WithAnotherRequest,
                KnownOutcome::Committed,
                Aborted,
            ),
            ("Inquire", DeliveryKind::Again, KnownOutcome::Committed, Undecided),
        ];
        let mut run = SyntheticRun::with_transfers();
        for (method, delivery, ended, answer) in right {
            run.evidence.late.push(answers(method, delivery, ended, answer));
        }
        let findings = run.assert(&LateMessages, &[]);
        assert_eq!(findings.counted["late answers: the same"], 8);
        assert_eq!(findings.counted["late answers: refused as EXPIRED"], 1);
        assert_eq!(
            findings.counted["late answers: promised again after a restart"],
            1
        );
    }

    #[test]
    fn a_reply_that_contradicts_the_outcome_is_found() {
        use Reaction::*;
        let wrong = [
            (
                "Prepare",
                DeliveryKind::Late,
                KnownOutcome::Aborted,
                Yes,
                "promised_after_abort",
            ),
            (
                "Prepare",
                DeliveryKind::Again,
                KnownOutcome::Committed,
                No,
                "vote_changed",
            ),
            (
                "Commit",
                DeliveryKind::Contradicting,
                KnownOutcome::Aborted,
                Acknowledged,
                "committed_after_abort",
            ),
            (
                "Abort",
                DeliveryKind::Contradicting,
                KnownOutcome::Committed,
                Acknowledged,
                "aborted_after_commit",
            ),
            (
                "Submit",
                DeliveryKind::WithAnotherRequest,
                KnownOutcome::Aborted,
                Committed,
                "another_request_committed",
            ),
            (
                "Submit",
                DeliveryKind::Again,
                KnownOutcome::Committed,
                Aborted,
                "outcome_changed",
            ),
            (
                "Inquire",
                DeliveryKind::Again,
                KnownOutcome::Aborted,
                Committed,
                "outcome_changed",
            ),
            (
                "AbortTransaction",
                DeliveryKind::Contradicting,
                KnownOutcome::Committed,
                Aborted,
                "outcome_changed",
            ),
            (
                "Submit",
                DeliveryKind::Again,
                KnownOutcome::Committed,
                Done,
                "answer_out_of_place",
            ),
        ];
        for (method, delivery, ended, answer, kind) in wrong {
            let mut run = SyntheticRun::with_transfers();
            run.evidence.late.push(answers(method, delivery, ended, answer));
            run.assert(&LateMessages, &[kind]);
        }
    }

    #[test]
    fn a_replay_without_expired_transactions_leaves_the_verdict_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.fault(
            "replay-after-forgetting",
            0,
            1,
            Some("1 Register refused as OUTDATED"),
        );
        let refused = || Reaction::Refused("EXPIRED".to_owned());
        run.evidence.late.push(answers(
            "Prepare",
            DeliveryKind::Again,
            KnownOutcome::Committed,
            refused(),
        ));
        assert_eq!(run.check(&LateMessages).verdict, Verdict::Unknown);
        let mut late = answers("Prepare", DeliveryKind::Again, KnownOutcome::Committed, refused());
        late.forgotten = true;
        run.evidence.late.push(late.clone());
        assert_eq!(
            run.check(&LateMessages).verdict,
            Verdict::Unknown,
            "a reply recorded by another fault must not count as evidence"
        );
        late.fault = "replay-after-forgetting".to_owned();
        run.evidence.late.push(late);
        run.assert(&LateMessages, &[]);
    }

    #[test]
    fn expiry_permits_acknowledgements_and_presumed_abort_but_no_changed_outcome() {
        let run_with_reply = |method, ended, answer| {
            let mut run = SyntheticRun::with_transfers();
            let mut late = answers(method, DeliveryKind::Again, ended, answer);
            late.forgotten = true;
            run.evidence.late.push(late);
            run
        };
        run_with_reply("Abort", KnownOutcome::Committed, Reaction::Acknowledged).assert(&LateMessages, &[]);
        run_with_reply("Inquire", KnownOutcome::Committed, Reaction::Aborted).assert(&LateMessages, &[]);
        run_with_reply("Submit", KnownOutcome::Aborted, Reaction::Committed)
            .assert(&LateMessages, &["outcome_changed"]);
        run_with_reply("Submit", KnownOutcome::Committed, Reaction::Aborted)
            .assert(&LateMessages, &["outcome_changed"]);
        run_with_reply("Prepare", KnownOutcome::Aborted, Reaction::Yes)
            .assert(&LateMessages, &["promised_after_abort"]);
    }
}
