//! A connection shared by many callers, and replaced when it is lost.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::MutexGuard;
use tokio::sync::Mutex;

use super::Failure;

/// Maximum topics that [`TopicLinks`] remembers.
const MAX_TOPICS: usize = 16_384;

/// A connection to a broker.
pub trait Session: Clone + Send {
    /// Whether it can still be used.
    fn is_open(&self) -> bool;
}

/// The current connection, if any.
#[derive(Debug)]
pub struct Link<S> {
    state: Mutex<State<S>>,
    /// Failed attempts to connect.
    failures: AtomicU64,
}

#[derive(Debug)]
struct State<S> {
    session: Option<S>,
    last_failure: Option<Failure>,
}

impl<S> Default for Link<S> {
    fn default() -> Self {
        let state = State {
            session: None,
            last_failure: None,
        };
        Self {
            state: Mutex::new(state),
            failures: AtomicU64::new(0),
        }
    }
}

impl<S: Session> Link<S> {
    /// Returns the connection. If there is none, one caller runs `open`, and the concurrent callers share its
    /// result.
    ///
    /// # Errors
    ///
    /// The error of `open`.
    pub async fn session(&self, open: impl Future<Output = Result<S, Failure>> + Send) -> Result<S, Failure> {
        let failures = self.failures.load(Ordering::Acquire);
        let mut state = self.state.lock().await;
        if let Some(session) = state.session.as_ref().filter(|session| session.is_open()) {
            return Ok(session.clone());
        }
        if let Some(failure) = &state.last_failure
            && self.failures.load(Ordering::Acquire) != failures
        {
            // Another caller's attempt has failed while this one waited for the lock. If each of hundreds of
            // callers made its own attempt in turn, the last one would wait for many minutes.
            return Err(failure.clone());
        }
        state.session = None;
        let opened = open.await;
        match &opened {
            Ok(session) => state.session = Some(session.clone()),
            Err(failure) => {
                state.last_failure = Some(failure.clone());
                self.failures.fetch_add(1, Ordering::Release);
            }
        }
        opened
    }
}

/// A [`Link`] for each topic, for the result of a lookup or a check. Concurrent messages of a topic share one
/// attempt, and wait for no other topic's.
#[derive(Debug)]
pub struct TopicLinks<S>(parking_lot::Mutex<HashMap<String, Arc<Link<S>>>>);

impl<S> Default for TopicLinks<S> {
    fn default() -> Self {
        Self(parking_lot::Mutex::default())
    }
}

impl<S: Session> TopicLinks<S> {
    /// As [`Link::session`], for one topic.
    ///
    /// # Errors
    ///
    /// The error of `open`.
    pub async fn session(
        &self,
        topic: &str,
        open: impl Future<Output = Result<S, Failure>> + Send,
    ) -> Result<S, Failure> {
        self.link(topic).session(open).await
    }

    /// Makes the next caller open this topic again.
    pub fn forget(&self, topic: &str) {
        self.links().remove(topic);
    }

    fn link(&self, topic: &str) -> Arc<Link<S>> {
        let mut links = self.links();
        if let Some(link) = links.get(topic) {
            return Arc::clone(link);
        }
        if links.len() >= MAX_TOPICS {
            links.clear();
        }
        Arc::clone(links.entry(topic.to_owned()).or_default())
    }

    fn links(&self) -> MutexGuard<'_, HashMap<String, Arc<Link<S>>>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use tokio::task::yield_now;

    use super::*;

    #[derive(Clone, Debug)]
    struct FakeSession(Arc<AtomicBool>);

    impl Session for FakeSession {
        fn is_open(&self) -> bool {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[tokio::test]
    async fn callers_share_a_connection_and_its_failure() {
        let (link, attempts) = (Link::<FakeSession>::default(), AtomicU64::new(0));
        let is_up = AtomicBool::new(false);
        let open = async || {
            link.session(async {
                attempts.fetch_add(1, Ordering::Relaxed);
                yield_now().await;
                if is_up.load(Ordering::Relaxed) {
                    Ok(FakeSession(Arc::new(AtomicBool::new(true))))
                } else {
                    Err(Failure::Unavailable("down".to_owned()))
                }
            })
            .await
        };
        let (a, b, c) = tokio::join!(open(), open(), open());
        for failed in [a, b, c] {
            assert_eq!(failed.unwrap_err(), Failure::Unavailable("down".to_owned()));
        }
        assert_eq!(attempts.load(Ordering::Relaxed), 1);

        // The broker is available again for a later caller.
        is_up.store(true, Ordering::Relaxed);
        let (a, b) = tokio::join!(open(), open());
        assert!(Arc::ptr_eq(&a.unwrap().0, &b.as_ref().unwrap().0));
        assert_eq!(attempts.load(Ordering::Relaxed), 2);
        b.unwrap().0.store(false, Ordering::Relaxed);
        assert!(
            open().await.unwrap().is_open(),
            "a lost connection must be replaced"
        );
    }
}
