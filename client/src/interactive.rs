//! Interactive transactions: the application calls the services itself, and then commits their work
//! atomically.

mod calls;
mod channel;
mod keyed;
mod reply_body;
mod spare_ids;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tower::Layer as _;
use unanimo_core::{Decision, EarlierCall, Members, TransactionId};
use unanimo_proto::Context;
use unanimo_transport::{Clock as _, SystemClock};

pub use calls::Calls;
pub use channel::{SendError, TransactionChannel, TransactionLayer};
pub use reply_body::ReplyBody;
pub(crate) use spare_ids::SpareIds;

use crate::{CallError, Client, CommitError, Doom};

/// Timeout for aborting a dropped transaction. Participants that the abort does not reach release their work
/// at the transaction's deadline.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

/// A transaction in which the application calls the services itself.
///
/// Services are called through [`channel`](Self::channel). Each call carries the transaction's context, and
/// each reply names the participants that have joined, at that service and at those that it has called. So
/// [`commit`](Self::commit) knows the members. Their work is not visible to others before the commit.
///
/// Calls are numbered, and the commit tells each participant which of them it must hold. A call that a proxy
/// repeats, or delivers late, has no further effect, though it may abort the transaction.
///
/// Calls to one participant have to be sequential: it refuses an operation while another one of the same
/// transaction is running.
///
/// A call that fails or is cancelled may have joined a part of its work, so the transaction can then only be
/// aborted: see [`Doom`]. It may go on if the call failed to connect, or if the service reports that the call
/// has joined nothing.
///
/// Participants release work that is not committed by the deadline. A transaction that is dropped without
/// commit or abort is aborted in the background, on a best-effort basis: with a single abort call, and only
/// if it is dropped inside a tokio runtime.
pub struct InteractiveTransaction {
    client: Client,
    calls: Arc<Calls>,
    /// How long after the drop the transaction is aborted. None if it needs no abort.
    abort_delay: Option<Duration>,
}

impl Client {
    /// Begins an interactive transaction, which must be committed within `timeout`: after it the participants
    /// release all work that is not prepared. A coordinator creates the id, because the cluster checks ids
    /// against its own clocks (R7) and limits the rate of new transactions (R14). Nothing is recorded. The
    /// client gets ids in advance, so this usually returns at once, and does not show that the cluster is up.
    ///
    /// [`Transaction::interact`](crate::Transaction::interact) does this under an idempotency key, with
    /// retries.
    ///
    /// # Errors
    ///
    /// [`CallError`] if no coordinator returned an id within `timeout`.
    pub async fn begin(&self, timeout: Duration) -> Result<InteractiveTransaction, CallError> {
        let transaction = self.interactive_id(timeout).await?;
        Ok(InteractiveTransaction::new(self.clone(), transaction, timeout))
    }
}

impl InteractiveTransaction {
    fn new(client: Client, transaction: TransactionId, timeout: Duration) -> Self {
        let context = Context {
            cluster: client.cluster().clone(),
            transaction,
            deadline: SystemClock.now().after(timeout),
            remaining: timeout,
        };
        Self {
            calls: Calls::of_initiator(context, Arc::clone(client.warnings())),
            client,
            abort_delay: Some(Duration::ZERO),
        }
    }

    /// The transaction's id. Store it before the commit if the process must learn the outcome after a crash,
    /// with [`Client::outcome`].
    pub fn transaction(&self) -> TransactionId {
        self.calls.transaction()
    }

    /// A channel whose calls belong to this transaction. `inner` is a channel of tonic, a client of hyper, or
    /// any other tower service. Use it only to call services that have a `JoinLayer`. Any other service replies
    /// without a branch report, after which the transaction can only be aborted.
    ///
    /// ```no_run
    /// # async fn example(client: unanimo_client::Client, channel: tonic::transport::Channel) {
    /// let transaction = client.begin(std::time::Duration::from_secs(10)).await.unwrap();
    /// let channel = transaction.channel(channel);
    /// // let seats = SeatsClient::new(channel);
    /// # }
    /// ```
    pub fn channel<S>(&self, inner: S) -> TransactionChannel<S> {
        self.layer().layer(inner)
    }

    /// As [`channel`](Self::channel), as a tower layer.
    pub fn layer(&self) -> TransactionLayer {
        TransactionLayer::new(&self.calls, None)
    }

    /// Sends a request of reqwest within the transaction, as [`channel`](Self::channel) does for tower.
    ///
    /// A reply with an error status is a reply, as in reqwest. If the client follows a redirect, the
    /// transaction can only be aborted, because the report in the first reply is lost.
    ///
    /// # Errors
    ///
    /// [`SendError`] if there is no reply.
    #[cfg(feature = "reqwest")]
    pub async fn send(
        &self,
        request: reqwest::RequestBuilder,
    ) -> Result<reqwest::Response, SendError<reqwest::Error>> {
        self.layer().send(request).await
    }

    /// The participants that have joined, according to the replies so far.
    pub fn participants(&self) -> Members {
        self.calls.with_reports(|reports| reports.members())
    }

    /// Why the transaction can only be aborted. None if it may still commit.
    pub fn doom(&self) -> Option<Doom> {
        self.calls.with_reports(|reports| reports.doom().cloned())
    }

    /// Commits the work of all participants atomically. Retries until a coordinator returns the outcome,
    /// which is final, or `timeout` has passed.
    ///
    /// If this future is dropped, the outcome is unknown. If the transaction is still undecided `timeout`
    /// later, it is aborted in the background, unless its deadline comes first.
    ///
    /// # Errors
    ///
    /// [`CommitError`]. All but [`CommitError::Unknown`] and [`CommitError::Expired`] are definite: nothing
    /// was or will be committed, and the transaction is aborted in the background. This does not hold if
    /// [`Client::commit`] was called with the same id before.
    pub async fn commit(self, timeout: Duration) -> Result<Decision, CommitError> {
        Ok(self.commit_for_answer(timeout).await?.decision)
    }

    /// As [`commit`](Self::commit), and names the participants that have not applied the commit in time.
    ///
    /// # Errors
    ///
    /// The errors of [`commit`](Self::commit).
    pub async fn commit_for_answer(mut self, timeout: Duration) -> Result<crate::Answer, CommitError> {
        let transaction = self.transaction();
        let (reports, calls) = self.calls.end();
        let (participants, receipts) = (reports.members(), reports.receipts());
        if calls > 0 {
            return Err(CommitError::CallsUnderWay { transaction, calls });
        }
        if let Some(doom) = reports.doom().cloned() {
            return Err(CommitError::Doomed { transaction, doom });
        }
        if participants.is_empty() {
            return Err(CommitError::NoBranches { transaction });
        }
        // An immediate abort would race with a commit that a coordinator has received. After the deadline no
        // abort is needed.
        let remaining = self.calls.remaining().unwrap_or_default();
        self.abort_delay = (timeout < remaining).then_some(timeout);
        let committed = self
            .client
            .commit_after(
                EarlierCall::Join,
                transaction,
                &participants,
                (&receipts, &reports.operations()),
                timeout,
            )
            .await;
        self.abort_delay = matches!(committed, Err(CommitError::Refused { .. })).then_some(Duration::ZERO);
        committed
    }

    /// Aborts the transaction. The participants release their work. A participant that appears in no reply is
    /// unknown to the client, and releases its work at the deadline. Returns the decision, which is Commit
    /// only if another process has committed the same id.
    ///
    /// # Errors
    ///
    /// [`CallError`] if no coordinator returned the decision. Then the participants release their work at the
    /// transaction's deadline.
    pub async fn abort(mut self, timeout: Duration) -> Result<Decision, CallError> {
        let participants = self.calls.end().0.members();
        let aborted = self
            .client
            .abort(self.transaction(), &participants, timeout)
            .await;
        self.abort_delay = None;
        aborted
    }
}

impl Drop for InteractiveTransaction {
    fn drop(&mut self) {
        let participants = self.calls.end().0.members();
        let Some(delay) = self.abort_delay.filter(|_| !participants.is_empty()) else {
            return;
        };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        let (client, transaction) = (self.client.clone(), self.transaction());
        runtime.spawn(async move {
            // Even a zero sleep waits for the timer's next tick, while the participants keep their locks.
            if !delay.is_zero() {
                sleep(delay).await;
            }
            if let Err(error) = client.abort(transaction, &participants, ABORT_TIMEOUT).await {
                client.warnings().log_failed_abort(transaction, &error);
            }
        });
    }
}
