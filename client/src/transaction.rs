//! A transaction under an idempotency key, which is tried again while the cause of its abort may pass.
//!
//! There are two loops of retries. The inner one repeats a request until a coordinator answers it, and is the
//! same for every call. The outer one is here: when the answer is an abort that leaves the key open, it asks
//! for the [next attempt](unanimo_core::attempt) under the same key.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep};
use tonic::Status;
use unanimo_core::attempt::{self, NextAttempt, Standing};
use unanimo_core::table::Level;
use unanimo_core::{EarlierCall, IdempotencyKey, Operation, ParticipantId, TransactionId};
use unanimo_proto::{ErrorReason, transaction_from_wire, v1, whole_milliseconds};

use crate::attempts::MAX_TIMEOUT;
use crate::client::{SUBMIT, begin_span};
use crate::messages::{check_cluster, check_request, malformed, members_of};
use crate::new_ids::new_id;
use crate::node::{Connection, NodeClient};
use crate::{CallError, Client, KeyStatus, Outcome, SubmitError};

/// Covers an election, a restart of a service, and a voting phase of the default length.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// A transaction that has not run yet. [`Client::transaction`] makes one.
#[must_use = "a transaction does nothing until it is run"]
pub struct Transaction {
    pub(crate) client: Client,
    /// The key and the branches, or the first mistake in them.
    pub(crate) work: Result<(IdempotencyKey, Vec<(ParticipantId, Operation)>), String>,
    pub(crate) timeout: Duration,
}

impl Client {
    /// A transaction under an idempotency key: any name that the request already has, such as an order
    /// number, of up to 128 printable ASCII characters. However often it is run, from whichever process, it
    /// commits at most once within the cluster's retention window.
    ///
    /// ```no_run
    /// # async fn example(client: unanimo_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use serde_json::json;
    /// use unanimo_client::Outcome;
    ///
    /// let transfer = client
    ///     .transaction("rent-1")
    ///     .call("wallet", "debit", json!({"account": "ann", "cents": 600}))
    ///     .call("ledger", "credit", json!({"account": "bob", "cents": 600}));
    /// match transfer.run().await? {
    ///     Outcome::Committed(done) => println!("{} cents are left", done.result::<i64>("wallet")?),
    ///     Outcome::Refused(refused) => println!("{refused}"),
    ///     Outcome::Failed(failure) => println!("try again later: {failure}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn transaction(&self, key: impl AsRef<str>) -> Transaction {
        let key = IdempotencyKey::new(key.as_ref()).map_err(|error| error.to_string());
        Transaction {
            client: self.clone(),
            work: key.map(|key| (key, Vec::new())),
            timeout: DEFAULT_TIMEOUT,
        }
    }

    /// What has happened under a key. This needs no request, so it also serves a program that would no longer
    /// build the same one. It starts nothing.
    ///
    /// # Errors
    ///
    /// [`CallError`] if the key is malformed, or no coordinator has answered within `timeout`.
    pub async fn look_up(&self, key: impl AsRef<str>, timeout: Duration) -> Result<KeyStatus, CallError> {
        let key = IdempotencyKey::new(key.as_ref()).map_err(|error| CallError::Refused {
            reason: ErrorReason::Malformed,
            message: error.to_string(),
        })?;
        let request = v1::GetOutcomeRequest {
            cluster: self.cluster().as_str().into(),
            transaction: String::new(),
            idempotency_key: key.as_str().into(),
            identity: self.pinned_identity(),
        };
        let call = async |mut node: NodeClient, request| {
            use v1::get_outcome_reply::Known;
            let reply: v1::GetOutcomeReply = node.get_outcome(request).await?.into_inner();
            check_cluster(self.cluster(), &reply.cluster)?;
            self.pin(&reply.identity)?;
            match reply.known {
                Some(Known::Outcome(outcome)) => Outcome::from_wire(
                    &reply.transaction,
                    Some(outcome),
                    reply.key_state,
                    Default::default,
                )
                .map(KeyStatus::Decided),
                Some(Known::Undecided(_)) if reply.transaction.is_empty() => Ok(KeyStatus::Unused),
                Some(Known::Undecided(_)) => transaction_from_wire(&reply.transaction)
                    .map(KeyStatus::Undecided)
                    .map_err(malformed),
                None => Err(Status::internal("malformed reply: neither outcome nor undecided")),
            }
        };
        Ok(self.attempts.retry_unary(timeout, request, call).await?)
    }
}

impl Client {
    /// Refuses below the level at which keys have attempts. There a node may bind the key to a single attempt
    /// without results.
    async fn require_attempts(&self, key: &IdempotencyKey, timeout: Duration) -> Result<(), SubmitError> {
        // Nodes name their identity from the same level on.
        if self.has_pinned() {
            return Ok(());
        }
        match self.ids_from_cluster(0, timeout).await {
            Ok(issued) if issued.level >= Level::ANSWERS => Ok(()),
            Ok(_) => Err(SubmitError::Refused {
                reason: ErrorReason::BadState,
                message: format!(
                    "Client::transaction needs a cluster at level {}: upgrade all nodes, and run `unanimo upgrade finish`",
                    Level::ANSWERS.0
                ),
            }),
            Err(CallError::Refused { reason, message }) => Err(SubmitError::Refused { reason, message }),
            Err(CallError::NoAnswer { last_error, .. }) => Err(SubmitError::KeyUnknown {
                key: key.clone(),
                waited: timeout,
                last_error,
            }),
        }
    }
}

impl Transaction {
    /// Adds a participant's operation of this name, with `arguments` as JSON. A participant has one operation
    /// in a transaction.
    pub fn call(self, participant: &str, operation: &str, arguments: impl Serialize) -> Self {
        let named = Operation::named(operation, arguments).map_err(|error| {
            format!("the arguments of {participant}/{operation} cannot be written as JSON: {error}")
        });
        self.add(participant, named)
    }

    /// Adds a participant's operation as bytes, for a service whose operations have no names.
    pub fn branch(self, participant: &str, operation: Operation) -> Self {
        self.add(participant, Ok(operation))
    }

    fn add(mut self, participant: &str, operation: Result<Operation, String>) -> Self {
        self.work = self.work.and_then(|(key, mut branches)| {
            let participant = ParticipantId::new(participant).map_err(|error| error.to_string())?;
            branches.push((participant, operation?));
            Ok((key, branches))
        });
        self
    }

    /// The time for all attempts together. The default is 30 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Runs the transaction, and tries again while the cause of an abort [may pass](crate::Cause::may_pass)
    /// and time remains. A commit is returned once its effects can be read.
    ///
    /// If the key already has a commit or a refusal, nothing runs, and that is the outcome. If its latest
    /// attempt has failed, this call makes the next one.
    ///
    /// # Errors
    ///
    /// [`SubmitError::KeyUnknown`] if the outcome is unknown: run the transaction again.
    /// [`SubmitError::Refused`] if the request is malformed or names an unknown participant, or if another
    /// request has the key. [`Client::look_up`] then returns that request's outcome.
    pub async fn run(self) -> Result<Outcome, SubmitError> {
        let Self {
            client,
            work,
            timeout,
        } = self;
        let (key, branches) = work.map_err(refuse_malformed)?;
        let mut request = v1::SubmitRequest {
            idempotency_key: key.as_str().into(),
            ..client.submit_request(new_id(), branches)
        };
        check_request(&request).map_err(refuse_malformed)?;
        let mut retries = KeyRetries::new(&client, timeout);
        let attempts = async {
            client.require_attempts(&key, timeout).await?;
            loop {
                let transaction = new_id();
                request.transaction = transaction.into();
                request.identity = client.pinned_identity();
                request.attempt = Some(retries.attempt());
                let outcome = submit(&client, &request, retries.remaining()).await;
                let outcome = outcome.map_err(|failure| {
                    failure
                        .into_submit_error(transaction, EarlierCall::SameKey)
                        .under_key(&key)
                })?;
                if !retries
                    .follow(&outcome, outcome.transaction() == transaction)
                    .await
                {
                    return Ok(outcome);
                }
            }
        };
        begin_span(SUBMIT, None).scope(attempts).await
    }
}

async fn submit(
    client: &Client,
    request: &v1::SubmitRequest,
    timeout: Duration,
) -> Result<Outcome, crate::retry_failure::RetryFailure> {
    let call = async |connection: Arc<Connection>, until| {
        let reply = connection.submit(request, until).await?;
        check_cluster(client.cluster(), &reply.cluster)?;
        client.pin(&reply.identity)?;
        Outcome::from_wire(&reply.transaction, reply.outcome, reply.key_state, || {
            members_of(request)
        })
    };
    client.attempts.retry(timeout, call).await
}

pub(crate) fn refuse_malformed(message: String) -> SubmitError {
    let reason = ErrorReason::Malformed;
    SubmitError::Refused { reason, message }
}

/// The progress of one call through the attempts under its key.
pub(crate) struct KeyRetries {
    ends: Instant,
    /// The aborted attempt that the next one follows.
    pub(crate) after: Option<TransactionId>,
    /// When the current attempt began.
    began: Instant,
    pause: Duration,
    longest_pause: Duration,
}

impl KeyRetries {
    pub(crate) fn new(client: &Client, timeout: Duration) -> Self {
        let (now, options) = (Instant::now(), client.options());
        Self {
            ends: now + timeout.min(MAX_TIMEOUT),
            after: None,
            began: now,
            pause: options.first_pause.max(Duration::from_millis(1)),
            longest_pause: options.longest_pause.max(Duration::from_millis(1)),
        }
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.ends.saturating_duration_since(Instant::now())
    }

    /// The field that makes a request the next attempt.
    pub(crate) fn attempt(&self) -> v1::Attempt {
        v1::Attempt {
            after: self.after.map_or(String::new(), Into::into),
            remaining_ms: whole_milliseconds(self.remaining()),
            ..Default::default()
        }
    }

    /// Whether another attempt follows this outcome. Returns when it is time for it. `is_own` says whether
    /// this call has started the attempt.
    pub(crate) async fn follow(&mut self, outcome: &Outcome, is_own: bool) -> bool {
        let Outcome::Failed(
            failure @ crate::Failure {
                standing: Standing::Open,
                ..
            },
        ) = outcome
        else {
            return false;
        };
        let pause = match NextAttempt::after(failure.cause, is_own || self.after.is_some()) {
            NextAttempt::AtOnce => None,
            NextAttempt::AfterBackoff => Some(attempt::jittered(self.pause, new_id())),
            NextAttempt::LeaveToLaterCall => return false,
        };
        if let Some(pause) = pause {
            if !attempt::fits(self.remaining().saturating_sub(pause), self.began.elapsed()) {
                return false;
            }
            sleep(pause).await;
            self.pause = self.longest_pause.min(self.pause.saturating_mul(2));
        }
        (self.after, self.began) = (Some(failure.transaction), Instant::now());
        true
    }
}
