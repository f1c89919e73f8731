//! Detects dead connections to participants within two seconds.
//!
//! HTTP/2 pings are not an option: any gRPC server may be a participant, and some close a connection that
//! pings them more than a few times while they have nothing to send (`too_many_pings`). Instead, a silent
//! participant with calls in flight is probed with a call to a nonexistent method. Every gRPC server rejects
//! that immediately, however busy its handlers are.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service as _, http};
use tonic::transport::Channel;
use unanimo_core::mutants::{self, Mutant};

use super::failing_address::FailingAddress;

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

/// Watches one connection.
pub(super) struct Liveness {
    calls: Arc<Calls>,
    /// Whether the address was failing when the connection was created.
    was_failing: bool,
    _watcher: AbortOnDropHandle<()>,
}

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

impl Liveness {
    /// Starts watching the connection. If its address is `failing`, first probes the address until a reply
    /// arrives.
    pub(super) fn watch(channel: Channel, failing: Option<FailingAddress>) -> Self {
        let calls = Arc::new(Calls {
            open: AtomicUsize::new(0),
            replies: AtomicU64::new(0),
            some_open: Notify::new(),
            dead: CancellationToken::new(),
        });
        let (watched, was_failing) = (Arc::clone(&calls), failing.is_some());
        let watcher = tokio::spawn(async move {
            if let Some(failing) = failing {
                let channel = channel.clone();
                watched.until_replies(move || probe(channel.clone())).await;
                drop(failing);
            }
            watched.until_dead(move || probe(channel.clone())).await;
        });
        Self {
            calls,
            was_failing,
            _watcher: AbortOnDropHandle::new(watcher),
        }
    }

    pub(super) fn begin_call(&self) -> OpenCall {
        if self.calls.open.fetch_add(1, Ordering::Relaxed) == 0 {
            self.calls.some_open.notify_one();
        }
        OpenCall(Arc::clone(&self.calls))
    }

    pub(super) fn note_reply(&self) {
        self.calls.replies.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether the connection is dead, or its address was failing and has not replied since.
    pub(super) fn is_failing(&self) -> bool {
        let awaits_reply = self.was_failing && self.calls.replies.load(Ordering::Relaxed) == 0;
        awaits_reply || self.dead().is_cancelled()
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

    fn calls() -> Arc<Calls> {
        Arc::new(Calls {
            open: AtomicUsize::new(0),
            replies: AtomicU64::new(0),
            some_open: Notify::new(),
            dead: CancellationToken::new(),
        })
    }

    fn begin_call(calls: &Arc<Calls>) -> OpenCall {
        calls.open.fetch_add(1, Ordering::Relaxed);
        calls.some_open.notify_one();
        OpenCall(Arc::clone(calls))
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_dead_two_seconds_after_an_unanswered_call() {
        let calls = calls();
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
        let (calls, probes) = (calls(), Arc::new(AtomicUsize::new(0)));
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
