//! An interactive transaction under an idempotency key.
//!
//! The key is bound only by the commit, or by the abort that carries a refusal, so an attempt that fails in
//! its calls leaves no trace under the key. Several calls may therefore run their functions at the same time.
//! The first to bind the key wins, and the others get its outcome. For the same reason a failure says nothing
//! about the key, which is looked up before each attempt and after the last one.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tower::BoxError;
use unanimo_core::attempt::{self, Standing};
use unanimo_core::{Cause, EarlierCall, IdempotencyKey, Members, Reason, TransactionId, Vote, error_chain};
use unanimo_proto::{CallReports, initiator_vote_to_wire, members_to_wire, v1};
use unanimo_transport::check_size;

use super::{ABORT_TIMEOUT, InteractiveTransaction};
use crate::client::{COMMIT, begin_span};
use crate::messages::check_cluster;
use crate::node::Connection;
use crate::retry_failure::RetryFailure;
use crate::transaction::{KeyRetries, refuse_malformed};
use crate::{CallError, Client, Failure, KeyStatus, Outcome, SubmitError, Transaction};

impl Transaction {
    /// Runs an interactive transaction under the key: `function` calls the services, and then votes.
    ///
    /// | The function returns | Outcome |
    /// |---|---|
    /// | `Vote::Yes`, `Vote::yes(value)` | [`Committed`](Outcome::Committed), unless a member votes No |
    /// | `Vote::refuse(value)`, `Vote::no(text)` | [`Refused`](Outcome::Refused) |
    /// | `Vote::busy(text)` | another attempt |
    /// | an error, after a member has refused an operation | [`Refused`](Outcome::Refused), with that refusal |
    /// | any other error | [`Failed`](Outcome::Failed) |
    ///
    /// A refusal or an error may be the mere consequence of a call that was lost, repeated, or answered with
    /// a status such as 503 or 500. After such a call its cause counts instead: the function runs again, in a
    /// new transaction, if the cause [may pass](Cause::may_pass), and otherwise the outcome is `Failed`.
    ///
    /// If the key already has a commit or a refusal, the function does not run, and that is the outcome. The
    /// function is cloned for each attempt, and cancelled when a quarter of the time is left for the commit.
    ///
    /// ```no_run
    /// # async fn example(client: unanimo_client::Client, channel: tonic::transport::Channel) -> Result<(), Box<dyn std::error::Error>> {
    /// use unanimo_client::{Outcome, Vote};
    ///
    /// let booking = client.transaction("booking-7").interact(async |transaction| {
    ///     let seats = transaction.channel(channel.clone());
    ///     // let seat = SeatsClient::new(seats).take(()).await?.into_inner().number;
    /// #   let (seat, _) = (12, seats);
    ///     Ok(Vote::yes(seat))
    /// });
    /// if let Outcome::Committed(done) = booking.await? {
    ///     println!("seat {}", done.value::<u32>()?);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`SubmitError::KeyUnknown`] if the outcome is unknown: call this again. [`SubmitError::Refused`] if the
    /// key is malformed, or the cluster refuses the commit.
    // With `AsyncFn` or `AsyncFnMut` the compiler cannot prove the future `Send` if the function borrows.
    pub async fn interact(
        self,
        function: impl AsyncFnOnce(&InteractiveTransaction) -> Result<Vote, BoxError> + Clone,
    ) -> Result<Outcome, SubmitError> {
        let mut call = KeyedCall::new(self)?;
        // The failure of the latest attempt is the outcome only if no other attempt is known that may commit.
        let (mut failure, mut is_contested, mut goes_on) = (None, false, true);
        loop {
            let status = match call
                .client
                .look_up(call.key.as_str(), call.retries.remaining())
                .await
            {
                Ok(status) => status,
                Err(error) => {
                    return failure
                        .filter(|_| !is_contested)
                        .ok_or_else(|| call.without_answer(error));
                }
            };
            is_contested = matches!(status, KeyStatus::Undecided(_));
            call.retries.after = match status {
                KeyStatus::Decided(outcome) if is_open(&outcome) => Some(outcome.transaction()),
                KeyStatus::Decided(outcome) => return Ok(outcome),
                KeyStatus::Undecided(other) if !goes_on => {
                    return Err(call.unknown(format!("attempt {other} of another call is undecided")));
                }
                KeyStatus::Undecided(_) | KeyStatus::Unused => None,
            };
            if let Some(failure) = failure.take_if(|_| !goes_on) {
                return Ok(failure);
            }
            let transaction = match call.begin().await {
                Ok(transaction) => transaction,
                Err(error) => {
                    return failure
                        .filter(|_| !is_contested)
                        .ok_or_else(|| call.without_answer(error));
                }
            };
            let (own, limit) = (transaction.transaction(), transaction.calls.remaining());
            let answer = timeout(limit.unwrap_or_default(), function.clone()(&transaction)).await;
            let too_slow = || Reason::new(Cause::Deadline, "the function did not return within the timeout");
            let outcome = call
                .end(transaction, answer.unwrap_or_else(|_| Ok(too_slow().into())))
                .await?;
            if !is_open(&outcome) {
                return Ok(outcome);
            }
            goes_on = call.retries.follow(&outcome, outcome.transaction() == own).await;
            failure = Some(outcome);
        }
    }
}

fn is_open(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Failed(failure) if failure.standing == Standing::Open)
}

/// One call of [`Transaction::interact`].
struct KeyedCall {
    client: Client,
    key: IdempotencyKey,
    timeout: Duration,
    retries: KeyRetries,
    /// The attempts that have failed in their calls.
    aborted: Vec<TransactionId>,
    /// The members of all attempts.
    members: Members,
}

impl KeyedCall {
    fn new(transaction: Transaction) -> Result<Self, SubmitError> {
        let (key, branches) = transaction.work.map_err(refuse_malformed)?;
        if !branches.is_empty() {
            let message = "a transaction is either interactive or has operations: use `run`, or remove them";
            return Err(refuse_malformed(message.to_owned()));
        }
        Ok(Self {
            retries: KeyRetries::new(&transaction.client, transaction.timeout),
            client: transaction.client,
            key,
            timeout: transaction.timeout,
            aborted: Vec::new(),
            members: Members::new(),
        })
    }

    async fn begin(&self) -> Result<InteractiveTransaction, CallError> {
        let id = self.client.interactive_id(self.retries.remaining()).await?;
        let timeout = attempt::voting_timeout(Duration::MAX, self.retries.remaining());
        Ok(InteractiveTransaction::new(self.client.clone(), id, timeout))
    }

    /// Commits or aborts an attempt whose function has returned.
    async fn end(
        &mut self,
        mut transaction: InteractiveTransaction,
        answer: Result<Vote, BoxError>,
    ) -> Result<Outcome, SubmitError> {
        let (own, (reports, calls_in_flight)) = (transaction.transaction(), transaction.calls.end());
        let mut vote = conclude(answer, &reports, calls_in_flight);
        let has_released = self.release_earlier(&reports.members()).await;
        if has_released && matches!(&vote, Vote::No { reason } if reason.cause() == Cause::Refused) {
            vote = Vote::busy("the work of an earlier attempt may have caused a refusal");
        }
        let answered = match &vote {
            Vote::No { reason } if reason.cause() != Cause::Refused => {
                self.abort(transaction).await;
                return Ok(Outcome::Failed(Failure {
                    transaction: own,
                    cause: reason.cause(),
                    message: reason.to_string(),
                    standing: Standing::Open,
                }));
            }
            Vote::No { .. } => self.refuse(own, &reports, &vote).await,
            Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly => {
                let request = self.commit_request(own, &reports, &vote)?;
                // An abort would race with a commit that a coordinator has received.
                transaction.abort_delay = None;
                self.commit(own, &reports, &request).await
            }
        };
        let answered = answered.map_err(|failure| {
            let error = failure.into_submit_error(own, EarlierCall::SameKey);
            error.under_key(&self.key)
        });
        match &answered {
            Ok(outcome) if outcome.transaction() == own => transaction.abort_delay = None,
            Ok(_) | Err(SubmitError::Refused { .. }) => self.abort(transaction).await,
            Err(_) => {}
        }
        answered
    }

    /// An attempt whose reply was lost does not know whom it has joined, and those participants would keep
    /// their locks until its deadline. So the abort is repeated when a later attempt finds further members.
    /// Returns whether it was.
    async fn release_earlier(&mut self, members: &Members) -> bool {
        if members.iter().all(|member| self.members.contains(member)) {
            return false;
        }
        self.members = self.members.iter().chain(members.iter()).cloned().collect();
        for &transaction in &self.aborted {
            if let Err(error) = self
                .client
                .abort(transaction, &self.members, self.abort_timeout())
                .await
            {
                self.client.warnings().log_failed_abort(transaction, &error);
            }
        }
        !self.aborted.is_empty()
    }

    /// Aborts an attempt that cannot commit. Without an answer that goes on in the background.
    async fn abort(&mut self, mut transaction: InteractiveTransaction) {
        let own = transaction.transaction();
        transaction.abort_delay = Some(Duration::ZERO);
        if transaction.doom().is_some() {
            self.aborted.push(own);
        }
        if self.members.is_empty()
            || self
                .client
                .abort(own, &self.members, self.abort_timeout())
                .await
                .is_ok()
        {
            transaction.abort_delay = None;
        }
    }

    /// Leaves time to look the key up.
    fn abort_timeout(&self) -> Duration {
        ABORT_TIMEOUT.min(self.retries.remaining() / 2)
    }

    fn attempt(&self, vote: &Vote) -> Option<v1::Attempt> {
        let (result, refusal) = initiator_vote_to_wire(vote);
        Some(v1::Attempt {
            result,
            refusal,
            ..self.retries.attempt()
        })
    }

    fn commit_request(
        &self,
        own: TransactionId,
        reports: &CallReports,
        vote: &Vote,
    ) -> Result<v1::CommitTransactionRequest, SubmitError> {
        let request = v1::CommitTransactionRequest {
            idempotency_key: self.key.as_str().into(),
            attempt: self.attempt(vote),
            identity: self.client.pinned_identity(),
            ..self.client.commit_request(
                own,
                &reports.members(),
                (&reports.receipts(), &reports.operations()),
            )
        };
        check_size(&request).map_err(|error| refuse_malformed(error.to_string()))?;
        Ok(request)
    }

    async fn commit(
        &self,
        own: TransactionId,
        reports: &CallReports,
        request: &v1::CommitTransactionRequest,
    ) -> Result<Outcome, RetryFailure> {
        let client = &self.client;
        let call = async |connection: Arc<Connection>, until| {
            let reply = connection.commit(request, until).await?;
            check_cluster(client.cluster(), &reply.cluster)?;
            client.pin(&reply.identity)?;
            Outcome::from_wire(&reply.transaction, reply.outcome, reply.key_state, || {
                reports.members()
            })
        };
        let committed = client.end_interactive(self.retries.remaining(), call);
        begin_span(COMMIT, Some(own)).scope(committed).await
    }

    /// Aborts the attempt, and makes its refusal the key's answer.
    async fn refuse(
        &self,
        own: TransactionId,
        reports: &CallReports,
        vote: &Vote,
    ) -> Result<Outcome, RetryFailure> {
        let client = &self.client;
        let request = v1::AbortTransactionRequest {
            cluster: client.cluster().as_str().into(),
            transaction: own.into(),
            participants: members_to_wire(&reports.members()),
            idempotency_key: self.key.as_str().into(),
            attempt: self.attempt(vote),
            identity: client.pinned_identity(),
        };
        let call = async |connection: Arc<Connection>, until| {
            let reply = connection.abort(&request, until).await?;
            check_cluster(client.cluster(), &reply.cluster)?;
            client.pin(&reply.identity)?;
            Outcome::from_wire(&reply.transaction, reply.outcome, reply.key_state, Members::new)
        };
        client.end_interactive(self.retries.remaining(), call).await
    }

    fn without_answer(&self, error: CallError) -> SubmitError {
        match error {
            CallError::Refused { reason, message } => SubmitError::Refused { reason, message },
            CallError::NoAnswer { last_error, .. } => self.unknown(last_error),
        }
    }

    fn unknown(&self, last_error: String) -> SubmitError {
        SubmitError::KeyUnknown {
            key: self.key.clone(),
            waited: self.timeout.saturating_sub(self.retries.remaining()),
            last_error,
        }
    }
}

/// The vote of an attempt, from the answer of its function and the replies to its calls.
fn conclude(answer: Result<Vote, BoxError>, reports: &CallReports, calls_in_flight: usize) -> Vote {
    let (own_refusal, defect) = match answer {
        Ok(Vote::No { reason }) if reason.cause() != Cause::Refused => return reason.into(),
        Ok(Vote::No { reason }) => (Some(reason), None),
        Ok(_) if reports.doom().is_some() || calls_in_flight > 0 => (None, None),
        Ok(_) if reports.members().is_empty() => (None, Some("no participant has joined".to_owned())),
        Ok(Vote::ReadOnly) => (
            None,
            Some("only a participant votes ReadOnly; return Vote::Yes to commit".to_owned()),
        ),
        Ok(vote) => return vote,
        Err(error) => (
            None,
            Some(format!("the function failed: {}", error_chain(&*error))),
        ),
    };
    let in_flight = || format!("the function returned with {calls_in_flight} calls in flight; await them");
    let reason = match reports.blame(own_refusal) {
        // A refusal may follow from the missing reply.
        Some((_, reason)) if reason.cause() == Cause::Refused && calls_in_flight > 0 => {
            Reason::failed(in_flight())
        }
        Some((Some(participant), reason)) => reason.with_text(format!("{participant}: {reason}")),
        Some((None, reason)) => reason,
        None => Reason::failed(defect.unwrap_or_else(in_flight)),
    };
    reason.into()
}
