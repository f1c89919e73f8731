//! The data of the page, collected at most twice a second and never concurrently, however many pages are open.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Bytes;
use serde_json::{Value, json};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, timeout};
use unanimo_core::access::Call;
use unanimo_proto::audit_entry_to_wire;
use unanimo_transport::Connector;

use super::decision_history::DecisionHistory;
use super::section::Section;
use crate::commands::{ClusterOperator, Overview, ParticipantCache, SharedChannels, audit_object};
use crate::driver::Driver;

/// Time to live of the cached data.
const CACHE_TTL: Duration = Duration::from_millis(500);
/// Shorter than the browser's request timeout. The page says that its data is old long before either ends.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(6);
/// Interval between two reads of the audit trail, which has up to two thousand entries.
const COMMANDS_INTERVAL: Duration = Duration::from_secs(5);
const SHOWN_COMMANDS: usize = 10;
const MAX_SEARCHES: usize = 8;

/// Where the page gets the audit trail, which only operators may read.
#[derive(Clone)]
pub(super) enum AuditSource {
    /// The nodes, if the role of the connector's certificate allows it.
    Nodes,
    /// The table of the node that serves the page. It admits only those who may read the trail, while other
    /// nodes would refuse this node's certificate.
    Table(Driver),
}

pub(super) struct Feed {
    connector: Arc<dyn Connector>,
    /// The nodes that are queried first, for the addresses of all members.
    nodes: Vec<String>,
    audit: AuditSource,
    collected: Mutex<CollectedStatus>,
    /// The nodes to query next. Separate from `collected`, so that a search waits for no collection.
    next: parking_lot::Mutex<Vec<String>>,
    searches: Semaphore,
}

#[derive(Default)]
struct CollectedStatus {
    /// The time of the collection, and its data as JSON or its error.
    latest: Option<(Instant, Result<Bytes, String>)>,
    /// The addresses of all nodes that the latest data lists.
    known: BTreeSet<String>,
    /// Kept until the connector's count of renewals changes: a handshake with a distant node would take much
    /// of the time that it gets to answer.
    connections: Option<(u64, SharedChannels)>,
    /// The longest time that a node took to answer in the latest collection. The maximum if none answered.
    slowest_answer: Duration,
    participants: ParticipantCache,
    decisions: DecisionHistory,
    stuck: Section,
    commands: Section,
}

impl Feed {
    pub(super) fn new(connector: Arc<dyn Connector>, nodes: Vec<String>, audit: AuditSource) -> Self {
        Self {
            connector,
            next: parking_lot::Mutex::new(nodes.clone()),
            nodes,
            audit,
            collected: Mutex::default(),
            searches: Semaphore::new(MAX_SEARCHES),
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
        if latest.is_err() {
            self.ask_next(Vec::new(), Some(&collected.known));
            collected.slowest_answer = Duration::MAX;
        }
        collected.latest = Some((Instant::now(), latest.clone()));
        latest
    }

    /// The transactions with this id or key, as JSON.
    pub(super) async fn search(&self, text: &str) -> Result<Bytes, String> {
        let _permit = self
            .searches
            .try_acquire()
            .map_err(|_| format!("{MAX_SEARCHES} searches are running; try again"))?;
        let found = self.operator().search(text).await;
        Ok(found.map_err(|error| error.to_string())?.to_string().into())
    }

    fn operator(&self) -> ClusterOperator {
        let nodes = self.next.lock();
        ClusterOperator::new(Arc::clone(&self.connector), nodes.clone())
    }

    /// Sets the nodes to query next. `known` is given if there is no leader. Then the configured nodes are
    /// queried, too (another cluster may have replaced the displayed one), and all known nodes (the configured
    /// ones may have been removed).
    fn ask_next(&self, mut nodes: Vec<String>, known: Option<&BTreeSet<String>>) {
        for node in known
            .into_iter()
            .flat_map(|known| known.iter().chain(&self.nodes))
        {
            if !nodes.contains(node) {
                nodes.push(node.clone());
            }
        }
        *self.next.lock() = nodes;
    }

    async fn collect(&self, collected: &mut CollectedStatus) -> Result<Bytes, String> {
        let renewals = self.connector.renewals();
        collected.connections.take_if(|(made_at, _)| *made_at != renewals);
        let connect = || (renewals, SharedChannels::new(Arc::clone(&self.connector)));
        let connections = collected.connections.get_or_insert_with(connect).1.clone();
        let operator = self.operator();
        let overview = operator
            .overview(connections, collected.slowest_answer, &mut collected.participants)
            .await;
        let overview = Arc::new(overview.map_err(|error| error.to_string())?);

        collected.slowest_answer = overview.slowest_answer();
        collected.known = overview.nodes().map(|(address, _)| address.to_owned()).collect();
        let answering = overview.nodes().filter(|(_, answers)| *answers);
        let answering = answering.map(|(address, _)| address.to_owned()).collect();
        self.ask_next(answering, (!overview.has_leader()).then_some(&collected.known));
        for (node, sample) in overview.decisions() {
            collected.decisions.add(node, sample);
        }
        let now = overview.now_unix_ms();
        collected.decisions.forget(now);

        let mut object = overview.object();
        let commands = self.read_commands(Arc::clone(&overview));
        let stuck = async move {
            operator
                .explain_stuck(&overview)
                .await
                .map_err(|error| error.to_string())
        };
        let (stuck, commands) = tokio::join!(
            collected.stuck.refresh(Duration::ZERO, stuck),
            collected.commands.refresh(COMMANDS_INTERVAL, commands)
        );
        object["stuck"] = stuck;
        object["commands"] = commands;
        object["now_unix_ms"] = json!(now);
        object["decisions"] = collected.decisions.object();
        Ok(object.to_string().into())
    }

    /// The latest commands of operators, the newest first.
    fn read_commands(&self, overview: Arc<Overview>) -> impl Future<Output = Result<Value, String>> + use<> {
        let (source, connector) = (self.audit.clone(), Arc::clone(&self.connector));
        async move {
            let entries = match source {
                AuditSource::Table(driver) => {
                    let trail = driver.audit_trail().await.map_err(|error| error.to_string())?;
                    trail.into_iter().map(audit_entry_to_wire).collect()
                }
                AuditSource::Nodes => {
                    // The nodes would refuse, too, but count each call as an attempted breach.
                    if let Some(credentials) = connector.credentials() {
                        let allowed = Call::GetAuditTrail.check(credentials.principal().role());
                        allowed.map_err(|error| error.to_string())?;
                    }
                    overview.audit_trail().await.map_err(|error| error.to_string())?
                }
            };
            Ok(entries
                .iter()
                .rev()
                .take(SHOWN_COMMANDS)
                .map(audit_object)
                .collect())
        }
    }
}
