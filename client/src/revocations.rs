//! Keeps the list of revoked certificates of a client with TLS up to date.
//!
//! Calls drive the updates, because a client may outlive any runtime, and an idle client needs no list. A
//! client in steady use updates its list in the background. Only its first call, and the first one after a
//! pause, waits for the update.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use unanimo_transport::Connector;
use unanimo_transport::revocations::{REFRESH_INTERVAL, learn};

/// Age of a list at which calls wait for a new one.
const MAX_AGE: Duration = REFRESH_INTERVAL.saturating_mul(2);

type Update = Shared<BoxFuture<'static, ()>>;

pub(crate) struct Revocations {
    connector: Arc<dyn Connector>,
    nodes: Arc<[String]>,
    /// When the latest update began, and the update that calls have to wait for.
    latest: Mutex<Option<(Instant, Update)>>,
}

impl Revocations {
    /// None for a connector without credentials.
    pub(crate) fn new(connector: &dyn Connector, nodes: &[String]) -> Option<Self> {
        connector.credentials()?;
        Some(Self {
            connector: connector.to_shared()?,
            nodes: nodes.into(),
            latest: Mutex::default(),
        })
    }

    /// Starts an update if one is due. Waits at most this long for it, if the list is missing or too old.
    /// Needs a runtime.
    pub(crate) async fn refresh(&self, at_most: Duration) {
        if let Some(update) = self.pending_update() {
            // Nodes that do not answer must not use up the call's time. The update continues.
            let _ = timeout(at_most, update).await;
        }
    }

    fn pending_update(&self) -> Option<Update> {
        let mut latest = self.latest.lock();
        let (began, awaited) = match latest.take() {
            Some((began, awaited)) if began.elapsed() < REFRESH_INTERVAL => (began, awaited),
            Some((began, awaited)) if began.elapsed() < MAX_AGE => {
                drop(self.spawn_update());
                (Instant::now(), awaited)
            }
            Some(_) | None => (Instant::now(), self.spawn_update()),
        };
        let pending = awaited.peek().is_none().then(|| awaited.clone());
        *latest = Some((began, awaited));
        pending
    }

    fn spawn_update(&self) -> Update {
        let (connector, nodes) = (Arc::clone(&self.connector), Arc::clone(&self.nodes));
        let task = tokio::spawn(async move { learn(&*connector, &nodes).await });
        task.map(drop).boxed().shared()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;
    use unanimo_transport::TcpConnector;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_missing_or_old_list_delays_a_call() {
        let revocations = Revocations {
            connector: TcpConnector::shared(),
            nodes: Arc::new([]),
            latest: Mutex::default(),
        };
        for (pause, updates, waits) in [
            (0, true, true),
            (29, false, false),
            (1, true, false),
            (59, true, false),
            (60, true, true),
        ] {
            advance(Duration::from_secs(pause)).await;
            let pending = revocations.pending_update();
            let began = revocations.latest.lock().as_ref().unwrap().0;
            assert_eq!(
                (began == Instant::now(), pending.is_some()),
                (updates, waits),
                "{pause}"
            );
            if let Some(update) = pending {
                update.await;
            }
        }
    }
}
