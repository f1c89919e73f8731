//! The rules for the events of participants.

use unanimo_core::registration::RegistrationVerdict;
use unanimo_core::{BranchPhase, Finish};

use super::history::{History, SentVote, VoteKind};
use super::{Verdict, ensure};
use crate::driver::{BranchEvent, Cluster, Envelope, Event, Message, TransactionEvent, Work, WorkResult};

/// R3: a branch votes Yes only with a durable Prepared record, and only the decision ends that promise.
pub(super) fn promise(cluster: &Cluster, history: &History, event: &Event<'_>) -> Verdict {
    match *event {
        Event::Sent(envelope) => match &envelope.message {
            Message::Voted {
                request_hash, vote, ..
            } if vote.is_yes() => {
                let journal = &cluster.participant(envelope.member).journal;
                let is_durable = journal.promise(envelope.transaction, *request_hash).is_some();
                ensure(is_durable, "a Yes without a durable promise")
            }
            _ => Ok(()),
        },
        Event::Branch(
            _,
            id,
            BranchEvent::Moved {
                from: BranchPhase::Prepared(promise),
                to,
            },
        ) => match (to, history.commits(cluster, id, promise.request_hash)) {
            (BranchPhase::Committing(_), Some(true)) | (BranchPhase::Aborting { .. }, Some(false)) => Ok(()),
            _ => Err("a promise ends without its decision"),
        },
        _ => Ok(()),
    }
}

/// R4: after an abort, no operation reaches the resource manager while the tombstone exists.
pub(super) fn tombstone(_: &Cluster, history: &History, event: &Event<'_>) -> Verdict {
    match *event {
        Event::Branch(at, id, BranchEvent::WorkStarted(work)) if !work.is_decided() => ensure(
            !history.tombstones.contains(&(at, id)),
            "an aborted branch takes holds again",
        ),
        _ => Ok(()),
    }
}

/// R9: messages are idempotent. A duplicate has no further effect, and gets the same answer.
pub(super) fn once(cluster: &Cluster, history: &History, event: &Event<'_>) -> Verdict {
    match *event {
        Event::Branch(at, id, BranchEvent::WorkStarted(Work::Commit(_))) => {
            let is_duplicate =
                history.commit_calls.contains(&(at, id)) || cluster.participant(at).journal.has_committed(id);
            ensure(!is_duplicate, "a duplicate commit call to the resource manager")
        }
        Event::Branch(at, id, BranchEvent::WorkFinished(_, WorkResult::Committed)) => ensure(
            cluster.participant(at).resource.committed[&id] == 1,
            "an effect is applied twice",
        ),
        Event::Sent(envelope) if matches!(envelope.message, Message::Acknowledged { .. }) => {
            check_acknowledgement(cluster, history, envelope)
        }
        Event::Sent(envelope) => {
            SentVote::of(envelope).map_or(Ok(()), |vote| check_vote(cluster, history, &vote))
        }
        _ => Ok(()),
    }
}

fn check_vote(cluster: &Cluster, history: &History, vote: &SentVote) -> Verdict {
    let (at, id, request) = vote.branch();
    // A No may follow a Yes once an Abort or an administrator has released the promise.
    let is_released = history.commits(cluster, id, request) == Some(false)
        || cluster.participant(at).resource.rolled_back.contains(&id);
    if vote.kind != VoteKind::Yes && history.has_voted(at, id, request, VoteKind::Yes) {
        ensure(
            is_released || history.has_old_copy(at),
            "a member retracts its Yes without an Abort",
        )?;
    }
    let is_same = match (history.last_votes.get(&vote.branch()), vote.kind) {
        (None, _) => true,
        (Some(VoteKind::Yes), VoteKind::No) => is_released,
        (Some(last), kind) => *last == kind,
    };
    ensure(is_same, "a duplicate Prepare gets a different vote")
}

/// A member that has promised acknowledges a Commit only once its Committed record is durable.
fn check_acknowledgement(cluster: &Cluster, history: &History, envelope: &Envelope) -> Verdict {
    let (at, id) = (envelope.member, envelope.transaction);
    ensure(
        history.decided.contains_key(&id),
        "an acknowledgement without a decision",
    )?;
    let participant = cluster.participant(at);
    let is_early = history.has_promised_commit(at, id)
        && !participant.journal.has_committed(id)
        && !participant.may_have_forgotten(id)
        && !history.has_old_copy(at);
    ensure(!is_early, "a commit is acknowledged before its sync")
}

/// No fault causes an alarm, as long as every process follows the rules.
pub(super) fn no_alarm(_: &Cluster, history: &History, event: &Event<'_>) -> Verdict {
    match *event {
        Event::Transaction(_, _, TransactionEvent::Alarm(_)) => Err("a leader raises an alarm"),
        // An old copy lacks its promise, and may get the decision before the cluster refuses the copy.
        Event::Branch(at, _, BranchEvent::Alarm(_)) => {
            ensure(history.has_old_copy(at), "a member raises an alarm")
        }
        Event::RecoveryFailed(..) => Err("the records of a journal contradict each other"),
        Event::RegistrationAnswered(
            at,
            _,
            RegistrationVerdict::Refused | RegistrationVerdict::MissingPosition(_),
        ) => ensure(
            history.has_old_copy(at),
            "the newest data is refused as an old copy",
        ),
        _ => Ok(()),
    }
}

/// The effects are applied at every member, or at none.
pub(super) fn atomicity(cluster: &Cluster, history: &History, event: &Event<'_>) -> Verdict {
    match *event {
        Event::Branch(at, id, BranchEvent::WorkFinished(Work::Commit(_), _)) => {
            let participant = cluster.participant(at);
            let first = history
                .commit(id)
                .ok_or("a transaction takes effect without a Commit")?;
            ensure(
                participant.request_hash(id) == Some(first.request_hash),
                "another request takes effect",
            )?;
            ensure(
                first.members.contains(at.id()),
                "an effect is applied at a non-member",
            )?;
            let is_lost = participant.resource.rolled_back.contains(&id);
            ensure(!is_lost, "a transaction commits without a member's promise")
        }
        Event::Branch(at, id, BranchEvent::Moved { to, .. }) => {
            let aborts = matches!(
                to,
                BranchPhase::Cancelling
                    | BranchPhase::Aborting { .. }
                    | BranchPhase::Finished(Finish::Aborted { .. })
            );
            let splits = aborts && history.has_promised_commit(at, id) && !history.has_old_copy(at);
            ensure(!splits, "a member that voted Yes aborts a committed transaction")
        }
        _ => Ok(()),
    }
}
