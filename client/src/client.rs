//! The client of a cluster: its options, and the calls of an initiator.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;
use unanimo_core::coordinator::AnswerWhen;
use unanimo_core::mutants::{self, Mutant};
use unanimo_core::table::{ClusterIdentity, Level};
use unanimo_core::{
    AbortReason, CallEnd, ClusterId, Decision, EarlierCall, IdempotencyKey, Members, Operation, Operations,
    ParticipantId, Receipts, TransactionId,
};
use unanimo_proto::identity::{Caller, IdentityHeader};
use unanimo_proto::{
    ErrorReason, Outcome, members_to_wire, operations_to_wire, receipts_to_wire, transaction_from_wire, v1,
    whole_milliseconds,
};
use unanimo_trace::{Span, SpanKind};
use unanimo_transport::{Connector, Credentials, PlainText, TcpConnector, TlsConnector, check_size};

use crate::attempts::Attempts;
use crate::interactive::SpareIds;
use crate::messages::{check_cluster, check_reply, check_request, malformed, members_of, too_large};
use crate::new_ids::{NEW_IDS, new_id};
use crate::node::{Connection, NodeClient};
use crate::nodes::Nodes;
use crate::retry_failure::{RetryFailure, with_commit_caveat};
use crate::revocations::Revocations;
use crate::warnings::Warnings;
use crate::{Answer, CallError, ClientError, CommitError, SubmitError};

/// Options of a client. Start from [`ClientOptions::new`] and change fields.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The name of the cluster. Coordinators of other clusters refuse every call (R11).
    pub cluster: ClusterId,
    /// The coordinator nodes as `host:port`. One reachable node is enough.
    pub coordinators: Vec<String>,
    /// Timeout of one attempt, after which the client retries at another node with the same id. A retry does
    /// not disturb a running transaction: both attempts get its outcome. The default of 3 s is longer than an
    /// election, so that slow answers rarely cause retries.
    pub attempt_timeout: Duration,
    /// Initial backoff after a failed attempt, at least 1 ms. It doubles with each further failure.
    pub first_pause: Duration,
    /// Maximum backoff. Short, because a new leader is elected within about a second.
    pub longest_pause: Duration,
    /// Timeout of the voting phase, rounded up to milliseconds. None or zero selects the cluster's default
    /// (`limits.voting_timeout_ms`). The cluster caps the value at `limits.longest_voting_timeout_ms`; the
    /// client logs a warning the first time that happens.
    pub voting_timeout: Option<Duration>,
    /// When a submit or a commit returns. By default that is once the members have applied the commit, so
    /// that it can be read. An application that does not read what it has just committed saves that wait with
    /// [`AnswerWhen::Decided`].
    pub answer_when: AnswerWhen,
}

impl ClientOptions {
    /// Default options.
    pub fn new(cluster: ClusterId, coordinators: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            cluster,
            coordinators: coordinators.into_iter().map(Into::into).collect(),
            attempt_timeout: Duration::from_secs(3),
            first_pause: Duration::from_millis(10),
            longest_pause: Duration::from_millis(250),
            voting_timeout: None,
            answer_when: AnswerWhen::Applied,
        }
    }
}

/// Names of the client's spans. Each span covers all attempts of a call.
pub(crate) const SUBMIT: &str = "Coordinator/Submit";
pub(crate) const COMMIT: &str = "Coordinator/Commit";

/// Client of one cluster. Cheap to clone; clones share their connections.
#[derive(Clone)]
pub struct Client {
    options: Arc<ClientOptions>,
    pub(crate) attempts: Attempts,
    warnings: Arc<Warnings>,
    /// The identity in the first reply that named one.
    pinned: Arc<OnceLock<ClusterIdentity>>,
    spare_ids: Arc<SpareIds>,
}

/// The reply to `Begin`.
pub(crate) struct IssuedIds {
    pub(crate) first: TransactionId,
    pub(crate) spare: Vec<TransactionId>,
    pub(crate) level: Level,
}

impl Client {
    /// A client over TCP, in plain text, with default options. It connects at its first use in each tokio
    /// runtime, so it may be created outside of a runtime and outlive one.
    ///
    /// It refuses addresses beyond loopback. For those use [`connect_with`](Self::connect_with), or give
    /// [`new`](Self::new) a connector from [`TcpConnector::allow_plain_text`].
    pub fn connect(
        cluster: ClusterId,
        coordinators: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, ClientError> {
        let options = ClientOptions::new(cluster, coordinators);
        Self::new(options, TcpConnector::shared().as_ref())
    }

    /// As [`connect`](Self::connect), with TLS and the certificate of this application. Needs the feature
    /// `tls`.
    ///
    /// ```no_run
    /// # fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use unanimo_client::{Client, Credentials};
    ///
    /// let client = Client::connect_with(Credentials::open("certificates/billing")?, "demo".parse()?, ["node-1:7101"])?;
    /// # Ok(()) }
    /// ```
    pub fn connect_with(
        credentials: Credentials,
        cluster: ClusterId,
        coordinators: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, ClientError> {
        Self::new(
            ClientOptions::new(cluster, coordinators),
            &TlsConnector::new(credentials, PlainText::Refused),
        )
    }

    /// A client with these options over this connector, such as a [`TcpConnector`] or a [`TlsConnector`].
    pub fn new(options: ClientOptions, connector: &dyn Connector) -> Result<Self, ClientError> {
        let revocations = Revocations::new(connector, &options.coordinators);
        let mut client = Self::of_participant(options, connector, IdentityHeader::of(Caller::Cluster))?;
        client.attempts.revocations = revocations.map(Arc::new);
        Ok(client)
    }

    /// Restricts the client to the cluster with this identity, which `unanimo status` shows. A cluster that
    /// was restored or formed anew has another identity, and refuses every call with
    /// [`ErrorReason::WrongCluster`]. Unlike the identity that the client [pins by
    /// itself](Self::submit_with_key), a configured one also protects a process that starts after the loss.
    /// It applies to the client's clones, too.
    #[must_use]
    pub fn with_identity(self, identity: ClusterIdentity) -> Self {
        self.attempts.nodes.set_identity(identity);
        self
    }

    /// A client for a participant, whose calls carry the `identity` of its cluster once that is known.
    #[doc(hidden)]
    pub fn of_participant(
        options: ClientOptions,
        connector: &dyn Connector,
        identity: IdentityHeader,
    ) -> Result<Self, ClientError> {
        let nodes = Nodes::new(&options.coordinators, connector, identity)?;
        let options = Arc::new(options);
        let attempts = Attempts {
            nodes,
            options: Arc::clone(&options),
            revocations: None,
        };
        Ok(Self {
            options,
            attempts,
            warnings: Arc::default(),
            pinned: Arc::default(),
            spare_ids: Arc::default(),
        })
    }

    /// The cluster id from the client's options.
    pub fn cluster(&self) -> &ClusterId {
        &self.options.cluster
    }

    /// A new transaction id, from the local clock and random bits. A [`submit`](Self::submit) within five
    /// seconds assumes that it is the only call with this id. If another call submits the id before that
    /// `submit` has returned, the transaction may commit despite a definite error.
    pub fn new_transaction(&self) -> TransactionId {
        NEW_IDS.make()
    }

    /// Runs one transaction: every branch commits, or none does.
    ///
    /// The outcome is final. `submit` retries until it has an answer or `timeout` has passed. It is
    /// idempotent: calling it again with the same id and branches gives the same outcome (R12).
    ///
    /// After a timeout the outcome is [unknown](SubmitError::Unknown). The error is definite only if the
    /// request could never be sent, and this is the first call with an id that
    /// [`new_transaction`](Self::new_transaction) has just made.
    ///
    /// A commit is returned once the members have applied it, so a read after this call finds its effects. A
    /// member that is away delays the call by a second at most;
    /// [`submit_for_answer`](Self::submit_for_answer) names it.
    pub async fn submit(
        &self,
        transaction: TransactionId,
        branches: Vec<(ParticipantId, Operation)>,
        timeout: Duration,
    ) -> Result<Decision, SubmitError> {
        Ok(self
            .submit_for_answer(transaction, branches, timeout)
            .await?
            .decision)
    }

    /// As [`submit`](Self::submit), and names the members that have not applied the commit in time.
    pub async fn submit_for_answer(
        &self,
        transaction: TransactionId,
        branches: Vec<(ParticipantId, Operation)>,
        timeout: Duration,
    ) -> Result<Answer, SubmitError> {
        let earlier = if NEW_IDS.take(transaction) {
            EarlierCall::None
        } else {
            EarlierCall::SameId
        };
        let request = self.submit_request(transaction, branches);
        let submitted = self.submit_with_retries((transaction, earlier), request, timeout);
        begin_span(SUBMIT, Some(transaction)).scope(submitted).await
    }

    /// Runs one transaction under an idempotency key, for callers that cannot store a transaction id. During
    /// the cluster's retention window, the same key with the same branches gives the outcome of the same
    /// transaction, from any process of this client and through any node (R12). Also returns that
    /// transaction's id.
    ///
    /// The same key with different branches is refused with [`ErrorReason::RequestMismatch`]; the error names
    /// both request hashes. This is a single attempt: its abort is final for the key. To have it tried again,
    /// use [`transaction`](Self::transaction).
    ///
    /// A cluster that was restored or formed anew may have lost the key, and would run the request again. So
    /// the client pins the identity in its first reply, and any other cluster refuses its keys with
    /// [`ErrorReason::WrongCluster`]. Calls without a key go on: the members remember a transaction by its
    /// id.
    pub async fn submit_with_key(
        &self,
        key: &IdempotencyKey,
        branches: Vec<(ParticipantId, Operation)>,
        timeout: Duration,
    ) -> Result<(TransactionId, Decision), SubmitError> {
        let answer = self.submit_with_key_for_answer(key, branches, timeout).await?;
        Ok((answer.transaction, answer.decision))
    }

    /// As [`submit_with_key`](Self::submit_with_key), and names the members that have not applied the commit
    /// in time.
    pub async fn submit_with_key_for_answer(
        &self,
        key: &IdempotencyKey,
        branches: Vec<(ParticipantId, Operation)>,
        timeout: Duration,
    ) -> Result<Answer, SubmitError> {
        let transaction = new_id();
        let request = v1::SubmitRequest {
            idempotency_key: key.as_str().into(),
            identity: self.pinned_identity(),
            ..self.submit_request(transaction, branches)
        };
        let submitted = self.submit_with_retries((transaction, EarlierCall::SameKey), request, timeout);
        // The span carries no transaction id, because the key may already be bound to another transaction.
        let submitted = begin_span(SUBMIT, None).scope(submitted);
        submitted.await.map_err(|error| error.under_key(key))
    }

    pub(crate) fn submit_request(
        &self,
        transaction: TransactionId,
        branches: Vec<(ParticipantId, Operation)>,
    ) -> v1::SubmitRequest {
        let branch = |(participant, operation): (ParticipantId, Operation)| v1::Branch {
            participant: participant.as_str().into(),
            operation: operation.to_shared(),
        };
        v1::SubmitRequest {
            cluster: self.options.cluster.as_str().into(),
            transaction: transaction.into(),
            branches: branches.into_iter().map(branch).collect(),
            voting_timeout_ms: self.voting_timeout_ms(),
            answer_when: v1::AnswerWhen::from(self.options.answer_when).into(),
            idempotency_key: String::new(),
            identity: String::new(),
            attempt: None,
        }
    }

    async fn submit_with_retries(
        &self,
        (transaction, earlier): (TransactionId, EarlierCall),
        request: v1::SubmitRequest,
        timeout: Duration,
    ) -> Result<Answer, SubmitError> {
        check_request(&request).map_err(|message| SubmitError::Refused {
            reason: ErrorReason::Malformed,
            message: with_commit_caveat(earlier, message),
        })?;
        let keyed = !request.idempotency_key.is_empty();
        let call = async |connection: Arc<Connection>, until| {
            let reply = connection.submit(&request, until).await?;
            self.note_granted(reply.voting_timeout_ms);
            // With a key, the reply may name a different transaction: the earlier one to which the key is
            // bound.
            let answered = if keyed {
                check_cluster(self.cluster(), &reply.cluster)?;
                transaction_from_wire(&reply.transaction).map_err(malformed)?
            } else {
                check_reply(self.cluster(), transaction, &reply.cluster, &reply.transaction)?;
                transaction
            };
            self.pin(&reply.identity)?;
            Answer::from_wire(answered, reply.outcome, || members_of(&request))
        };
        let answered = self.attempts.retry(timeout, call).await;
        if mutants::is_on(Mutant::M21)
            && let Err(failure) = &answered
            && failure.call_end(earlier) == CallEnd::Aborted
        {
            return Ok(Answer {
                transaction,
                decision: Decision::Abort(AbortReason::Requested),
                unapplied: Members::new(),
                results: Default::default(),
            });
        }
        answered.map_err(|failure| failure.into_submit_error(transaction, earlier))
    }

    /// A new id from a coordinator, and up to `spare_ids` further ones.
    pub(crate) async fn ids_from_cluster(
        &self,
        spare_ids: u32,
        timeout: Duration,
    ) -> Result<IssuedIds, CallError> {
        let request = v1::BeginRequest {
            cluster: self.options.cluster.as_str().into(),
            spare_ids,
        };
        let call = async |mut node: NodeClient, request| {
            let reply: v1::BeginReply = node.begin(request).await?.into_inner();
            check_cluster(self.cluster(), &reply.cluster)?;
            let parse = |id: &String| transaction_from_wire(id).map_err(malformed);
            let spare = reply.spare_ids.iter().take(spare_ids as usize);
            let issued = IssuedIds {
                first: parse(&reply.transaction)?,
                spare: spare.map(parse).collect::<Result<_, _>>()?,
                level: Level(reply.level),
            };
            self.pin(&reply.identity)?;
            Ok(issued)
        };
        Ok(self.attempts.retry_unary(timeout, request, call).await?)
    }

    /// Gets the outcome of an interactive transaction after [`CommitError::Unknown`], even from another
    /// process. It must name the same participants, because they identify the request (R12).
    ///
    /// Only [`InteractiveTransaction::commit`](crate::InteractiveTransaction::commit) knows which calls each
    /// participant must hold. So this call completes a commit that has reached all participants, and aborts
    /// any other.
    ///
    /// # Errors
    ///
    /// [`CommitError::Refused`], [`CommitError::Expired`] and [`CommitError::Unknown`].
    pub async fn commit(
        &self,
        transaction: TransactionId,
        participants: &Members,
        timeout: Duration,
    ) -> Result<Decision, CommitError> {
        Ok(self
            .commit_for_answer(transaction, participants, timeout)
            .await?
            .decision)
    }

    /// As [`commit`](Self::commit), and names the members that have not applied the commit in time.
    ///
    /// # Errors
    ///
    /// The errors of [`commit`](Self::commit).
    pub async fn commit_for_answer(
        &self,
        transaction: TransactionId,
        participants: &Members,
        timeout: Duration,
    ) -> Result<Answer, CommitError> {
        self.commit_after(
            EarlierCall::SameId,
            transaction,
            participants,
            (&Receipts::new(), &Operations::new()),
            timeout,
        )
        .await
    }

    pub(crate) fn commit_request(
        &self,
        transaction: TransactionId,
        participants: &Members,
        (receipts, operations): (&Receipts, &Operations),
    ) -> v1::CommitTransactionRequest {
        v1::CommitTransactionRequest {
            receipts: receipts_to_wire(receipts),
            branches: operations_to_wire(operations),
            cluster: self.options.cluster.as_str().into(),
            transaction: transaction.into(),
            participants: members_to_wire(participants),
            voting_timeout_ms: self.voting_timeout_ms(),
            answer_when: v1::AnswerWhen::from(self.options.answer_when).into(),
            ..Default::default()
        }
    }

    pub(crate) async fn commit_after(
        &self,
        earlier: EarlierCall,
        transaction: TransactionId,
        participants: &Members,
        work: (&Receipts, &Operations),
        timeout: Duration,
    ) -> Result<Answer, CommitError> {
        let request = self.commit_request(transaction, participants, work);
        check_size(&request).map_err(|error| CommitError::Refused {
            reason: ErrorReason::Malformed,
            message: with_commit_caveat(earlier, error.to_string()),
        })?;
        let call = async |connection: Arc<Connection>, until| {
            let reply = connection.commit(&request, until).await?;
            self.note_granted(reply.voting_timeout_ms);
            check_reply(self.cluster(), transaction, &reply.cluster, &reply.transaction)?;
            self.pin(&reply.identity)?;
            Answer::from_wire(transaction, reply.outcome, || participants.clone())
        };
        let span = begin_span(COMMIT, Some(transaction));
        let answered = span.scope(self.end_interactive(timeout, call)).await;
        answered.map_err(|failure| failure.into_commit_error(transaction, participants, earlier))
    }

    /// Aborts a transaction unless it is decided, and returns its decision, which is also sent to these
    /// participants.
    ///
    /// # Errors
    ///
    /// [`CallError`] if no coordinator returned the decision.
    pub async fn abort(
        &self,
        transaction: TransactionId,
        participants: &Members,
        timeout: Duration,
    ) -> Result<Decision, CallError> {
        let request = v1::AbortTransactionRequest {
            cluster: self.options.cluster.as_str().into(),
            transaction: transaction.into(),
            participants: members_to_wire(participants),
            ..Default::default()
        };
        check_size(&request).map_err(too_large)?;
        let call = async |connection: Arc<Connection>, until| {
            let reply = connection.abort(&request, until).await?;
            check_reply(self.cluster(), transaction, &reply.cluster, &reply.transaction)?;
            self.pin(&reply.identity)?;
            let Outcome(decision) = Outcome::try_from(reply.outcome).map_err(malformed)?;
            Ok(decision)
        };
        Ok(self.end_interactive(timeout, call).await?)
    }

    /// Makes a call that ends an interactive transaction, with retries.
    pub(crate) async fn end_interactive<A, F: Future<Output = Result<A, Status>>>(
        &self,
        timeout: Duration,
        attempt: impl Fn(Arc<Connection>, Instant) -> F,
    ) -> Result<A, RetryFailure> {
        let answered = self.attempts.retry(timeout, attempt).await;
        answered.inspect_err(|_| self.spare_ids.discard())
    }

    /// The outcome of a transaction. None means that it was undecided at the time of the call: it may be
    /// running, or unknown to the cluster, and may still commit. A commit is returned once the members have
    /// applied it, or after a second.
    pub async fn outcome(
        &self,
        transaction: TransactionId,
        timeout: Duration,
    ) -> Result<Option<Decision>, CallError> {
        let request = v1::GetOutcomeRequest {
            cluster: self.options.cluster.as_str().into(),
            transaction: transaction.into(),
            ..Default::default()
        };
        let call = async |mut node: NodeClient, request| {
            use v1::get_outcome_reply::Known;
            let reply: v1::GetOutcomeReply = node.get_outcome(request).await?.into_inner();
            check_reply(self.cluster(), transaction, &reply.cluster, &reply.transaction)?;
            self.pin(&reply.identity)?;
            match reply.known {
                Some(Known::Outcome(outcome)) => {
                    Ok(Some(Outcome::try_from(Some(outcome)).map_err(malformed)?.0))
                }
                Some(Known::Undecided(_)) => Ok(None),
                None => Err(Status::internal("malformed reply: neither outcome nor undecided")),
            }
        };
        self.attempts
            .retry_unary(timeout, request, call)
            .await
            .map_err(CallError::from)
    }

    /// Pins the identity in a reply of this cluster, if it is the first one.
    pub(crate) fn pin(&self, identity: &str) -> Result<(), Status> {
        if self.pinned.get().is_none() && !identity.is_empty() {
            let identity = identity.parse::<ClusterIdentity>().map_err(malformed)?;
            self.pinned.get_or_init(|| identity);
        }
        Ok(())
    }

    pub(crate) fn has_pinned(&self) -> bool {
        self.pinned.get().is_some()
    }

    /// The pinned identity for a request with a key. Empty if there is none, or a configured one replaces it.
    pub(crate) fn pinned_identity(&self) -> String {
        let pinned = self.pinned.get().filter(|_| !self.attempts.nodes.has_identity());
        pinned.map_or(String::new(), ToString::to_string)
    }

    pub(crate) fn options(&self) -> &ClientOptions {
        &self.options
    }

    /// The requested voting timeout in milliseconds; 0 selects the cluster's default.
    fn voting_timeout_ms(&self) -> u32 {
        whole_milliseconds(self.options.voting_timeout.unwrap_or_default())
    }

    pub(crate) fn spare_ids(&self) -> &SpareIds {
        &self.spare_ids
    }

    pub(crate) fn warnings(&self) -> &Arc<Warnings> {
        &self.warnings
    }

    /// Logs once if the cluster grants a shorter voting phase than requested.
    fn note_granted(&self, granted_ms: u32) {
        let asked_ms = self.voting_timeout_ms();
        if (1..asked_ms).contains(&granted_ms) {
            self.warnings
                .log_voting_limit(&self.options.cluster, asked_ms, granted_ms);
        }
    }
}

pub(crate) fn begin_span(name: &'static str, transaction: Option<TransactionId>) -> Span {
    let caller = Span::current();
    match &transaction {
        Some(transaction) => caller.child(name, SpanKind::Client, &[("transaction", transaction)]),
        None => caller.child(name, SpanKind::Client, &[]),
    }
}
