//! The data of the page, collected at most once a second and never concurrently, however many pages are open.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Bytes;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use unanimo_transport::Connector;

use super::decision_history::DecisionHistory;
use crate::commands::{ClusterOperator, ParticipantCache};

/// Time to live of the cached data.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// Longer than the timeout of a call to an unresponsive node, and shorter than the browser's request timeout.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(12);

pub(super) struct Feed {
    connector: Arc<dyn Connector>,
    /// The nodes that are queried first, for the addresses of all members.
    nodes: Vec<String>,
    collected: Mutex<CollectedStatus>,
}

#[derive(Default)]
struct CollectedStatus {
    /// The time of the collection, and its data as JSON or its error.
    latest: Option<(Instant, Result<Bytes, String>)>,
    /// The nodes that answered in the latest collection. Empty if none did.
    answering: Vec<String>,
    /// Whether one of the answering nodes was the leader.
    has_leader: bool,
    /// The addresses of all nodes that the latest data lists.
    known: BTreeSet<String>,
    participants: ParticipantCache,
    decisions: DecisionHistory,
}

impl Feed {
    pub(super) fn new(connector: Arc<dyn Connector>, nodes: Vec<String>) -> Self {
        Self {
            connector,
            nodes,
            collected: Mutex::default(),
        }
    }

    /// The data as JSON.
    ///
    /// # Errors
    ///
    /// No node answers, or the collection times out.
    pub(super) async fn read(&self) -> Result<Bytes, String> {
        let mut collected = self.collected.lock().await;
        if let Some((at, latest)) = &collected.latest
            && at.elapsed() < CACHE_TTL
        {
            return latest.clone();
        }
        let latest = match timeout(COLLECT_TIMEOUT, self.collect(&mut collected)).await {
            Ok(latest) => latest,
            Err(_) => Err(format!("cluster status timed out after {COLLECT_TIMEOUT:?}")),
        };
        collected.latest = Some((Instant::now(), latest.clone()));
        latest
    }

    async fn collect(&self, collected: &mut CollectedStatus) -> Result<Bytes, String> {
        let mut nodes = std::mem::take(&mut collected.answering);
        if !std::mem::take(&mut collected.has_leader) {
            // Without a leader, also queries the configured nodes (another cluster may have replaced the
            // displayed one) and all known nodes (the configured ones may have been removed).
            for node in collected.known.iter().chain(&self.nodes) {
                if !nodes.contains(node) {
                    nodes.push(node.clone());
                }
            }
        }
        let operator = ClusterOperator::new(Arc::clone(&self.connector), nodes);
        let overview = operator.overview(&mut collected.participants).await;
        let overview = overview.map_err(|error| error.to_string())?;
        collected.known.clear();
        for (address, answers) in overview.nodes() {
            collected.known.insert(address.to_owned());
            if answers {
                collected.answering.push(address.to_owned());
            }
        }
        collected.has_leader = overview.has_leader();
        for (node, samples) in overview.decisions() {
            collected.decisions.add(node, samples);
        }
        let now = overview.now_unix_ms();
        collected.decisions.forget(now);
        let mut object = overview.object();
        object["now_unix_ms"] = json!(now);
        object["decisions"] = collected.decisions.object();
        Ok(object.to_string().into())
    }
}
