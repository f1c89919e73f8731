//! The history grouped by transaction: its requests, and every observation of its decision.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::Case;
use crate::history::{Action, Answer, CLIENT_CANCELLED, Call, Event, Kind, REFUSED_LATER, Step, Tx};
use crate::store::is_lock_conflict;

/// Every transaction in the history, with its evidence.
pub(super) struct Transactions<'a> {
    /// By id.
    pub(super) known: BTreeMap<Tx, Transaction<'a>>,
    /// Requests whose transaction ids are not in the history.
    pub(super) unnamed: Vec<Attempt<'a>>,
}

#[derive(Default)]
pub(super) struct Transaction<'a> {
    /// All its requests.
    pub(super) attempts: Vec<Attempt<'a>>,
    /// Queries and abort requests.
    pub(super) questions: Vec<Attempt<'a>>,
    /// All observations of its decision: first the answers to clients, in history order, then those from the
    /// evidence.
    pub(super) observations: Vec<Observation<'a>>,
}

/// An operation of the history.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub(super) invoked: &'a Event,
    pub(super) completed: Option<&'a Event>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DecisionKind {
    Commit,
    Abort,
}

#[derive(Clone, Copy)]
pub(super) struct Observation<'a> {
    pub(super) decision: DecisionKind,
    pub(super) at: ObservationSource<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum ObservationSource<'a> {
    /// This line of the history reported the decision to a client.
    Client(&'a Event),
    /// This node answered a query with the decision.
    Node(u64),
    /// A participant's journal has the decision.
    Journal(&'a str),
    /// A participant has applied the transaction.
    Applied(&'a str),
}

/// The most likely outcome, for checkers that do not check agreement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LikelyOutcome {
    Committed,
    Aborted,
    Unknown,
}

impl<'a> Attempt<'a> {
    /// Whether the client cancelled the operation on purpose.
    pub(super) fn was_cancelled(&self) -> bool {
        let error = self.completed.and_then(|event| event.error.as_deref());
        error.is_some_and(|error| error.contains(CLIENT_CANCELLED))
    }

    /// Whether a store refused the operation because of another transaction's lock.
    pub(super) fn had_lock_conflict(&self) -> bool {
        let Some(event) = self.completed else { return false };
        let aborted = match &event.answer {
            Some(Answer::Aborted(reason)) => is_lock_conflict(reason),
            Some(Answer::Committed | Answer::Undecided | Answer::Expired) | None => false,
        };
        aborted || event.error.as_deref().is_some_and(is_lock_conflict)
    }

    /// Whether a second node refused the operation after the first node had not answered. The outcome of the
    /// first call is unknown, but the cluster was reachable.
    pub(super) fn refused_later(&self) -> bool {
        let error = self.completed.and_then(|event| event.error.as_deref());
        error.is_some_and(|error| error.contains(REFUSED_LATER))
    }

    /// Whether it was answered with an abort after which another attempt may follow under its key.
    pub(super) fn left_key_open(&self) -> bool {
        let is_open = |(decision, event): (DecisionKind, &Event)| {
            decision == DecisionKind::Abort && event.final_answer.is_none()
        };
        self.call().has_attempts() && self.decision().is_some_and(is_open)
    }

    /// The request, with the values read if it completed.
    pub(super) fn call(&self) -> &'a Call {
        self.completed.map_or(&self.invoked.call, |event| &event.call)
    }

    /// The kind of its completion; unknown if there is none.
    pub(super) fn kind(&self) -> Kind {
        match self.completed.map(|event| event.kind) {
            Some(Kind::Ok) => Kind::Ok,
            Some(Kind::Fail) => Kind::Fail,
            Some(Kind::Info | Kind::Invoke) | None => Kind::Info,
        }
    }

    /// The answer, and the history event that contains it.
    pub(super) fn answer(&self) -> Option<(&'a Answer, &'a Event)> {
        let event = self
            .completed
            .filter(|event| matches!(event.kind, Kind::Ok | Kind::Fail))?;
        Some((event.answer.as_ref()?, event))
    }

    /// The reported decision, and the history event that contains it.
    pub(super) fn decision(&self) -> Option<(DecisionKind, &'a Event)> {
        let (answer, event) = self.answer()?;
        Some((decision_of(answer)?, event))
    }

    /// The history line that a violation report cites: the completion, or the invocation if there is none.
    pub(super) fn line(&self) -> u64 {
        self.completed.unwrap_or(self.invoked).index
    }
}

impl<'a> Transactions<'a> {
    /// Groups the history by transaction, and adds the decisions that the evidence shows.
    pub(super) fn of(case: &Case<'a>) -> Self {
        let mut found = Self {
            known: BTreeMap::new(),
            unnamed: Vec::new(),
        };
        for (invoked, completed) in case.history.operations() {
            let attempt = Attempt { invoked, completed };
            let known = attempt.call().transaction();
            match (attempt.call(), known.map(|tx| found.known.entry(tx).or_default())) {
                // Left to the checker `answers`.
                (Call::LookUp { .. }, _) => {}
                (_, None) => found.unnamed.push(attempt),
                (Call::Transact { .. }, Some(transaction)) => transaction.attempts.push(attempt),
                (Call::Query { .. } | Call::Abort { .. }, Some(transaction)) => {
                    transaction.questions.push(attempt)
                }
            }
        }
        for transaction in found.known.values_mut() {
            transaction.observe_answers();
        }
        found.observe_evidence(case);
        found
    }

    /// Adds the observations of nodes and participants.
    fn observe_evidence(&mut self, case: &Case<'a>) {
        let mut see = |tx: &Tx, decision, at| {
            if let Some(transaction) = self.known.get_mut(tx) {
                transaction.observations.push(Observation { decision, at });
            }
        };
        for (node, outcomes) in &case.evidence.outcomes {
            for (tx, answer) in outcomes {
                if let Some(decision) = decision_of(answer) {
                    see(tx, decision, ObservationSource::Node(*node));
                }
            }
        }
        for (name, participant) in &case.evidence.participants {
            for (tx, ends) in &participant.terminal {
                for decision in ends.iter().filter_map(decision_of) {
                    see(tx, decision, ObservationSource::Journal(name));
                }
            }
            for effect in &participant.effects {
                see(
                    &effect.transaction,
                    DecisionKind::Commit,
                    ObservationSource::Applied(name),
                );
            }
        }
    }
}

impl<'a> Transaction<'a> {
    /// Records the decisions that clients received as observations.
    fn observe_answers(&mut self) {
        let mut observations: Vec<Observation<'a>> = self
            .operations()
            .iter()
            .filter_map(|operation| operation.decision())
            .map(|(decision, event)| Observation {
                decision,
                at: ObservationSource::Client(event),
            })
            .collect();
        observations.sort_by_key(|observation| observation.event());
        self.observations = observations;
    }

    /// The likely outcome. Contradictory observations count as a commit; `agreement` reports the
    /// contradiction.
    pub(super) fn outcome(&self) -> LikelyOutcome {
        let saw = |decision| {
            self.observations
                .iter()
                .any(|observation| observation.decision == decision)
        };
        let refused = !self.attempts.is_empty() && self.attempts.iter().all(|a| a.kind() == Kind::Fail);
        match (saw(DecisionKind::Commit), saw(DecisionKind::Abort) || refused) {
            (true, _) => LikelyOutcome::Committed,
            (false, true) => LikelyOutcome::Aborted,
            (false, false) => LikelyOutcome::Unknown,
        }
    }

    /// The first observation of this decision.
    pub(super) fn first(&self, decision: DecisionKind) -> Option<&Observation<'a>> {
        self.observations
            .iter()
            .find(|observation| observation.decision == decision)
    }

    /// The first line that reported this decision to a client.
    pub(super) fn reported(&self, decision: DecisionKind) -> Option<&'a Event> {
        self.observations
            .iter()
            .find_map(|observation| match observation.at {
                ObservationSource::Client(event) if observation.decision == decision => Some(event),
                _ => None,
            })
    }

    /// The distinct requests under its id. There is more than one only if a client has reused the id.
    pub(super) fn requests(&self) -> Vec<&'a [Step]> {
        let mut requests: Vec<&'a [Step]> = Vec::new();
        for attempt in &self.attempts {
            let steps = attempt.call().steps();
            if !requests.iter().any(|known| same_request(known, steps)) {
                requests.push(steps);
            }
        }
        requests
    }

    /// The operations whose answers are about this transaction.
    ///
    /// If a client reuses an id for a different request, the answer means only that this second request can
    /// never commit. It does not apply to the request that owns the id. The owner is the request that was
    /// reported as committed.
    pub(super) fn operations(&self) -> Vec<Attempt<'a>> {
        let owners = match self.requests() {
            one if one.len() <= 1 => one,
            _ => self.committed_requests(),
        };
        let is_from_owner = |attempt: &&Attempt<'a>| {
            let steps = attempt.call().steps();
            owners.iter().any(|request| same_request(request, steps))
        };
        let attempts = self.attempts.iter().filter(is_from_owner);
        attempts.chain(&self.questions).copied().collect()
    }

    /// The requests that were reported as committed. More than one is a violation.
    fn committed_requests(&self) -> Vec<&'a [Step]> {
        let committed = |request: &&'a [Step]| {
            self.attempts.iter().any(|attempt| {
                let reported = attempt.decision().map(|(decision, _)| decision);
                reported == Some(DecisionKind::Commit) && same_request(attempt.call().steps(), request)
            })
        };
        self.requests().into_iter().filter(committed).collect()
    }

    /// The members of the transaction's request. If several requests share the id, uses the one reported as
    /// committed. None unless that leaves exactly one request.
    pub(super) fn members(&self) -> Option<BTreeSet<&'a str>> {
        let requests = match self.requests() {
            one if one.len() <= 1 => one,
            _ => self.committed_requests(),
        };
        match requests.as_slice() {
            [request] => Some(members(request)),
            _ => None,
        }
    }
}

impl Observation<'_> {
    /// The history line of this observation; None unless a client made the observation.
    pub(super) fn event(&self) -> Option<u64> {
        match self.at {
            ObservationSource::Client(event) => Some(event.index),
            ObservationSource::Node(_) | ObservationSource::Journal(_) | ObservationSource::Applied(_) => {
                None
            }
        }
    }
}

/// The decision in an answer.
pub(super) fn decision_of(answer: &Answer) -> Option<DecisionKind> {
    match answer {
        Answer::Committed => Some(DecisionKind::Commit),
        Answer::Aborted(_) => Some(DecisionKind::Abort),
        Answer::Undecided | Answer::Expired => None,
    }
}

/// The participants of a request.
pub(super) fn members(steps: &[Step]) -> BTreeSet<&str> {
    steps.iter().map(|step| step.participant.as_str()).collect()
}

/// Whether two requests are the same, ignoring the values read.
pub(super) fn same_request(one: &[Step], other: &[Step]) -> bool {
    one.len() == other.len()
        && one.iter().zip(other).all(|(a, b)| {
            let both_read = is_read(a) && is_read(b);
            a.participant == b.participant && a.cell == b.cell && (both_read || a.action == b.action)
        })
}

/// Whether a step changes nothing.
pub(super) fn is_read(step: &Step) -> bool {
    matches!(step.action, Action::Read { .. })
}

impl fmt::Display for DecisionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Commit => "commit",
            Self::Abort => "abort",
        })
    }
}

impl fmt::Display for Observation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let decision = self.decision;
        match self.at {
            ObservationSource::Client(event) => write!(
                f,
                "line {} reported {decision} to process {}",
                event.index, event.process.0
            ),
            ObservationSource::Node(node) => write!(f, "node c{node} answers {decision}"),
            ObservationSource::Journal(name) => write!(f, "the journal of {name} has {decision}"),
            ObservationSource::Applied(name) => write!(f, "{name} has applied the transaction"),
        }
    }
}
