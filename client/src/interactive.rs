//! Interactive transactions: the application calls the services itself, and then commits their work
//! atomically.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{self, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use http::{HeaderMap, HeaderValue};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};
use tower::{Layer, Service};
use unanimo_core::mutants::{self, Mutant};
use unanimo_core::table::Level;
use unanimo_core::{
    CallNumber, ClusterId, Decision, EarlierCall, Generation, Members, ParticipantId, Receipt, Receipts,
    Timestamp, TransactionId, error_chain,
};
use unanimo_proto::{
    BRANCH_KEY, BadContext, BranchReport, BranchState, CALL_KEY, CONTEXT_KEY, Context, JOIN_LIMIT_KEY,
    refuse_call,
};
use unanimo_trace::{Span, TraceContext};
use unanimo_transport::{Clock as _, SystemClock, never_sent};

use crate::attempts::MAX_TIMEOUT;
use crate::warnings::Warnings;
use crate::{CallError, Client, CommitError, Doom};

/// Timeout for aborting a dropped transaction. Participants that the abort does not reach release their work
/// at the transaction's deadline.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

/// A transaction in which the application calls the services itself.
///
/// Services are called through [`channel`](Self::channel). Each call carries the transaction's context, and
/// each reply names the participant that has joined, so [`commit`](Self::commit) knows the members. Their
/// work is not visible to others before the commit.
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
    shared: Arc<SharedTransaction>,
    /// How long after the drop the transaction is aborted. None if it needs no abort.
    abort_delay: Option<Duration>,
}

struct SharedTransaction {
    cluster: ClusterId,
    transaction: TransactionId,
    /// The deadline by the local clock, for logs.
    deadline: Timestamp,
    ends: Instant,
    level: Level,
    progress: Mutex<Progress>,
    warnings: Arc<Warnings>,
}

/// The state of the transaction, from the replies so far.
#[derive(Default)]
struct Progress {
    branches: BTreeMap<ParticipantId, Generation>,
    receipts: Receipts,
    /// The limit that ends first. None if all participants keep their work until the transaction's deadline.
    earliest_limit: Option<JoinLimit>,
    calls_begun: u32,
    calls_in_flight: usize,
    doom: Option<Doom>,
    /// Commit or abort has begun; further calls are refused.
    ended: bool,
}

/// A participant's time limit for holding its unprepared work, when that limit ends before the transaction's
/// deadline.
struct JoinLimit {
    participant: ParticipantId,
    time: Duration,
    ends: Instant,
}

impl Client {
    /// Begins an interactive transaction, which must be committed within `timeout`: after it the participants
    /// release all work that is not prepared. A coordinator creates the id, because the cluster checks ids
    /// against its own clocks (R7) and limits the rate of new transactions (R14). Nothing is recorded.
    ///
    /// # Errors
    ///
    /// [`CallError`] if no coordinator returned an id within `timeout`.
    pub async fn begin(&self, timeout: Duration) -> Result<InteractiveTransaction, CallError> {
        let (transaction, level) = self.id_from_cluster(timeout).await?;
        Ok(InteractiveTransaction::new(
            self.clone(),
            transaction,
            level,
            timeout,
        ))
    }
}

impl InteractiveTransaction {
    fn new(client: Client, transaction: TransactionId, level: Level, timeout: Duration) -> Self {
        let shared = SharedTransaction {
            cluster: client.cluster().clone(),
            transaction,
            deadline: SystemClock.now().after(timeout),
            level,
            ends: Instant::now() + timeout.min(MAX_TIMEOUT),
            progress: Mutex::default(),
            warnings: Arc::clone(client.warnings()),
        };
        Self {
            client,
            shared: Arc::new(shared),
            abort_delay: Some(Duration::ZERO),
        }
    }

    /// The transaction's id. Store it before the commit if the process must learn the outcome after a crash,
    /// with [`Client::outcome`].
    pub fn transaction(&self) -> TransactionId {
        self.shared.transaction
    }

    /// A channel whose calls belong to this transaction. Use it only to call services that are participants.
    /// Any other service replies without a branch report, after which the transaction can only be aborted.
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
        TransactionLayer {
            shared: Arc::clone(&self.shared),
        }
    }

    /// The participants that have joined, according to the replies so far.
    pub fn participants(&self) -> Members {
        self.shared.lock().branches.keys().cloned().collect()
    }

    /// Why the transaction can only be aborted. None if it may still commit.
    pub fn doom(&self) -> Option<Doom> {
        self.shared.lock().doom.clone()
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
        let (participants, receipts) = {
            let mut progress = self.shared.lock();
            progress.ended = true;
            progress.check_join_limit();
            progress.doom(self.shared.remaining().is_none().then_some(Doom::DeadlinePassed));
            if progress.calls_in_flight > 0 {
                let calls = progress.calls_in_flight;
                return Err(CommitError::CallsUnderWay { transaction, calls });
            }
            if let Some(doom) = progress.doom.clone() {
                return Err(CommitError::Doomed { transaction, doom });
            }
            if progress.branches.is_empty() {
                return Err(CommitError::NoBranches { transaction });
            }
            (
                progress.branches.keys().cloned().collect(),
                std::mem::take(&mut progress.receipts),
            )
        };
        // An immediate abort would race with a commit that a coordinator has received. After the deadline no
        // abort is needed.
        let remaining = self.shared.remaining().unwrap_or_default();
        self.abort_delay = (timeout < remaining).then_some(timeout);
        let committed = self
            .client
            .commit_after(EarlierCall::Join, transaction, &participants, &receipts, timeout)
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
        self.shared.lock().ended = true;
        let participants = self.participants();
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
        let mut progress = self.shared.lock();
        progress.ended = true;
        let participants: Members = progress.branches.keys().cloned().collect();
        drop(progress);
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

impl SharedTransaction {
    /// The time until the deadline. None once it has passed: the context carries whole milliseconds, and 0
    /// means the same.
    fn remaining(&self) -> Option<Duration> {
        let remaining = self.ends.saturating_duration_since(Instant::now());
        (remaining >= Duration::from_millis(1)).then_some(remaining)
    }

    fn context(&self) -> Result<HeaderValue, Status> {
        let Some(remaining) = self.remaining() else {
            self.lock().doom(Some(Doom::DeadlinePassed));
            let transaction = self.transaction;
            return Err(BadContext::Expired { transaction }.into());
        };
        let context = Context {
            cluster: self.cluster.clone(),
            transaction: self.transaction,
            deadline: self.deadline,
            remaining,
        };
        match HeaderValue::from_str(&context.to_wire()) {
            Ok(value) => Ok(value),
            Err(error) => unreachable!("names, numbers and hexadecimal digits are ASCII: {error}"),
        }
    }

    /// Updates the state from the reply to a call.
    fn note_reply<R>(&self, call: &CallNumber, called: Instant, reply: &http::Response<R>) {
        let reports = self.reports_of(call, reply.headers());
        let mut progress = self.lock();
        let reports = match reports {
            Ok(reports) => reports,
            Err(problem) => return progress.doom(Some(Doom::Unreported { problem })),
        };
        for report in reports {
            if let Some(time) = join_limit_of(reply.headers()) {
                self.warnings
                    .log_join_limit(self.transaction, &report.participant, time);
                progress.note_join_limit(&report.participant, called, time);
            }
            let doom = progress.note_report(report, error_status(reply));
            progress.doom(doom);
        }
    }

    fn reports_of(&self, call: &CallNumber, headers: &HeaderMap) -> Result<Vec<BranchReport>, String> {
        let reports: Result<Vec<_>, _> = BranchReport::all_in(headers).collect();
        let reports = reports.map_err(|error| error.to_string())?;
        if reports.is_empty() {
            return Err(format!("{BRANCH_KEY} is missing"));
        }
        for report in &reports {
            if report.cluster != self.cluster || report.transaction != self.transaction {
                return Err(format!(
                    "the report names transaction {} of cluster {}",
                    report.transaction, report.cluster
                ));
            }
            if let Some(work) = report.work.as_ref().filter(|work| !work.call.is_within(call)) {
                return Err(format!("the report names call {} instead of {call}", work.call));
            }
        }
        Ok(reports)
    }

    fn lock(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Progress {
    fn note_join_limit(&mut self, participant: &ParticipantId, called: Instant, time: Duration) {
        let ends = called + time;
        if self
            .earliest_limit
            .as_ref()
            .is_some_and(|limit| limit.ends <= ends)
        {
            return;
        }
        self.earliest_limit = Some(JoinLimit {
            participant: participant.clone(),
            time,
            ends,
        });
    }

    /// Marks the transaction as abort-only if a participant's limit has passed, because that participant has
    /// released its work.
    fn check_join_limit(&mut self) {
        let expired = self
            .earliest_limit
            .as_ref()
            .filter(|limit| limit.ends <= Instant::now());
        let doom = expired.map(|limit| Doom::WorkReleased {
            participant: limit.participant.clone(),
            held: limit.time,
        });
        self.doom(doom);
    }

    /// Notes the report of a reply, whose status is `error` unless the call succeeded.
    fn note_report(&mut self, report: BranchReport, error: Option<String>) -> Option<Doom> {
        let BranchReport {
            participant,
            generation,
            state,
            work,
            ..
        } = report;
        let known = self.branches.get(&participant);
        // A different generation means that the participant has restarted and lost its joined work, which is
        // kept only in memory.
        let restarted = known.is_some_and(|known| *known != generation);
        match state {
            BranchState::Untouched => {}
            BranchState::Joined | BranchState::Refused => {
                self.branches.insert(participant.clone(), generation);
            }
        }
        if let Some(work) = work.filter(|work| work.operations > 0) {
            let receipt = self.receipts.entry(participant.clone());
            let receipt = receipt.or_insert_with(|| Receipt::new(generation));
            receipt.calls.insert(work.call, work.operations);
        }
        if restarted {
            return Some(Doom::Restarted { participant });
        }
        match state {
            BranchState::Untouched => None,
            BranchState::Joined => error.map(|status| Doom::Failed { participant, status }),
            BranchState::Refused => Some(Doom::Refused { participant }),
        }
    }

    /// Keeps the first reason: later ones often follow from it.
    fn doom(&mut self, doom: Option<Doom>) {
        self.doom = self.doom.take().or(doom);
    }
}

/// Adds the current trace context to the headers, unless the application has set one.
fn continue_trace(headers: &mut HeaderMap) {
    if let Some(trace) = Span::current().context()
        && TraceContext::from_headers(headers).is_none()
    {
        trace.write_to(headers);
    }
}

/// The status of a reply, if it is an error of HTTP or gRPC. The error of a streaming method may come too
/// late, in the trailers.
fn error_status<R>(reply: &http::Response<R>) -> Option<String> {
    let http = reply.status();
    if http.is_client_error() || http.is_server_error() {
        return Some(format!("HTTP status {http}"));
    }
    let code = Code::from_bytes(reply.headers().get("grpc-status")?.as_bytes());
    (code != Code::Ok).then(|| format!("gRPC status {code:?}"))
}

/// How long the participant keeps joined work, if that is shorter than the transaction's remaining time.
fn join_limit_of(headers: &HeaderMap) -> Option<Duration> {
    let milliseconds: u32 = headers.get(JOIN_LIMIT_KEY)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_millis(milliseconds.into()))
}

/// Tower layer that adds a transaction's context to calls and reads the branch reports of the replies.
#[derive(Clone)]
pub struct TransactionLayer {
    shared: Arc<SharedTransaction>,
}

impl<S> Layer<S> for TransactionLayer {
    type Service = TransactionChannel<S>;

    fn layer(&self, inner: S) -> TransactionChannel<S> {
        TransactionChannel {
            inner,
            shared: Arc::clone(&self.shared),
        }
    }
}

/// A channel whose calls belong to a transaction.
#[derive(Clone)]
pub struct TransactionChannel<S> {
    inner: S,
    shared: Arc<SharedTransaction>,
}

impl<S, B, R> Service<http::Request<B>> for TransactionChannel<S>
where
    S: Service<http::Request<B>, Response = http::Response<R>>,
    S::Future: Send + 'static,
    S::Error: std::error::Error + Send + 'static,
    R: Default + Send + 'static,
{
    type Response = http::Response<R>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut task::Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        let guard = match CallGuard::begin(&self.shared, request.headers_mut()) {
            Ok(guard) => guard,
            Err(refused) => return ready(Ok(refuse_call(request.headers(), refused))).boxed(),
        };
        let answered = self.inner.call(request);
        async move {
            let answered = answered.await;
            guard.end(&answered);
            answered
        }
        .boxed()
    }
}

/// Drop guard of a call in flight. If it is dropped without a reply, the outcome of the call is unknown.
struct CallGuard {
    shared: Arc<SharedTransaction>,
    number: CallNumber,
    called: Instant,
    answered: bool,
}

impl CallGuard {
    /// Registers a call as in flight, and adds the transaction's headers. After an error the call must not be
    /// sent.
    fn begin(shared: &Arc<SharedTransaction>, headers: &mut HeaderMap) -> Result<Self, Status> {
        let context = shared.context()?;
        let mut progress = shared.lock();
        if progress.ended {
            return Err(Status::failed_precondition(
                "the commit or abort of the transaction has begun; the call was not sent",
            ));
        }
        progress.calls_in_flight += 1;
        progress.calls_begun += 1;
        headers.insert(CONTEXT_KEY, context);
        // Below this level a leader may drop the receipts, and a participant that holds numbered calls would
        // vote No.
        if shared.level >= Level::RECEIPTS && !mutants::is_on(Mutant::F4) {
            headers.insert(CALL_KEY, progress.calls_begun.into());
        }
        continue_trace(headers);
        Ok(Self {
            shared: Arc::clone(shared),
            number: CallNumber::new(progress.calls_begun),
            called: Instant::now(),
            answered: false,
        })
    }

    fn end<R, E: std::error::Error + 'static>(mut self, answer: &Result<http::Response<R>, E>) {
        self.answered = true;
        match answer {
            Ok(response) => self.shared.note_reply(&self.number, self.called, response),
            Err(error) if never_sent(error) => {}
            Err(error) => {
                let last_error = error_chain(error);
                self.shared.lock().doom(Some(Doom::Unanswered { last_error }));
            }
        }
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        let mut progress = self.shared.lock();
        progress.calls_in_flight -= 1;
        if !self.answered {
            let last_error = "the caller dropped the call".to_owned();
            progress.doom(Some(Doom::Unanswered { last_error }));
        }
    }
}
