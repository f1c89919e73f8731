//! Executes the operations of clients, and records which outcomes are definite.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message as _;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::Channel;
use unanimo_client::{
    CallError, Client, ClientError, ClientOptions, Decision, IdempotencyKey, Operation, ParticipantId,
    SubmitError, TransactionId,
};
use unanimo_core::Members;
use unanimo_proto::ErrorReason;
use unanimo_transport::BadAddress;

use super::{ClientCrash, ClientRequest, Request, Work};
use crate::cluster::{Addresses, CLUSTER, Caller, Cluster, Connections, Member, Services};
use crate::history::{
    Action, Answer, CLIENT_CANCELLED, Call, PendingCall, Process, REFUSED_LATER, Recorder, Step, Style, Tx,
};
use crate::wire::{Add, Read, Steps, step};

/// Timeout of a call to a single node, after which the client fails over to other nodes or gives up. Shorter
/// than the allowed recovery time, so that clients waiting for a failed node are not mistaken for an outage.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// Executes the operations of clients, and records them. Cheap to clone.
#[derive(Clone)]
pub struct Executor {
    recorder: Recorder,
    connections: Connections,
    pub(super) client: Client,
    /// A single-node client for each node.
    nodes: BTreeMap<u64, Client>,
    /// A channel to each node, for requests that the client library does not send.
    pub(super) channels: BTreeMap<u64, Channel>,
    /// Receives the new addresses after a membership change; `None` unless the executor has subscribed.
    changes: Option<watch::Receiver<Addresses>>,
    /// The address of each store, and the channel to it.
    pub(super) stores: BTreeMap<String, (String, Channel)>,
    /// Takes the place of the stores in a run with agents.
    pub(super) services: Option<Services>,
    pub(super) timeout: Duration,
}

/// A submission without an outcome.
enum SubmitFailure {
    Error(SubmitError),
    /// A single node did not answer, and then the cluster refused the request. That is definite for the
    /// second call only: the first may have started the transaction.
    RefusedLater {
        unknown: SubmitError,
        refused: SubmitError,
    },
}

/// The executor cannot be created.
#[derive(Debug, Error)]
pub enum ExecutorError {
    /// The client library refuses its options.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// An address is invalid.
    #[error(transparent)]
    Address(#[from] BadAddress),
    /// A name is invalid.
    #[error(transparent)]
    Name(#[from] unanimo_core::IdError),
    /// An idempotency key is invalid.
    #[error(transparent)]
    Key(#[from] unanimo_core::KeyError),
}

pub(super) enum Outcome {
    Ok(Answer),
    Fail(Option<Answer>, String),
    Info(String),
}

/// The request of a one-shot transaction.
struct Submission {
    transaction: TransactionId,
    key: Option<IdempotencyKey>,
    branches: Vec<(ParticipantId, Operation)>,
}

impl Executor {
    /// An executor for this cluster, with a timeout for each operation.
    pub fn new(cluster: &Cluster, recorder: Recorder, timeout: Duration) -> Result<Self, ExecutorError> {
        let connections = cluster.connections().clone();
        let (client, nodes) = clients(&connections, cluster.addresses(), timeout)?;
        let channels = channels(&connections, cluster.addresses())?;
        let mut stores = BTreeMap::new();
        for number in 1..=cluster.layout().participants {
            let member = Member::Participant(number);
            let address = cluster.addresses().of(member).to_owned();
            stores.insert(
                member.to_string(),
                (address, cluster.channel(&Caller::Client, member)?),
            );
        }
        Ok(Self {
            recorder,
            connections,
            client,
            nodes,
            channels,
            stores,
            services: cluster.services(),
            timeout,
            changes: None,
        })
    }

    /// Subscribes to membership changes: see [`refresh_membership`](Self::refresh_membership).
    #[must_use]
    pub fn with_membership_changes(self, changes: watch::Receiver<Addresses>) -> Self {
        Self {
            changes: Some(changes),
            ..self
        }
    }

    /// Rebuilds the clients if the membership has changed.
    pub fn refresh_membership(&mut self) -> Result<(), ExecutorError> {
        let Some(changes) = &mut self.changes else {
            return Ok(());
        };
        // Fails only when the cluster was dropped, after which the nodes do not change.
        if changes.has_changed().unwrap_or(false) {
            let addresses = changes.borrow_and_update();
            (self.client, self.nodes) = clients(&self.connections, &addresses, self.timeout)?;
            self.channels = channels(&self.connections, &addresses)?;
        }
        Ok(())
    }

    /// Executes the next operations of a client. Returns the logical process under which the history records
    /// the client's next operation: a new process after an unknown outcome.
    pub async fn turn(&self, process: Process, work: &mut dyn Work) -> Process {
        match work.next() {
            Request::One(request) => {
                let (next, call, answer) = self.run_request(process, request).await;
                work.completed(&call, answer.as_ref());
                next
            }
            Request::Together(requests) => {
                let all = requests
                    .into_iter()
                    .map(|request| self.run_request(self.recorder.new_process(), request));
                for (_, call, answer) in futures::future::join_all(all).await {
                    work.completed(&call, answer.as_ref());
                }
                process
            }
        }
    }

    /// Executes a call as this process. Returns the process for the next call, the call as sent, and the
    /// answer.
    pub async fn perform(&self, process: Process, call: Call) -> (Process, Call, Option<Answer>) {
        self.run_request(process, call.into()).await
    }

    async fn run_request(&self, process: Process, request: ClientRequest) -> (Process, Call, Option<Answer>) {
        if !request.after.is_zero() {
            tokio::time::sleep(request.after).await;
        }
        let mut call = request.call;
        if let Call::Query { node, .. } = &mut call {
            *node = self.current_node(*node);
        }
        if let (
            Some(_),
            Call::Transact {
                style, key: Some(_), ..
            },
        ) = (&self.services, &mut call)
        {
            // An SDK repeats attempts under every key, which the checkers learn from the style.
            *style = Style::Attempts;
        }
        let through = request.through.map(|node| self.current_node(node));
        let mut pending = self.recorder.invoke(process, call.clone());
        let outcome = match self
            .dispatch(&mut call, &mut pending, through, request.crash)
            .await
        {
            Ok(outcome) => outcome,
            // Refused locally, before anything was sent.
            Err(error) => Outcome::Fail(None, error.to_string()),
        };
        self.record_outcome(process, pending, call, outcome)
    }

    /// This node, or the one that has replaced it: workloads use only the initial ids. Each replacement
    /// removes the oldest node and takes the next id, so the two ids differ by a multiple of the cluster's
    /// size.
    fn current_node(&self, node: u64) -> u64 {
        let size = self.nodes.len() as u64;
        let mut ids = self.nodes.keys().copied();
        ids.find(|id| id % size == node % size).unwrap_or(node)
    }

    fn record_outcome(
        &self,
        process: Process,
        pending: PendingCall,
        call: Call,
        outcome: Outcome,
    ) -> (Process, Call, Option<Answer>) {
        match outcome {
            Outcome::Ok(answer) => {
                self.recorder.ok(pending, call.clone(), answer.clone());
                (process, call, Some(answer))
            }
            Outcome::Fail(answer, error) => {
                self.recorder.fail(pending, call.clone(), answer.clone(), error);
                (process, call, answer)
            }
            Outcome::Info(error) => (self.recorder.info(pending, call.clone(), error), call, None),
        }
    }

    async fn dispatch(
        &self,
        call: &mut Call,
        pending: &mut PendingCall,
        through: Option<u64>,
        crash: Option<ClientCrash>,
    ) -> Result<Outcome, ExecutorError> {
        match call {
            Call::Transact {
                transaction,
                style: Style::OneShot | Style::Attempts,
                key,
                steps,
            } if let Some(services) = &self.services => {
                let run = self.transact_at_service(services, (key.as_deref(), steps), transaction, pending);
                Ok(unless_crashed(crash, run)
                    .await
                    .unwrap_or_else(unanswered_outcome))
            }
            Call::LookUp { key } if let Some(services) = &self.services => {
                Ok(self.look_up_at_service(services, key, pending).await)
            }
            Call::Transact {
                transaction,
                style: Style::OneShot,
                key,
                steps,
            } => {
                let submission = self.submission(transaction, key.as_deref(), steps)?;
                Ok(self.submit(transaction, submission, through, crash).await)
            }
            Call::Transact {
                transaction,
                style: Style::Interactive,
                steps,
                ..
            } => Ok(self.interact(transaction, steps, crash).await),
            Call::Transact {
                transaction,
                style: style @ (Style::Attempts | Style::Insisting),
                key,
                steps,
            } => {
                let key = key.as_deref().unwrap_or_default();
                let insists_at = through.filter(|_| *style == Style::Insisting);
                let run = self.run_attempts(key, branches(steps, true)?, insists_at, transaction, pending);
                Ok(unless_crashed(crash, run)
                    .await
                    .unwrap_or_else(unanswered_outcome))
            }
            Call::LookUp { key } => Ok(self.look_up(key, pending).await),
            Call::Query { transaction, node } => Ok(self.query(*transaction, *node).await),
            Call::Abort { transaction, members } => self.abort(*transaction, members).await,
        }
    }

    /// Builds a one-shot request. Sets `transaction` to a new id, unless it has one already or the request
    /// has an idempotency key.
    fn submission(
        &self,
        transaction: &mut Option<Tx>,
        key: Option<&str>,
        steps: &[Step],
    ) -> Result<Submission, ExecutorError> {
        let branches = branches(steps, false)?;
        let key = key.map(IdempotencyKey::new).transpose()?;
        let id = transaction.unwrap_or_else(|| Tx(self.client.new_transaction()));
        if key.is_none() {
            *transaction = Some(id);
        }
        Ok(Submission {
            transaction: id.0,
            key,
            branches,
        })
    }

    async fn submit(
        &self,
        transaction: &mut Option<Tx>,
        submission: Submission,
        through: Option<u64>,
        crash: Option<ClientCrash>,
    ) -> Outcome {
        let Some(submitted) = unless_crashed(crash, self.submit_through(&submission, through)).await else {
            return unanswered_outcome();
        };
        match submitted {
            Ok((id, decision)) => {
                *transaction = Some(Tx(id));
                outcome_of(decision)
            }
            Err(SubmitFailure::Error(error @ SubmitError::Refused { .. })) => {
                Outcome::Fail(None, error.to_string())
            }
            Err(SubmitFailure::Error(error)) => Outcome::Info(error.to_string()),
            Err(SubmitFailure::RefusedLater { unknown, refused }) => {
                Outcome::Info(format!("{unknown}{REFUSED_LATER}{refused}"))
            }
        }
    }

    /// Submits through one node, and fails over to any node if the first does not answer, has no leader, or
    /// is overloaded.
    #[expect(clippy::result_large_err, reason = "the call takes far longer than the copy")]
    async fn submit_through(
        &self,
        submission: &Submission,
        through: Option<u64>,
    ) -> Result<(TransactionId, Decision), SubmitFailure> {
        let Some(node) = through.and_then(|node| self.nodes.get(&node)) else {
            let result = submission.send(&self.client, self.timeout).await;
            return result.map_err(SubmitFailure::Error);
        };
        let unknown = match submission.send(node, NODE_TIMEOUT.min(self.timeout)).await {
            Err(error @ (SubmitError::Unknown { .. } | SubmitError::KeyUnknown { .. })) => error,
            // The node has not started the transaction.
            Err(SubmitError::Refused {
                reason: ErrorReason::NoLeader | ErrorReason::Overloaded,
                ..
            }) => {
                let result = submission.send(&self.client, self.timeout).await;
                return result.map_err(SubmitFailure::Error);
            }
            definite => return definite.map_err(SubmitFailure::Error),
        };
        match submission.send(&self.client, self.timeout).await {
            Err(refused @ SubmitError::Refused { .. }) => {
                Err(SubmitFailure::RefusedLater { unknown, refused })
            }
            answered => answered.map_err(SubmitFailure::Error),
        }
    }

    async fn query(&self, transaction: Tx, node: u64) -> Outcome {
        let Some(client) = self.nodes.get(&node) else {
            return Outcome::Fail(None, format!("there is no node {node}"));
        };
        match client
            .outcome(transaction.0, NODE_TIMEOUT.min(self.timeout))
            .await
        {
            Ok(Some(decision)) => Outcome::Ok(answer(decision)),
            Ok(None) => Outcome::Ok(Answer::Undecided),
            Err(CallError::Refused {
                reason: ErrorReason::Expired,
                ..
            }) => Outcome::Ok(Answer::Expired),
            // A query has no effect, so an error is a definite failure.
            Err(error) => Outcome::Fail(None, error.to_string()),
        }
    }

    async fn abort(&self, transaction: Tx, members: &[String]) -> Result<Outcome, ExecutorError> {
        let members: Result<Members, _> = members.iter().map(|name| name.parse()).collect();
        let members = members?;
        let result = self.client.abort(transaction.0, &members, self.timeout).await;
        Ok(match result {
            // Even a Commit is a success, because an abort request returns whichever decision was made.
            Ok(decision) => Outcome::Ok(answer(decision)),
            Err(error @ CallError::Refused { .. }) => Outcome::Fail(None, error.to_string()),
            Err(error) => Outcome::Info(error.to_string()),
        })
    }
}

/// Creates one client for the whole cluster, and one for each node. Their voting timeout is the operation
/// timeout.
fn clients(
    connections: &Connections,
    addresses: &Addresses,
    timeout: Duration,
) -> Result<(Client, BTreeMap<u64, Client>), ExecutorError> {
    let client = |nodes: Vec<String>| -> Result<Client, ExecutorError> {
        let mut options = ClientOptions::new(CLUSTER.parse()?, nodes);
        options.voting_timeout = Some(timeout);
        // The taps pass on no notices, so an answer would wait for lingering acknowledgements. The early
        // answer is also the harder case: the next operation may reach a member before the decision does.
        options.answer_when = unanimo_client::AnswerWhen::Decided;
        Ok(connections.client(options)?)
    };
    let mut nodes = BTreeMap::new();
    for (node, address) in addresses.nodes() {
        nodes.insert(node, client(vec![address.to_owned()])?);
    }
    Ok((client(addresses.coordinators())?, nodes))
}

fn channels(connections: &Connections, addresses: &Addresses) -> Result<BTreeMap<u64, Channel>, BadAddress> {
    let mut channels = BTreeMap::new();
    for (node, address) in addresses.nodes() {
        channels.insert(
            node,
            connections.channel(&Caller::Client, Member::Coordinator(node), address)?,
        );
    }
    Ok(channels)
}

/// The answer to a request. None if the client crashes while it waits.
pub(super) async fn unless_crashed<T>(
    crash: Option<ClientCrash>,
    answer: impl Future<Output = T>,
) -> Option<T> {
    match crash {
        Some(ClientCrash::Unanswered(after)) => timeout(after, answer).await.ok(),
        Some(ClientCrash::AfterBegin | ClientCrash::AfterCalls) | None => Some(answer.await),
    }
}

impl Submission {
    async fn send(
        &self,
        client: &Client,
        timeout: Duration,
    ) -> Result<(TransactionId, Decision), SubmitError> {
        let branches = self.branches.clone();
        match &self.key {
            Some(key) => client.submit_with_key(key, branches, timeout).await,
            None => {
                let decision = client.submit(self.transaction, branches, timeout).await?;
                Ok((self.transaction, decision))
            }
        }
    }
}

fn answer(decision: Decision) -> Answer {
    match decision {
        Decision::Commit => Answer::Committed,
        Decision::Abort(reason) => Answer::Aborted(reason.to_string()),
    }
}

pub(super) fn outcome_of(decision: Decision) -> Outcome {
    match answer(decision) {
        Answer::Aborted(reason) => Outcome::Fail(Some(Answer::Aborted(reason.clone())), reason),
        committed => Outcome::Ok(committed),
    }
}

pub(super) fn unanswered_outcome() -> Outcome {
    Outcome::Info(format!("{CLIENT_CANCELLED} without waiting for an answer"))
}

/// The operation of each participant, sorted by name.
fn branches(steps: &[Step], wants_result: bool) -> Result<Vec<(ParticipantId, Operation)>, ExecutorError> {
    let mut branches: BTreeMap<ParticipantId, Steps> = BTreeMap::new();
    for step in steps {
        let branch = branches.entry(step.participant.parse()?).or_default();
        branch.steps.push(to_wire(step));
        branch.wants_result = wants_result;
    }
    let encode = |(name, steps): (ParticipantId, Steps)| (name, Operation::new(steps.encode_to_vec()));
    Ok(branches.into_iter().map(encode).collect())
}

pub(super) fn to_wire(step: &Step) -> crate::wire::Step {
    let action = match &step.action {
        Action::Add { delta, floor } => step::Action::Add(Add {
            delta: *delta,
            floor: *floor,
        }),
        Action::Append(value) => step::Action::Append(*value),
        Action::Read { .. } => step::Action::Read(Read {}),
    };
    crate::wire::Step {
        cell: step.cell.clone(),
        action: Some(action),
    }
}
