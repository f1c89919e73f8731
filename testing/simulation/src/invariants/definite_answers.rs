//! R13: every result that an initiator gets is true, and "undecided" was true at some time after the query
//! started. A call that was definitely refused has not started its request. If a call ends as "not started",
//! no earlier call has started the request either. A request is reported as expired only if its id is closed.

use std::collections::{BTreeMap, BTreeSet};

use unanimo_core::table::Command;
use unanimo_core::{RequestHash, TransactionId};

use super::{History, Invariant, Verdict};
use crate::event::{Conclusion, Event};
use crate::idempotency_key::Key;
use crate::message::{CoordinatorReply, CoordinatorRequest, Message, RefusalReason};
use crate::node::Node;
use crate::schedule::Time;

/// An initiator's knowledge of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestState {
    /// The request may have been started, or may still be.
    Open,
    /// An earlier outcome was unknown, or a call arrived twice: the answer to one copy does not cover its
    /// duplicate.
    Uncertain,
    /// The call ended definitely, without having started the request.
    Refused,
    /// Like `Refused`, and no earlier call has started the request either. `since` is the time at which this
    /// call began.
    NotStarted { since: Time },
}

impl RequestState {
    const fn may_have_started(self) -> bool {
        matches!(self, Self::Open | Self::Uncertain)
    }
}

#[derive(Clone, Debug)]
struct SubmittedRequest {
    transaction: TransactionId,
    request_hash: RequestHash,
    /// The idempotency key, as [`Key::owned`] identifies it.
    key: Option<(u64, bool)>,
    state: RequestState,
    last_attempt_at: Time,
    /// Whether the transaction's id was closed at the coordinator that refused the request as a mismatch.
    was_closed: bool,
}

#[derive(Debug, Default)]
pub(super) struct DefiniteAnswers {
    submitted: BTreeMap<Node, SubmittedRequest>,
    /// The last watermark that each coordinator has applied since it started.
    closed: BTreeMap<Node, TransactionId>,
    /// The calls that have arrived.
    arrived: BTreeSet<u64>,
}

impl Invariant for DefiniteAnswers {
    const NAME: &'static str = "R13 definite answers";

    fn observe(&mut self, history: &History, event: &Event<'_>, now: Time) -> Verdict {
        match event {
            Event::Sent {
                from,
                message: Message::Call { request, .. },
                ..
            } => {
                self.record_call(*from, request, now);
                Ok(())
            }
            Event::Sent {
                from,
                to,
                message:
                    Message::Answered {
                        answer: CoordinatorReply::Refused(RefusalReason::Mismatch),
                        ..
                    },
            } => {
                if let Some(submission) = self.submitted.get_mut(to) {
                    submission.was_closed = Some(&submission.transaction) < self.closed.get(from);
                }
                Ok(())
            }
            Event::Crashed { node, .. } => {
                self.closed.remove(node);
                Ok(())
            }
            Event::Delivered {
                from,
                message: Message::Call { call, .. },
                ..
            } => {
                if !self.arrived.insert(*call) {
                    self.mark_uncertain(*from);
                }
                Ok(())
            }
            Event::Applied {
                node,
                entry,
                first,
                before,
                ..
            } => match &entry.command {
                Some(Command::Decide(proposal)) if *first && before.is_none() => {
                    self.check_started(history, proposal.transaction)
                }
                Some(Command::Advance(horizon)) => {
                    self.closed.insert(*node, horizon.watermark);
                    Ok(())
                }
                _ => Ok(()),
            },
            Event::Concluded {
                initiator,
                since,
                transaction,
                request_hash,
                conclusion,
                ..
            } => {
                self.check_reported_result(
                    history,
                    *initiator,
                    *since,
                    (*transaction, *request_hash),
                    conclusion,
                )?;
                self.check_conclusion(history, *initiator, *since, conclusion)
            }
            _ => Ok(()),
        }
    }
}

impl DefiniteAnswers {
    fn record_call(&mut self, initiator: Node, request: &CoordinatorRequest, now: Time) {
        let (transaction, request_hash, key) = match request {
            CoordinatorRequest::Submit {
                transaction,
                request,
                key,
                ..
            } => (*transaction, request.hash(), key.map(Key::owned)),
            CoordinatorRequest::Commit {
                transaction, members, ..
            } => (*transaction, RequestHash::of_members(members), None),
            CoordinatorRequest::Begin
            | CoordinatorRequest::Abort { .. }
            | CoordinatorRequest::Outcome { .. }
            | CoordinatorRequest::Register(..)
            | CoordinatorRequest::Inquire(_) => {
                return;
            }
        };
        let submission = self.submitted.entry(initiator).or_insert(SubmittedRequest {
            transaction,
            request_hash,
            key,
            state: RequestState::Open,
            last_attempt_at: now,
            was_closed: false,
        });
        submission.last_attempt_at = now;
        // The previous call started nothing, but this new call may start the request.
        if !submission.state.may_have_started() {
            submission.state = RequestState::Open;
        }
    }

    fn mark_uncertain(&mut self, initiator: Node) {
        if let Some(submission) = self.submitted.get_mut(&initiator) {
            submission.state = RequestState::Uncertain;
        }
    }

    /// The submissions of this request, either under this transaction id or under a key that may be bound to
    /// this id.
    fn submitters_of(
        &self,
        transaction: TransactionId,
        request_hash: RequestHash,
    ) -> impl Iterator<Item = &SubmittedRequest> {
        let under_the_id = move |one: &&SubmittedRequest| one.transaction == transaction;
        let keys: Vec<(u64, bool)> = self
            .submitted
            .values()
            .filter(under_the_id)
            .filter_map(|one| one.key)
            .collect();
        self.submitted.values().filter(move |one| {
            let same_key = || one.key.is_some_and(|key| keys.contains(&key));
            one.request_hash == request_hash && (one.transaction == transaction || same_key())
        })
    }

    /// Checks that a committed request has a call that may have started it: one that was not definitely
    /// refused, and was not followed by a call that ended as "not started".
    fn check_started(&self, history: &History, transaction: TransactionId) -> Verdict {
        let Some(decided) = history.decided.get(&transaction) else {
            return Ok(());
        };
        if !decided.record.decision.is_commit() {
            return Ok(());
        }
        let submitters: Vec<_> = self
            .submitters_of(transaction, decided.record.request_hash)
            .collect();
        let not_started = submitters.iter().filter_map(|one| match one.state {
            RequestState::NotStarted { since } => Some(since),
            RequestState::Open | RequestState::Uncertain | RequestState::Refused => None,
        });
        let ruled_out_before = not_started.max().unwrap_or_default();
        let mut possible = submitters
            .iter()
            .filter(|one| one.last_attempt_at >= ruled_out_before);
        if submitters.is_empty() || possible.any(|one| one.state.may_have_started()) {
            return Ok(());
        }
        Err("the request is committed, although definite answers rule out every call for it".to_owned())
    }

    /// Records and checks the result of an initiator.
    fn check_conclusion(
        &mut self,
        history: &History,
        initiator: Node,
        since: Time,
        conclusion: &Conclusion,
    ) -> Verdict {
        let Some(submission) = self.submitted.get_mut(&initiator) else {
            return Ok(());
        };
        match conclusion {
            Conclusion::Refused(_) | Conclusion::NotStarted if submission.state == RequestState::Open => {
                submission.state = match conclusion {
                    Conclusion::NotStarted => RequestState::NotStarted { since },
                    _ => RequestState::Refused,
                };
                let (id, hash, key) = (submission.transaction, submission.request_hash, submission.key);
                let same_key = |one: &&SubmittedRequest| key.is_some() && one.key == key;
                let others = self.submitted.values().filter(same_key);
                let ids: BTreeSet<TransactionId> = others.map(|one| one.transaction).chain([id]).collect();
                let ours = ids.into_iter().filter(|id| {
                    history
                        .decided
                        .get(id)
                        .is_some_and(|one| one.record.request_hash == hash)
                });
                for id in ours {
                    self.check_started(history, id)?;
                }
            }
            Conclusion::Unknown => submission.state = RequestState::Uncertain,
            _ => {}
        }
        Ok(())
    }

    fn check_reported_result(
        &self,
        history: &History,
        initiator: Node,
        since: Time,
        (transaction, request_hash): (TransactionId, Option<RequestHash>),
        conclusion: &Conclusion,
    ) -> Verdict {
        let decided = history.decided.get(&transaction);
        let commits = decided.map(|decided| match request_hash {
            Some(hash) => decided.record.decision_for(hash).is_commit(),
            None => decided.record.decision.is_commit(),
        });
        match (conclusion, commits) {
            (Conclusion::Committed, Some(true)) | (Conclusion::Aborted | Conclusion::Failed, Some(false)) => {
                Ok(())
            }
            (Conclusion::Committed | Conclusion::Aborted | Conclusion::Failed, None) => {
                Err("outcome reported without a recorded decision".to_owned())
            }
            (Conclusion::Committed | Conclusion::Aborted | Conclusion::Failed, Some(_)) => {
                Err("reported outcome contradicts the recorded decision".to_owned())
            }
            (Conclusion::Refused(RefusalReason::Mismatch), Some(true)) => {
                // Until the id of the request is closed, the cluster may refuse the request because its key
                // is bound to another request.
                let submission = self.submitted.get(&initiator);
                if submission.is_some_and(|submission| submission.key.is_some() && !submission.was_closed) {
                    return Ok(());
                }
                Err("committed request refused as a mismatch".to_owned())
            }
            (Conclusion::Undecided, Some(_)) if decided.is_some_and(|decided| decided.at < since) => {
                Err("stale read: reported as undecided, but decided before the query started".to_owned())
            }
            (Conclusion::Expired | Conclusion::Refused(RefusalReason::Expired), _)
                if !self.is_closed(history, initiator, transaction) =>
            {
                Err("reported as expired, but the transaction is not closed".to_owned())
            }
            (
                Conclusion::Refused(_)
                | Conclusion::NotStarted
                | Conclusion::Premature
                | Conclusion::Undecided
                | Conclusion::Expired
                | Conclusion::Unknown,
                _,
            ) => Ok(()),
        }
    }

    /// Whether the request's id, or any other id to which its key may be bound, is closed.
    fn is_closed(&self, history: &History, initiator: Node, transaction: TransactionId) -> bool {
        if history.is_closed(transaction) {
            return true;
        }
        let key = self
            .submitted
            .get(&initiator)
            .and_then(|submission| submission.key.as_ref());
        let is_closed_under_key =
            |one: &SubmittedRequest| one.key.as_ref() == key && history.is_closed(one.transaction);
        key.is_some() && self.submitted.values().any(is_closed_under_key)
    }
}
