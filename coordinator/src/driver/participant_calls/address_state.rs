//! Whether an address of a participant is usable. [`AddressState`] has the whole answer.
//!
//! The leader keeps one connection to each address that it calls, and each connection has a state:
//!
//! ```text
//!                  no reply for two seconds, or the address is deregistered
//!    ──> Usable ────────────────────────────────────────────────────────────> Dead
//!          ^  │ a call finds the process out of service
//!          │  v
//!         Failing       probed twice a second; any reply makes it usable
//! ```
//!
//! A dead connection is never used again: its calls fail, and the next call connects anew. A failing address
//! gets calls only while all other addresses of the participant fail, too. Only a participant with a shared
//! journal has failing addresses; there a call that finds its connection dead also makes the address failing.
//! The step to `Failing` also replaces the connection, because the old one may lead to a process that has
//! gone.
//!
//! A connection can die without an error, for example when a firewall drops it. HTTP/2 pings cannot detect
//! that here: any gRPC server may be a participant, and some close a connection that pings them more than a
//! few times while they have nothing to send (`too_many_pings`). Instead, a silent participant with calls in
//! flight is probed with a call to a nonexistent method. Every gRPC server rejects that immediately, however
//! busy its handlers are.
//!
//! Left out: what operators see of a participant as a whole is its [`health`](super::health).

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service as _, http};
use tonic::transport::Channel;
use unanimo_core::ParticipantId;
use unanimo_core::mutants::{self, Mutant};

use crate::metrics;

/// Interval of the checks for replies, while calls are in flight.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of checks without a reply before a probe.
const SILENT_CHECKS: u32 = 4;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A method that no participant has. It is not in the `.proto` file: generated servers would pass it to their
/// handlers, which may be busy.
const PROBE: &str = "/unanimo.v1.Participant/Probe";

/// Interval of the probes of an address whose process does not answer.
const FAILING_PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Whether calls may go to an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Usability {
    Usable,
    /// The process at the address was out of service, and nothing has replied there since.
    Failing,
    /// The connection has to be replaced.
    Dead,
}

/// What the leader knows about one address of a participant, from the calls and probes over one connection.
pub(super) struct AddressState {
    calls: Arc<Calls>,
    /// Whether the address had failed when the connection was made.
    began_failing: bool,
    is_on_probation: AtomicBool,
    _watcher: AbortOnDropHandle<()>,
}

/// The part of the state that the watcher task and the open calls share.
#[derive(Default)]
struct Calls {
    /// Number of calls in flight.
    open: AtomicUsize,
    replies: AtomicU64,
    some_open: Notify,
    dead: CancellationToken,
}

/// Drop guard: counts a call as in flight.
pub(super) struct OpenCall(Arc<Calls>);

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Drop guard: counts an address in the gauge of its participant's failing addresses.
struct CountedAsFailing(ParticipantId);

impl CountedAsFailing {
    fn new(participant: &ParticipantId) -> Self {
        metrics::set_address_failing(participant, true);
        Self(participant.clone())
    }
}

impl Drop for CountedAsFailing {
    fn drop(&mut self) {
        metrics::set_address_failing(&self.0, false);
    }
}

impl AddressState {
    /// Starts watching a new connection. If its address `has_failed`, the state begins as failing, and the
    /// address is probed until a reply arrives.
    pub(super) fn watch(channel: Channel, participant: &ParticipantId, has_failed: bool) -> Self {
        let calls = Arc::new(Calls::default());
        let watched = Arc::clone(&calls);
        let counted = has_failed.then(|| CountedAsFailing::new(participant));
        let watcher = tokio::spawn(async move {
            if let Some(counted) = counted {
                let channel = channel.clone();
                watched.until_replies(move || probe(channel.clone())).await;
                drop(counted);
            }
            watched.until_dead(move || probe(channel.clone())).await;
        });
        Self {
            calls,
            began_failing: has_failed,
            is_on_probation: AtomicBool::new(has_failed),
            _watcher: AbortOnDropHandle::new(watcher),
        }
    }

    pub(super) fn usability(&self) -> Usability {
        if self.calls.dead.is_cancelled() {
            Usability::Dead
        } else if self.began_failing && self.calls.replies.load(Ordering::Relaxed) == 0 {
            Usability::Failing
        } else {
            Usability::Usable
        }
    }

    pub(super) fn is_usable(&self) -> bool {
        self.usability() == Usability::Usable
    }

    /// Whether no call has succeeded since the address failed. The log reports an address only when its
    /// probation begins and ends. A probe does not end it, because any gRPC server answers a probe.
    pub(super) fn is_on_probation(&self) -> bool {
        self.is_on_probation.load(Ordering::Relaxed)
    }

    /// Returns a guard that the caller holds until its call has a reply.
    pub(super) fn begin_call(&self) -> OpenCall {
        if self.calls.open.fetch_add(1, Ordering::Relaxed) == 0 {
            self.calls.some_open.notify_one();
        }
        OpenCall(Arc::clone(&self.calls))
    }

    /// Records a successful call. Returns true if that ends the probation.
    pub(super) fn note_success(&self) -> bool {
        self.calls.replies.fetch_add(1, Ordering::Relaxed);
        self.is_on_probation() && self.is_on_probation.swap(false, Ordering::Relaxed)
    }

    /// Declares the connection dead, which fails its calls.
    pub(super) fn mark_dead(&self) {
        self.calls.dead.cancel();
    }

    /// Cancelled when the connection is dead.
    pub(super) fn dead(&self) -> &CancellationToken {
        &self.calls.dead
    }
}

impl Calls {
    /// Ends after the first reply to a call or a probe.
    async fn until_replies<P: Future<Output = bool>>(&self, probe: impl Fn() -> P) {
        while self.replies.load(Ordering::Relaxed) == 0 {
            sleep(FAILING_PROBE_INTERVAL).await;
            if timeout(PROBE_TIMEOUT, probe()).await == Ok(true) {
                self.replies.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Ends when calls wait for replies and none arrives, not even to a probe.
    async fn until_dead<P: Future<Output = bool>>(&self, probe: impl Fn() -> P) {
        loop {
            self.some_open.notified().await;
            let (mut seen, mut silent) = (self.replies.load(Ordering::Relaxed), 0);
            while self.open.load(Ordering::Relaxed) > 0 {
                sleep(CHECK_INTERVAL).await;
                let is_silent = |seen: &mut u64| {
                    let replies = self.replies.load(Ordering::Relaxed);
                    std::mem::replace(seen, replies) == replies
                };
                silent = if is_silent(&mut seen) { silent + 1 } else { 0 };
                if silent < SILENT_CHECKS || mutants::is_on(Mutant::F2) {
                    continue;
                }
                silent = 0;
                if timeout(PROBE_TIMEOUT, probe()).await.is_err() && is_silent(&mut seen) {
                    self.dead.cancel();
                    return;
                }
            }
        }
    }
}

/// Resolves to `true` at any reply, and to `false` if the connection breaks. The transport itself fails the
/// calls over a broken connection.
async fn probe(mut channel: Channel) -> bool {
    let mut request = http::Request::new(Body::empty());
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = http::Uri::from_static(PROBE);
    let grpc = http::HeaderValue::from_static("application/grpc");
    request.headers_mut().insert(http::header::CONTENT_TYPE, grpc);
    let trailers = http::HeaderValue::from_static("trailers");
    request.headers_mut().insert(http::header::TE, trailers);
    poll_fn(|context| channel.poll_ready(context)).await.is_ok() && channel.call(request).await.is_ok()
}

/// Indefinite error of calls over a dead connection: their outcome is unknown.
pub(super) fn connection_is_dead() -> Status {
    Status::unavailable(
        "connection dead: no reply for two seconds, not even to a probe, or its address was deregistered; reconnecting",
    )
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::Instant;

    use super::*;

    fn begin_call(calls: &Arc<Calls>) -> OpenCall {
        calls.open.fetch_add(1, Ordering::Relaxed);
        calls.some_open.notify_one();
        OpenCall(Arc::clone(calls))
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_dead_two_seconds_after_an_unanswered_call() {
        let calls = Arc::new(Calls::default());
        let watched = Arc::clone(&calls);
        let _watcher = AbortOnDropHandle::new(tokio::spawn(async move { watched.until_dead(pending).await }));
        // Idle: no call is in flight.
        sleep(Duration::from_secs(3600)).await;
        assert!(!calls.dead.is_cancelled());
        let (_open, called) = (begin_call(&calls), Instant::now());
        timeout(Duration::from_secs(60), calls.dead.cancelled())
            .await
            .unwrap();
        assert!(
            called.elapsed() <= Duration::from_millis(2100),
            "{:?}",
            called.elapsed()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_alive_while_calls_or_probes_are_answered() {
        let (calls, probes) = (Arc::new(Calls::default()), Arc::new(AtomicUsize::new(0)));
        let (watched, probed) = (Arc::clone(&calls), Arc::clone(&probes));
        let probe = move || {
            probed.fetch_add(1, Ordering::Relaxed);
            std::future::ready(true)
        };
        let _watcher = AbortOnDropHandle::new(tokio::spawn(async move { watched.until_dead(probe).await }));
        let _open = begin_call(&calls);
        for _ in 0..100 {
            sleep(Duration::from_millis(500)).await;
            calls.replies.fetch_add(1, Ordering::Relaxed);
        }
        assert_eq!(probes.load(Ordering::Relaxed), 0, "no probe while replies arrive");
        sleep(Duration::from_secs(60)).await;
        let probes = probes.load(Ordering::Relaxed);
        assert!((50..=61).contains(&probes), "{probes} probes in a minute");
        assert!(!calls.dead.is_cancelled());
    }
}
