//! The retry loop around every call: attempts with backoff until the answer is definite (R13).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Code, Request, Status};
use unanimo_core::Reach;
use unanimo_core::mutants::{self, Mutant};
use unanimo_proto::{ErrorReason, describe, is_tls_required};
use unanimo_transport::{certificate_refused, is_misdirected, never_processed, not_sent};

use crate::ClientOptions;
use crate::node::{Connection, Node, NodeClient, request_with_deadline};
use crate::nodes::{CancellationGuard, Nodes};
use crate::retry_failure::RetryFailure;
use crate::revocations::Revocations;

/// Upper limit for timeouts, so that adding one to an instant cannot overflow.
pub(crate) const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// Lower limit for the initial backoff, because a backoff of zero would never grow.
const MIN_BACKOFF: Duration = Duration::from_millis(1);

/// With only one address, a call ends after this many consecutive TLS or certificate failures. One failure is
/// not conclusive, because several nodes may be behind the address.
const REFUSALS_AT_ONE_ADDRESS: usize = 3;

/// The longest pause to which the hints of repeated overloads grow.
const MAX_OVERLOAD_PAUSE: Duration = Duration::from_secs(2);

/// Makes calls, with retries and failover.
#[derive(Clone)]
pub(crate) struct Attempts {
    pub(crate) nodes: Nodes,
    pub(crate) options: Arc<ClientOptions>,
    /// None in plain text, and for a participant, which gets the list with its registration.
    pub(crate) revocations: Option<Arc<Revocations>>,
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

    /// Retries, starting at the preferred node. The loop ends with an answer, a permanent refusal, or the
    /// timeout, or once no node accepts connections from this client. Each attempt must end by the deadline
    /// that is passed to `attempt`. Dropping the future is safe: the cluster finishes what it has started.
    pub(crate) async fn retry<A, F: Future<Output = Result<A, Status>>>(
        &self,
        timeout: Duration,
        attempt: impl Fn(Arc<Connection>, Instant) -> F,
    ) -> Result<A, RetryFailure> {
        let mut state = RetryState::start(self, timeout)?;
        if let Some(revocations) = &self.revocations {
            revocations.refresh(timeout.min(MAX_TIMEOUT) / 4).await;
        }
        loop {
            let (index, node) = self.nodes.preferred();
            let until = state.attempt_deadline();
            let answered = match node.connection() {
                Ok(connection) => {
                    let cancellation = CancellationGuard::new(&self.nodes, index, &connection);
                    let answered = attempt(Arc::clone(&connection), until).await;
                    std::mem::forget(cancellation);
                    match &answered {
                        Err(error) if is_misdirected(error) => node.replace(connection),
                        Err(error) if suggests_another_node(error, until) => {
                            self.nodes.reconnect_single_address(&connection)
                        }
                        Ok(_) | Err(_) => {}
                    }
                    answered
                }
                Err(bad) => Err(not_sent(bad.to_string())),
            };
            let resume = match answered {
                Ok(answer) => {
                    self.nodes.note_foreign(index, false);
                    self.nodes.note_answered(index);
                    node.note_accepted();
                    return Ok(answer);
                }
                Err(error) => state.after_failure(index, &node, &error)?,
            };
            sleep_until(resume).await;
        }
    }
}

/// The state of a call between its attempts.
struct RetryState<'a> {
    nodes: &'a Nodes,
    options: &'a ClientOptions,
    started: Instant,
    deadline: Instant,
    backoff: Duration,
    /// The pause after the last overload.
    overload_pause: Duration,
    reach: Reach,
    /// The nodes with which this call has had a TLS or certificate failure. Any other error clears the set.
    tls_failed: BTreeSet<usize>,
    /// The number of consecutive TLS or certificate failures.
    tls_failures: usize,
}

impl<'a> RetryState<'a> {
    fn start(attempts: &'a Attempts, timeout: Duration) -> Result<Self, RetryFailure> {
        let started = Instant::now();
        if let Err(error) = Handle::try_current() {
            return Err(RetryFailure::NoAnswer {
                reason: ErrorReason::BadState,
                reach: Reach::Unsent,
                waited: started.elapsed(),
                last_error: format!("calls must be made inside a tokio runtime: {error}"),
            });
        }
        Ok(Self {
            nodes: &attempts.nodes,
            options: &attempts.options,
            started,
            deadline: started + timeout.min(MAX_TIMEOUT),
            backoff: attempts.options.first_pause.max(MIN_BACKOFF),
            overload_pause: Duration::ZERO,
            reach: Reach::Unsent,
            tls_failed: BTreeSet::new(),
            tls_failures: 0,
        })
    }

    /// The deadline of an attempt that starts now.
    fn attempt_deadline(&self) -> Instant {
        let timeout = self.options.attempt_timeout.min(MAX_TIMEOUT);
        self.deadline.min(Instant::now() + timeout)
    }

    /// Handles a failed attempt at the node with this index. Returns the time of the next attempt, or the
    /// failure that ends the call.
    fn after_failure(&mut self, index: usize, node: &Node, error: &Status) -> Result<Instant, RetryFailure> {
        let reason = unanimo_proto::reason_of(error);
        if let Some(reason) = reason {
            self.nodes
                .note_foreign(index, reason == ErrorReason::WrongCluster);
        }
        let last_error = format!("{}: {}", node.address(), describe(error));
        tracing::debug!(error = last_error, "attempt failed");
        let waited = self.started.elapsed();
        if certificate_refused(error) || is_tls_required(error) {
            self.note_tls_failure(index, node, error);
        } else {
            self.tls_failed.clear();
            self.tls_failures = 0;
            if reason.is_some() {
                self.nodes.note_answered(index);
            }
        }
        if let Some(reason) = reason.filter(|reason| reason.is_final())
            && (self.tls_failed.is_empty() || self.all_refuse())
        {
            // Perhaps only this node is misconfigured, so the next call goes to another one.
            let is_forbidden = error.code() == Code::PermissionDenied;
            if reason == ErrorReason::WrongCluster || (is_forbidden && node.note_forbidden()) {
                self.nodes.avoid(index);
            }
            return Err(RetryFailure::Refused {
                reason,
                message: error.message().to_owned(),
                reach: self.reach.max(Reach::Refused),
                waited,
            });
        }
        self.reach = self.reach.max(reach_of(error));
        let reach = self.reach;
        let no_answer = |reason| RetryFailure::NoAnswer {
            reason,
            reach,
            waited,
            last_error,
        };
        // The planted bug M21 (a missing reply counts as an abort) stops here, because a retry would find the
        // outcome and hide the bug.
        if mutants::is_on(Mutant::M21) && reach == Reach::Unanswered {
            return Err(no_answer(ErrorReason::NoLeader));
        }
        if !matches!(reason, Some(ErrorReason::Overloaded | ErrorReason::DiskLow)) {
            self.nodes.avoid(index);
        }
        if self.all_refuse() {
            return Err(no_answer(ErrorReason::BadState));
        }
        self.next_attempt(error)
            .ok_or_else(|| no_answer(reason.unwrap_or(ErrorReason::NoLeader)))
    }

    fn note_tls_failure(&mut self, index: usize, node: &Node, error: &Status) {
        self.tls_failed.insert(index);
        self.tls_failures += 1;
        if self.nodes.avoid_refused(index) {
            tracing::warn!(
                coordinator = node.address(),
                error = describe(error),
                "TLS or certificate mismatch with a coordinator; failing over"
            );
        }
    }

    /// Whether no node accepts connections from this client.
    fn all_refuse(&self) -> bool {
        match self.nodes.count() {
            1 => self.tls_failures == REFUSALS_AT_ONE_ADDRESS,
            count => self.tls_failed.len() == count,
        }
    }

    /// The time of the next attempt, from the error's retry hint or the backoff. None if that time is not
    /// before the deadline.
    fn next_attempt(&mut self, error: &Status) -> Option<Instant> {
        // A retry-after hint of zero must not cause a busy loop.
        let mut hint = unanimo_proto::retry_after(error).map(|hint| hint.max(self.options.first_pause));
        if let Some(hint) = &mut hint
            && unanimo_proto::reason_of(error) == Some(ErrorReason::Overloaded)
        {
            // Retries at a fixed interval would multiply the load of an overloaded cluster.
            *hint = MAX_OVERLOAD_PAUSE
                .min(self.overload_pause.saturating_mul(2))
                .max(*hint);
            self.overload_pause = *hint;
        }
        let resume = Instant::now() + hint.unwrap_or(self.backoff).min(MAX_TIMEOUT);
        self.backoff = self.backoff.saturating_mul(2).min(self.options.longest_pause);
        (resume < self.deadline).then_some(resume)
    }
}

/// Whether the error suggests that the node is partitioned from its peers. `until` is the attempt's deadline.
fn suggests_another_node(error: &Status, until: Instant) -> bool {
    match unanimo_proto::reason_of(error) {
        Some(reason) => reason == ErrorReason::NoLeader,
        // tonic reports its own timeout as `CANCELLED`.
        None => error.code() == Code::DeadlineExceeded || Instant::now() >= until,
    }
}

/// How far the attempt that ended with this error has got.
fn reach_of(error: &Status) -> Reach {
    if never_processed(error) {
        Reach::Unsent
    } else if unanimo_proto::reason_of(error).is_some_and(ErrorReason::is_deferral) || is_tls_required(error)
    {
        Reach::Refused
    } else {
        Reach::Unanswered
    }
}
