//! Handles a request: claims its key, calls the handler, and commits the handler's changes together with its
//! response.
//!
//! Duplicates of a request may arrive at the same time, at this process or at another one, and only one of
//! them may run the handler. Within the process they wait for each other in memory (`request_locks`), which
//! costs no connection. The first one then *claims* the key in the database (`store`). The claim either finds
//! a stored response, which is replayed, or finds the key locked by another process, and is retried with
//! backoff, or locks the key in a new SQL transaction, which the handler gets.
//!
//! The handler's status decides whether its changes are committed, and whether its response is stored. A
//! failed commit may have succeeded nevertheless, so the layer then looks for the key's response before it
//! asks the client to retry.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant as SystemInstant};

use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt as _;
use http::header::RETRY_AFTER;
use http::{Request, Response, StatusCode, response};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tower::Service;
use unanimo_messages::{BoxError, Database};
use unanimo_sql::loan::{Loan, LoanError, is_refused_data};
use unanimo_sql::unfit_value::exceeds_packet_limit;
use unanimo_values::Backoff;
use unanimo_values::error_chain;

use crate::cipher::CipherError;
use crate::identity::{Caller, CallerKey, Identity};
use crate::options::IdempotencyOptions;
use crate::refusal::Refusal;
use crate::request_locks::RequestLocks;
use crate::request_log::RequestLog;
use crate::response::StoredResponse;
use crate::store::{Claim, ClaimError, Store, roll_back_failure, take_back};
use crate::transaction::offer;

/// Initial and maximum backoff between attempts to claim a key that another process has locked.
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(100);

/// Minimum timeout for acquiring a database connection. Other requests usually release their connections
/// within milliseconds.
const CONNECTION_WAIT: Duration = Duration::from_secs(1);

/// Timeout of the wait for a rollback, if the response is not stored. The rollback may be queued behind a
/// statement that the handler has abandoned. After the timeout the rollback continues and keeps its pool
/// slot, because not every server notices a closed connection during a statement.
const ROLLBACK_WAIT: Duration = Duration::from_secs(1);

const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(60);

/// Caps the configured wait, so that adding it to an `Instant` cannot overflow.
const MAX_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// Shared by all requests of a layer.
pub(crate) struct RequestHandler<D: Database> {
    pub(crate) store: Store<D>,
    pub(crate) options: IdempotencyOptions,
    caller: Caller,
    /// Limits the requests in progress.
    in_flight: Semaphore,
    locks: RequestLocks,
    log: RequestLog,
    last_clean_up: Mutex<SystemInstant>,
}

/// The cause of a failed request.
pub(crate) enum Failure<E> {
    Refused(Refusal),
    /// The error of the inner service.
    Service(E),
}

impl<E> From<Refusal> for Failure<E> {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// How a handler's transaction ends.
enum End {
    /// Commit the changes and the response.
    Commit,
    /// Roll back the changes, but store the response.
    Refuse,
    /// Roll back the changes, and store nothing. A duplicate request calls the handler again.
    Forget,
}

impl End {
    /// Chooses how the transaction ends. As in well-known APIs, a 4xx response is stored if the handler has
    /// used the transaction, unless the response has a `Retry-After` header or one of the statuses below. If
    /// the response is not stored, for example when malformed content is refused before any SQL runs, the
    /// client can correct the request under the same key.
    fn of(response: &response::Parts, has_used_transaction: bool) -> Self {
        let is_final = has_used_transaction && !response.headers.contains_key(RETRY_AFTER);
        match response.status {
            // These statuses depend on the caller or the time, so a retry of the same request may succeed.
            StatusCode::UNAUTHORIZED
            | StatusCode::FORBIDDEN
            | StatusCode::REQUEST_TIMEOUT
            | StatusCode::TOO_EARLY
            | StatusCode::TOO_MANY_REQUESTS => Self::Forget,
            // The client repeats the request at another path, with the same key.
            StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT if !has_used_transaction => {
                Self::Forget
            }
            status if status.is_client_error() && is_final => Self::Refuse,
            status if status.as_u16() >= 400 => Self::Forget,
            _ => Self::Commit,
        }
    }
}

impl<D: Database> RequestHandler<D> {
    pub(crate) fn new(database: D, caller: Caller, options: IdempotencyOptions) -> Self {
        Self {
            store: Store::new(database, &options),
            in_flight: Semaphore::new(options.in_flight.min(Semaphore::MAX_PERMITS)),
            options,
            caller,
            locks: RequestLocks::default(),
            log: RequestLog::default(),
            last_clean_up: Mutex::new(SystemInstant::now()),
        }
    }

    /// Returns the handler's response to a request, or the stored response of its key.
    pub(crate) async fn answer<S, R>(
        self: Arc<Self>,
        handler: S,
        request: Request<Body>,
    ) -> Result<Response<Body>, Failure<S::Error>>
    where
        S: Service<Request<Body>, Response = Response<R>>,
        R: http_body::Body<Data = Bytes>,
        R::Error: Into<BoxError>,
    {
        let (mut parts, body) = request.into_parts();
        let key = CallerKey::of(&parts, &self.caller, self.options.requires_key)?;
        let Ok(_permit) = self.in_flight.try_acquire() else {
            self.log.report_overload("in_flight");
            return Err(Refusal::Busy.into());
        };
        let content = self.receive(body).await?;
        let identity = Identity::new(key, &parts, &content);

        let deadline = self.deadline();
        let lock = self.locks.of_key(identity.id);
        let locked = timeout_at(deadline, lock.outcome.lock()).await;
        let mut outcome = locked.map_err(|_| Refusal::InProgress)?;
        if let Some(stored) = &*outcome {
            return Ok(stored.replay(&identity)?);
        }
        let loan = match self.claim(&identity, deadline).await? {
            Claim::Granted(loan) => loan,
            Claim::Answered(stored) => {
                let stored = outcome.insert(Arc::new(stored));
                return Ok(stored.replay(&identity)?);
            }
            Claim::Locked => return Err(Refusal::InProgress.into()),
        };

        let loan = offer(loan, &mut parts.extensions);
        parts.extensions.insert(identity.key.clone());
        let request = Request::from_parts(parts, Body::from(content));
        let (parts, content) = self.run(handler, request).await?;
        let Some(loan) = Arc::into_inner(loan) else {
            self.log.report_fault(
                "request rolled back",
                &"the handler kept its transaction; drop it before returning".into(),
            );
            return Err(Refusal::Failed.into());
        };
        let (response, stored) = self.finish(loan.into_inner(), &identity, parts, content).await?;
        *outcome = stored.map(Arc::new);
        self.clean_up_if_due();
        Ok(response)
    }

    /// Reads the content of a request within the time limit.
    async fn receive(&self, body: Body) -> Result<Bytes, Refusal> {
        let limit = self.options.max_request;
        match timeout(self.options.time_limit, read(body, limit)).await {
            Ok(Ok(content)) => Ok(content),
            Ok(Err(error)) if error.is::<LengthLimitError>() => Err(Refusal::TooLarge { limit }),
            Ok(Err(_)) => Err(Refusal::Interrupted),
            Err(_) => Err(Refusal::TimedOut),
        }
    }

    /// Claims the key, or waits for the response of another process.
    async fn claim(&self, identity: &Identity, deadline: Instant) -> Result<Claim<D::Connection>, Refusal> {
        let connection_deadline = deadline.max(Instant::now() + CONNECTION_WAIT);
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        loop {
            let claim = self.store.claim(identity, connection_deadline).await;
            let claim = claim.map_err(|error| self.log_and_refuse(&error))?;
            let delay = backoff.next_delay();
            if !matches!(claim, Claim::Locked) || Instant::now() + delay > deadline {
                return Ok(claim);
            }
            sleep(delay).await;
        }
    }

    /// Runs the handler with a timeout, and catches panics.
    async fn run<S, R>(
        &self,
        handler: S,
        request: Request<Body>,
    ) -> Result<(response::Parts, Bytes), Failure<S::Error>>
    where
        S: Service<Request<Body>, Response = Response<R>>,
        R: http_body::Body<Data = Bytes>,
        R::Error: Into<BoxError>,
    {
        let called = pin!(
            AssertUnwindSafe(call(handler, request, self.options.max_response, &self.log)).catch_unwind()
        );
        match timeout(self.options.time_limit, called).await {
            Ok(Ok(answered)) => answered,
            // The panic hook has logged the panic.
            Ok(Err(_)) => Err(Refusal::Failed.into()),
            Err(_) => {
                self.log.report_timeout(self.options.time_limit);
                Err(Refusal::TimedOut.into())
            }
        }
    }

    /// Ends the transaction according to the response's status. Returns the response and its stored form.
    async fn finish(
        &self,
        mut loan: Loan<D::Connection>,
        identity: &Identity,
        mut parts: response::Parts,
        mut content: Bytes,
    ) -> Result<(Response<Body>, Option<StoredResponse>), Refusal> {
        let mut end = End::of(&parts, loan.is_lent());
        if matches!(end, End::Commit)
            && let Err(error) = take_back(&mut loan).await
        {
            if !is_refused_data(&*error) {
                drop(loan);
                let other = self.find_response(identity, &error).await?;
                return Ok((other.replay(identity)?, Some(other)));
            }
            // The refusal is stored like a handler's, so that no delayed duplicate succeeds after the client
            // has given up.
            self.log.report_constraint(&error);
            (parts, content) = Refusal::Constraint
                .into_response(&self.options.documentation)
                .into_parts();
            end = End::Refuse;
        }
        let stored = StoredResponse::new(identity.fingerprint, &parts, content.clone());
        let response = Response::from_parts(parts, Body::from(content));
        let loan = match end {
            End::Commit => loan,
            End::Refuse => {
                loan.roll_back().await;
                // The rollback has released the key, so another process may have claimed it. Then this
                // request returns that process's response, so that all duplicate requests get the same one.
                match self.claim(identity, self.deadline()).await? {
                    Claim::Granted(loan) => loan,
                    Claim::Answered(other) => return Ok((other.replay(identity)?, Some(other))),
                    Claim::Locked => return Err(Refusal::InProgress),
                }
            }
            End::Forget => {
                let rolling_back = match response.status().is_server_error() && loan.is_lent() {
                    true => tokio::spawn(roll_back_failure(loan)),
                    false => tokio::spawn(loan.roll_back()),
                };
                let _ = timeout(ROLLBACK_WAIT, rolling_back).await;
                return Ok((response, None));
            }
        };
        let Err(error) = self.store.commit(loan, identity, &stored).await else {
            return Ok((response, Some(stored)));
        };
        if exceeds_packet_limit(&*error) {
            self.log
                .report_fault("request rolled back: cannot store its response", &error);
            return Err(Refusal::UnstorableResponse);
        }
        let other = self.find_response(identity, &error).await?;
        Ok((other.replay(identity)?, Some(other)))
    }

    /// Looks for the key's response after a commit has failed with this error. Another process may have
    /// stored one, or the commit may have succeeded and its reply been lost.
    async fn find_response(&self, identity: &Identity, error: &BoxError) -> Result<StoredResponse, Refusal> {
        // The claim may wait, because the transaction of the failed commit may still have the key's lock.
        match self.claim(identity, self.deadline()).await {
            Ok(Claim::Answered(other)) => Ok(other),
            Ok(Claim::Granted(loan)) => {
                loan.roll_back().await;
                Err(self.log_and_refuse(error))
            }
            Err(Refusal::LostResponse) => Err(Refusal::LostResponse),
            Ok(Claim::Locked) | Err(_) => Err(self.log_and_refuse(error)),
        }
    }

    /// The deadline for waiting while another request has locked the same key.
    fn deadline(&self) -> Instant {
        Instant::now() + self.options.wait.min(MAX_WAIT)
    }

    /// Deletes expired responses in the background, at most once a minute.
    fn clean_up_if_due(self: &Arc<Self>) {
        let mut last = self.last_clean_up.lock();
        if last.elapsed() < CLEAN_UP_INTERVAL {
            return;
        }
        *last = SystemInstant::now();
        let handling = Arc::clone(self);
        tokio::spawn(async move {
            if let Err(error) = handling.store.clean_up().await {
                let error = error_chain(&*error);
                tracing::warn!(
                    error,
                    "cannot delete old responses; retrying on a request after at least a minute"
                );
            }
        });
    }

    fn log_and_refuse(&self, error: &BoxError) -> Refusal {
        match error.downcast_ref() {
            Some(ClaimError::EndedByHandler) => {
                let event = "response not stored; fix the handler: start_transaction and DDL also end its transaction";
                self.log.report_fault(event, error);
                Refusal::LostResponse
            }
            Some(ClaimError::Unreadable { source, .. }) => {
                self.log.report_fault("cannot replay a stored response", error);
                match source {
                    // During a rolling upgrade a retry may reach a newer process that can read this format.
                    CipherError::Format(_) => Refusal::Unavailable,
                    CipherError::Damaged | CipherError::Encryption => Refusal::LostResponse,
                }
            }
            None => match error.downcast_ref() {
                Some(LoanError::NoConnection) => {
                    self.log.report_overload("connections");
                    Refusal::Busy
                }
                Some(LoanError::Ended) => {
                    self.log
                        .report_fault("request rolled back; fix the handler", error);
                    Refusal::Unavailable
                }
                None => {
                    self.log.report_database_error(error);
                    Refusal::Unavailable
                }
            },
        }
    }
}

/// Calls the handler, and reads its response.
async fn call<S, R>(
    mut handler: S,
    request: Request<Body>,
    limit: usize,
    log: &RequestLog,
) -> Result<(response::Parts, Bytes), Failure<S::Error>>
where
    S: Service<Request<Body>, Response = Response<R>>,
    R: http_body::Body<Data = Bytes>,
    R::Error: Into<BoxError>,
{
    let response = handler.call(request).await.map_err(Failure::Service)?;
    let (parts, body) = response.into_parts();
    match read(body, limit).await {
        Ok(content) => Ok((parts, content)),
        Err(error) => {
            let (refusal, error) = match error.is::<LengthLimitError>() {
                true => (
                    Refusal::LongResponse { limit },
                    format!("it exceeds max_response, {limit} bytes").into(),
                ),
                false => (Refusal::Failed, error),
            };
            log.report_fault("request rolled back: cannot store its response", &error);
            Err(refusal.into())
        }
    }
}

/// Reads a body of at most `limit` bytes.
async fn read<B>(body: B, limit: usize) -> Result<Bytes, BoxError>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    Ok(Limited::new(body, limit).collect().await?.to_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_final_once_the_transaction_is_lent() {
        for (status, header, before, after) in [
            (200, "location", "commit", "commit"),
            (202, "retry-after", "commit", "commit"),
            (303, "location", "commit", "commit"),
            (307, "location", "forget", "commit"),
            (308, "location", "forget", "commit"),
            (400, "location", "forget", "refuse"),
            (402, "location", "forget", "refuse"),
            (409, "location", "forget", "refuse"),
            (409, "retry-after", "forget", "forget"),
            (403, "location", "forget", "forget"),
            (429, "location", "forget", "forget"),
            (500, "location", "forget", "forget"),
            (503, "location", "forget", "forget"),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            let response = Response::builder().status(status).header(header, "1");
            let (parts, ()) = response.body(()).unwrap().into_parts();
            for (has_used_transaction, expected) in [(false, before), (true, after)] {
                let end = match End::of(&parts, has_used_transaction) {
                    End::Commit => "commit",
                    End::Refuse => "refuse",
                    End::Forget => "forget",
                };
                assert_eq!(end, expected, "{status} {header}");
            }
        }
    }
}
