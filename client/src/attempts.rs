//! The retry loop around every call: attempts with backoff until the answer is definite (R13).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Request, Status};
use unanimo_core::mutants::{self, Mutant};
use unanimo_core::{CallEnd, EarlierCall, LastRefusal};
use unanimo_proto::transport::certificate_refused;
use unanimo_proto::{ErrorReason, describe, is_tls_required, never_sent, not_sent};

use crate::node::{Connection, NodeClient, request_with_deadline};
use crate::nodes::{CancellationGuard, Nodes};
use crate::{CallError, ClientOptions};

/// Upper limit for timeouts, so that adding one to an instant cannot overflow.
pub(crate) const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// With only one address, a call ends after this many consecutive TLS or certificate failures. One failure is not conclusive, because
/// several nodes may be behind the address.
const REFUSALS_AT_ONE_ADDRESS: usize = 3;

/// Why the retry loop ended without an answer.
pub(crate) enum RetryFailure {
    /// The last attempt was refused permanently, or it was refused with `PREMATURE` and no time was left for a retry.
    Refused {
        reason: ErrorReason,
        message: String,
        /// Whether an earlier attempt may have had an effect.
        may_have_started: bool,
        waited: Duration,
    },
    /// The call timed out, no node accepts connections from this client, or the call was made outside a tokio runtime.
    NoAnswer {
        reason: ErrorReason,
        /// Whether an attempt may have had an effect. If not, each coordinator was unreachable or refused the call temporarily.
        may_have_started: bool,
        waited: Duration,
        last_error: String,
    },
}

/// Makes calls, with retries and failover.
#[derive(Clone)]
pub(crate) struct Attempts {
    pub(crate) nodes: Nodes,
    pub(crate) options: Arc<ClientOptions>,
}

impl Attempts {
    /// As [`retry`](Self::retry), with a unary call for each attempt.
    pub(crate) async fn retry_unary<Q: Clone, A, F: Future<Output = Result<A, Status>>>(
        &self,
        timeout: Duration,
        request: Q,
        call: impl Fn(NodeClient, Request<Q>) -> F,
    ) -> Result<A, RetryFailure> {
        let attempt = |connection: Arc<Connection>, until| {
            let called = call(
                connection.client.clone(),
                request_with_deadline(request.clone(), until),
            );
            async move {
                let answered = timeout_at(until, called).await;
                answered.unwrap_or_else(|_| Err(Status::deadline_exceeded("attempt timed out")))
            }
        };
        self.retry(timeout, attempt).await
    }

    /// Retries, starting at the preferred node. The loop ends with an answer, a permanent refusal, or the timeout, or once no node accepts
    /// connections from this client. Each attempt must end by the deadline that is passed to `attempt`. Dropping the future is safe: the
    /// cluster finishes what it has started.
    pub(crate) async fn retry<A, F: Future<Output = Result<A, Status>>>(
        &self,
        timeout: Duration,
        attempt: impl Fn(Arc<Connection>, Instant) -> F,
    ) -> Result<A, RetryFailure> {
        let started = Instant::now();
        if let Err(error) = Handle::try_current() {
            return Err(RetryFailure::NoAnswer {
                reason: ErrorReason::BadState,
                may_have_started: false,
                waited: started.elapsed(),
                last_error: format!("calls must be made inside a tokio runtime: {error}"),
            });
        }
        let deadline = started + timeout.min(MAX_TIMEOUT);
        let mut backoff = self.options.first_pause;
        let mut may_have_started = false;
        // The nodes with which this client has had a TLS or certificate failure. Any other error clears the set.
        let mut tls_failed = BTreeSet::new();
        let mut refusals = 0;
        loop {
            let (index, node) = self.nodes.preferred();
            let until = deadline.min(Instant::now() + self.options.attempt_timeout.min(MAX_TIMEOUT));
            let answered = match node.connection() {
                Ok(connection) => {
                    let cancellation = CancellationGuard::new(&self.nodes, index);
                    let answered = attempt(Arc::clone(&connection), until).await;
                    std::mem::forget(cancellation);
                    // With one address, failover needs a new connection, which a load balancer or DNS may route to another node.
                    if self.nodes.count() == 1
                        && let Err(error) = &answered
                        && suggests_another_node(error, until)
                    {
                        node.replace(connection);
                    }
                    answered
                }
                Err(bad) => Err(not_sent(bad.to_string())),
            };
            let error = match answered {
                Ok(answer) => {
                    self.nodes.note_foreign(index, false);
                    self.nodes.note_answered(index);
                    node.note_accepted();
                    return Ok(answer);
                }
                Err(error) => error,
            };
            let reason = unanimo_proto::reason_of(&error);
            if let Some(reason) = reason {
                self.nodes
                    .note_foreign(index, reason == ErrorReason::WrongCluster);
            }
            let last_error = format!("{}: {}", node.address(), describe(&error));
            tracing::debug!(error = last_error, "attempt failed");
            let waited = started.elapsed();
            let refused = |reason, may_have_started| RetryFailure::Refused {
                reason,
                message: error.message().to_owned(),
                may_have_started,
                waited,
            };
            if certificate_refused(&error) || is_tls_required(&error) {
                tls_failed.insert(index);
                refusals += 1;
                if self.nodes.avoid_refused(index) {
                    tracing::warn!(
                        coordinator = node.address(),
                        error = describe(&error),
                        "TLS or certificate mismatch with a coordinator; failing over"
                    );
                }
            } else {
                tls_failed.clear();
                refusals = 0;
                if reason.is_some() {
                    self.nodes.note_answered(index);
                }
            }
            let all_refuse = match self.nodes.count() {
                1 => refusals == REFUSALS_AT_ONE_ADDRESS,
                count => tls_failed.len() == count,
            };
            if let Some(reason) = reason.filter(|reason| reason.is_final())
                && (tls_failed.is_empty() || all_refuse)
            {
                // Perhaps only this node is misconfigured, so the next call goes to another one.
                let is_forbidden = error.code() == Code::PermissionDenied;
                if reason == ErrorReason::WrongCluster || (is_forbidden && node.note_forbidden()) {
                    self.nodes.avoid(index);
                }
                return Err(refused(reason, may_have_started));
            }
            may_have_started |= !started_nothing(&error);
            let no_answer = |reason| RetryFailure::NoAnswer {
                reason,
                may_have_started,
                waited,
                last_error,
            };
            // With the planted bug M21 (a missing reply counts as an abort), stops here: a retry would find the outcome and hide the bug.
            if mutants::is_on(Mutant::M21) && may_have_started {
                return Err(no_answer(ErrorReason::NoLeader));
            }
            if !matches!(reason, Some(ErrorReason::Overloaded)) {
                self.nodes.avoid(index);
            }
            if all_refuse {
                return Err(no_answer(ErrorReason::BadState));
            }
            // A retry-after hint of zero must not cause a busy loop.
            let hint = unanimo_proto::retry_after(&error).map(|hint| hint.max(self.options.first_pause));
            let resume = Instant::now() + hint.unwrap_or(backoff).min(MAX_TIMEOUT);
            if resume >= deadline {
                return Err(match reason {
                    // Reports `PREMATURE` instead of a timeout, because an operator has to correct a clock.
                    Some(reason @ ErrorReason::Premature) => refused(reason, may_have_started),
                    _ => no_answer(reason.unwrap_or(ErrorReason::NoLeader)),
                });
            }
            tokio::time::sleep_until(resume).await;
            backoff = backoff.saturating_mul(2).min(self.options.longest_pause);
        }
    }
}

/// Whether the error suggests that the node is cut off from its peers or belongs to another cluster. `until` is the attempt's deadline.
fn suggests_another_node(error: &Status, until: Instant) -> bool {
    match unanimo_proto::reason_of(error) {
        Some(reason) => matches!(reason, ErrorReason::NoLeader | ErrorReason::WrongCluster),
        // tonic reports its own timeout as `CANCELLED`.
        None => error.code() == Code::DeadlineExceeded || Instant::now() >= until,
    }
}

/// Whether the error proves that the attempt had no effect. Any other error leaves that unknown.
fn started_nothing(error: &Status) -> bool {
    matches!(
        unanimo_proto::reason_of(error),
        Some(ErrorReason::Overloaded | ErrorReason::NoLeader | ErrorReason::Premature)
    ) || never_sent(error)
        || is_tls_required(error)
}

impl RetryFailure {
    /// Reclassifies the failure of a call that may lead to a commit. A refusal proves nothing about earlier attempts, so it becomes
    /// `NoAnswer` if one of them may have started the transaction. The exception is `EXPIRED`, after which nothing more happens under the
    /// id. If no attempt has started anything, `NoAnswer` becomes `Refused`, but only for a first call: an earlier call may have committed,
    /// which leaves the outcome unknown.
    pub(crate) fn of_transaction(self, earlier: EarlierCall) -> Self {
        match (self.call_end(earlier), self) {
            (
                CallEnd::Unknown,
                Self::Refused {
                    reason,
                    message,
                    may_have_started,
                    waited,
                },
            ) => Self::NoAnswer {
                reason,
                may_have_started,
                waited,
                last_error: format!("{}: {message}", reason.as_str()),
            },
            (
                CallEnd::NotStarted,
                Self::NoAnswer {
                    reason,
                    waited,
                    last_error,
                    ..
                },
            ) => Self::Refused {
                reason,
                message: format!(
                    "no coordinator accepted the request within {waited:?}; the last error was: {last_error}"
                ),
                may_have_started: false,
                waited,
            },
            (_, unchanged) => unchanged,
        }
    }

    /// What the failure proves about a transaction that the call may have started.
    pub(crate) fn call_end(&self, earlier: EarlierCall) -> CallEnd {
        match self {
            Self::Refused {
                reason,
                may_have_started,
                ..
            } => {
                let refusal = match reason {
                    ErrorReason::Expired => LastRefusal::Expired,
                    ErrorReason::Premature => LastRefusal::Premature,
                    _ => LastRefusal::Permanent,
                };
                CallEnd::of(earlier, *may_have_started, Some(refusal))
            }
            Self::NoAnswer { may_have_started, .. } => CallEnd::of(earlier, *may_have_started, None),
        }
    }
}

/// Appends a caveat to the message of a refusal: an earlier call may still commit.
pub(crate) fn with_commit_caveat(earlier: EarlierCall, message: String) -> String {
    match earlier {
        EarlierCall::None | EarlierCall::Join => message,
        EarlierCall::SameKey => format!(
            "{message}; if an earlier call under this key got no reply, its transaction may still commit: fix the cause and submit the \
             same branches under the same key again"
        ),
        EarlierCall::SameId => format!(
            "{message}; if an earlier call with this id got no reply, the transaction may still commit: ask for its outcome by id"
        ),
    }
}

impl From<RetryFailure> for CallError {
    fn from(failure: RetryFailure) -> Self {
        match failure {
            RetryFailure::Refused { reason, message, .. } => Self::Refused { reason, message },
            RetryFailure::NoAnswer {
                waited, last_error, ..
            } => Self::NoAnswer { waited, last_error },
        }
    }
}
