//! Checks idempotency keys where they are bound, and where applications hear of them (R12, R13).
//!
//! An application does not know the ids of the attempts under its key: the client or the gateway draws them,
//! and the answer may be lost. But a node applies the binding of an attempt before any member hears of it. So
//! the attempts are taken from the nodes' tables, and entered into the [`Ledger`] with the request whose hash
//! they have. From there on they are checked like any other transaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use unanimo_core::attempt::Attempt;
use unanimo_core::table::KeyBinding;
use unanimo_core::{Cause, IdempotencyKey, Limits, Request, RequestHash, TransactionId, Vote};

use super::api::operations;
use super::bank::Branches;
use super::ledger::Ledger;
use super::reply::{Outcome, Reply};
use crate::notes::Notes;

/// All keys of a run. A clone is another handle.
#[derive(Clone)]
pub(crate) struct KeyLedger {
    ledger: Ledger,
    notes: Notes,
    keys: Arc<Mutex<BTreeMap<String, Key>>>,
}

#[derive(Default)]
struct Key {
    requests: BTreeMap<RequestHash, Branches>,
    /// The bindings, in the order in which nodes first applied them.
    attempts: Vec<KeyBinding>,
    /// The number of calls that may still start an attempt.
    open_calls: u64,
    /// The attempt that an application has heard of as final.
    answer: Option<TransactionId>,
}

/// Who makes the attempts of a call.
#[derive(Clone, Copy)]
pub(super) enum CallKind {
    /// The client library. After a definite reply no copy of its requests starts an attempt.
    Client,
    /// A node, also for a late copy of the request.
    Gateway,
    /// The application, which enters them into the ledger itself.
    Interactive,
}

/// A call in flight.
pub(super) struct KeyCall<'a> {
    host: &'a str,
    key: &'a IdempotencyKey,
    /// None for a look-up.
    request: Option<(CallKind, &'a Branches)>,
    /// The final answer that was known when the call began.
    answer: Option<TransactionId>,
}

impl KeyLedger {
    pub(crate) fn new(ledger: Ledger) -> Self {
        Self {
            notes: ledger.decided().notes(),
            ledger,
            keys: Arc::default(),
        }
    }

    pub(super) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Records the start of a call with this request, or of a look-up.
    pub(super) fn begin<'a>(
        &self,
        host: &'a str,
        key: &'a IdempotencyKey,
        request: Option<(CallKind, &'a Branches)>,
    ) -> KeyCall<'a> {
        let mut keys = self.keys.lock();
        let known = keys.entry(key.to_string()).or_default();
        if let Some((_, branches)) = request {
            known.requests.insert(hash(branches), branches.clone());
            known.open_calls += 1;
        }
        let verb = if request.is_some() { "used" } else { "looked up" };
        self.notes.trace(host, format!("the key {key} is {verb}"));
        KeyCall {
            host,
            key,
            request,
            answer: known.answer,
        }
    }

    /// Records a binding that a node applies. Only the first node's counts.
    pub(super) fn bind(&self, node: &str, key: &str, binding: KeyBinding) {
        let (mut keys, id) = (self.keys.lock(), binding.transaction);
        let known = keys.entry(key.to_owned()).or_default();
        if known.attempts.iter().any(|attempt| attempt.transaction == id) {
            return;
        }
        self.notes.trace(node, format!("the key {key} is bound to {id}"));
        if let Some(previous) = known.attempts.last()
            && let Err(mistake) = self.check_passing(previous)
        {
            let what = format!(
                "the key {key} has passed to {id} from {}, {mistake}",
                previous.transaction
            );
            self.notes.record_violation("key_passed", what);
        }
        let is_interactive = matches!(binding.attempt, Attempt::Interactive { .. });
        match known.requests.get(&binding.request_hash) {
            _ if is_interactive => {}
            Some(branches) if known.open_calls > 0 => drop(self.ledger.submit(node, id, branches)),
            Some(_) | None => {
                let what = format!("{id} starts under the key {key}, although no open call has its request");
                self.notes.record_violation("attempt_without_call", what);
            }
        }
        known.attempts.push(binding);
    }

    /// A key passes only from a recorded abort that is not final, or after the retention window.
    fn check_passing(&self, previous: &KeyBinding) -> Result<(), &'static str> {
        if self.is_free(previous.transaction) {
            self.notes.count("key_reused_after_the_window");
            return Ok(());
        }
        let decision = self.ledger.decided().get(previous.transaction);
        let outcome = Outcome::of(previous.transaction, &decision.ok_or("which is undecided")?);
        match previous.attempt {
            _ if outcome.is_final => Err("which is a commit or a refusal"),
            Attempt::Only => Err("which was its single attempt"),
            Attempt::Interactive {
                vote: Vote::No { .. },
                ..
            } => Err("which its initiator has refused"),
            Attempt::OneShot | Attempt::Interactive { .. } => {
                self.notes.count("key_passed_to_another_attempt");
                Ok(())
            }
        }
    }

    /// Whether the retention of this attempt has ended, so that its key is free.
    fn is_free(&self, attempt: TransactionId) -> bool {
        let retention = self.ledger.decided().retention();
        retention.is_closed(attempt) && !retention.is_retained(attempt)
    }

    /// Checks the reply to a call.
    pub(super) fn end(&self, call: KeyCall<'_>, reply: &Reply) {
        let (mut keys, key) = (self.keys.lock(), call.key);
        let known = keys.entry(key.to_string()).or_default();
        self.notes
            .trace(call.host, format!("the key {key} is answered: {reply:?}"));
        let is_definite = !matches!(reply, Reply::Unknown(_) | Reply::Expired);
        if is_definite && matches!(call.request, Some((CallKind::Client, _))) {
            known.open_calls -= 1;
        }
        let answer = call.answer.filter(|answer| !self.is_free(*answer));
        let is_own = |attempt| {
            call.request
                .is_some_and(|(_, own)| self.ledger.branches(attempt).as_ref() == Some(own))
        };
        let contradicts = match reply {
            Reply::Decided(outcome) => {
                self.check_outcome(&call, known, outcome);
                answer.is_some_and(|answer| answer != outcome.transaction)
            }
            Reply::Undecided => answer.is_some(),
            Reply::Mismatch => {
                self.notes.count("key_of_another_request_refused");
                answer.is_some_and(is_own)
            }
            Reply::Refused(_) | Reply::Expired | Reply::Unknown(_) => false,
        };
        if contradicts {
            let what =
                format!("the key {key} has the final answer {answer:?}, but a later call gets {reply:?}");
            self.notes.record_violation("key_lost", what);
        } else if answer.is_some() && matches!(reply, Reply::Decided(_)) {
            self.notes.count("key_answer_repeated");
        }
    }

    fn check_outcome(&self, call: &KeyCall<'_>, known: &mut Key, outcome: &Outcome) {
        let (id, key) = (outcome.transaction, call.key);
        let Some(binding) = known.attempts.iter().find(|attempt| attempt.transaction == id) else {
            let what = format!("the key {key} is answered with {id}, to which no node has bound it");
            return self.notes.record_violation("key_not_bound", what);
        };
        let is_interactive = matches!(binding.attempt, Attempt::Interactive { .. });
        if outcome.cause() == Some(Cause::Refused) && !outcome.is_final {
            let what = format!("the refusal of {id} is reported as leaving the key {key} open");
            self.notes.record_violation("refusal_not_final", what);
        }
        if !is_interactive {
            self.ledger.check_outcome(outcome);
        }
        match call.request {
            None => self.notes.count("key_looked_up"),
            Some(_) if is_interactive => self.notes.count("interactive_key_answered"),
            Some((_, own)) if outcome.abort.is_none() && hash(own) != binding.request_hash => {
                let what = format!("another request under the key {key} is reported as committed by {id}");
                self.notes.record_violation("another_request_committed", what);
            }
            Some(_) => self.ledger.check_visible(outcome),
        }
        if outcome.is_final {
            // A late reply may have the answer from before the key was reused.
            known.answer = known.answer.filter(|known| !self.is_free(*known)).or(Some(id));
        }
        self.ledger.answer_attempt(call.host, id, outcome.answer());
    }
}

fn hash(branches: &Branches) -> RequestHash {
    let request = Request::new(operations(branches), Limits::default());
    request.expect("a transfer is within the limits").hash()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use unanimo_core::{AbortReason, Decision, Reason, Timestamp};

    use super::*;
    use crate::cluster::bank::Changes;
    use crate::decision_observer::DecisionObserver;
    use crate::plan::named;

    /// A key with one request, whose first attempt is bound.
    struct Case {
        keys: KeyLedger,
        key: IdempotencyKey,
        branches: Branches,
    }

    fn id(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(number), 1)
    }

    fn busy() -> Decision {
        Decision::Abort(AbortReason::VotedNo {
            participant: named("p1"),
            reason: Reason::busy("locked"),
        })
    }

    impl Case {
        fn new(attempt: Attempt, decision: Option<Decision>) -> Self {
            let decided = DecisionObserver::new(Notes::new(false), Duration::MAX, [], BTreeMap::new());
            if let Some(decision) = decision {
                decided.insert_decision(id(1), decision);
            }
            let case = Self {
                keys: KeyLedger::new(Ledger::new(decided)),
                key: IdempotencyKey::new("k").unwrap(),
                branches: Branches::from([(named("p1"), Changes::default())]),
            };
            case.begin();
            case.bind(1, attempt);
            case
        }

        fn begin(&self) -> KeyCall<'_> {
            self.keys
                .begin("i1", &self.key, Some((CallKind::Client, &self.branches)))
        }

        fn bind(&self, number: u64, attempt: Attempt) {
            let binding = KeyBinding {
                transaction: id(number),
                request_hash: hash(&self.branches),
                attempt,
                owner: None,
                holder: None,
                others: BTreeSet::new(),
            };
            self.keys.bind("c1", "k", binding);
        }

        fn has(&self, kind: &str) -> bool {
            self.keys
                .notes
                .violations()
                .iter()
                .any(|found| found.kind == kind)
        }
    }

    #[test]
    fn a_key_passes_only_from_a_recorded_abort_that_is_not_final() {
        for (attempt, decision, is_wrong) in [
            (Attempt::OneShot, Some(busy()), false),
            (Attempt::OneShot, None, true),
            (Attempt::OneShot, Some(Decision::Commit), true),
            (Attempt::Only, Some(busy()), true),
        ] {
            let case = Case::new(attempt, decision.clone());
            case.bind(2, Attempt::OneShot);
            assert_eq!(case.has("key_passed"), is_wrong, "{decision:?}");
        }
    }

    #[test]
    fn no_attempt_starts_after_all_calls_have_ended() {
        let case = Case::new(Attempt::OneShot, Some(busy()));
        case.keys.keys.lock().get_mut("k").unwrap().open_calls = 0;
        case.bind(2, Attempt::OneShot);
        assert!(case.has("attempt_without_call"));
    }

    #[test]
    fn a_final_answer_stays() {
        let committed = |number| Reply::Decided(Outcome::of(id(number), &Decision::Commit));
        for (later, is_wrong) in [
            (committed(1), false),
            (Reply::Unknown(String::new()), false),
            (committed(2), true),
            (Reply::Undecided, true),
            (Reply::Mismatch, true),
        ] {
            let case = Case::new(Attempt::OneShot, Some(Decision::Commit));
            case.keys.end(case.begin(), &committed(1));
            case.keys.end(case.begin(), &later);
            assert_eq!(case.has("key_lost"), is_wrong, "{later:?}");
        }
    }

    #[test]
    fn an_answer_has_the_recorded_cause() {
        let case = Case::new(Attempt::OneShot, Some(busy()));
        let requested = Outcome::of(id(1), &Decision::Abort(AbortReason::Requested));
        case.keys.end(case.begin(), &Reply::Decided(requested));
        assert!(case.has("wrong_cause"));
    }

    #[test]
    fn another_request_does_not_get_the_commit() {
        let case = Case::new(Attempt::OneShot, Some(Decision::Commit));
        let other = Branches::from([(named("p2"), Changes::default())]);
        let call = case.keys.begin("i1", &case.key, Some((CallKind::Client, &other)));
        case.keys
            .end(call, &Reply::Decided(Outcome::of(id(1), &Decision::Commit)));
        assert!(case.has("another_request_committed"));
    }
}
