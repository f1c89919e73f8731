//! Polls the status of the processes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::{GetStatusReply, GetStatusRequest, get_status_reply};
use unanimo_transport::{BadAddress, Connector, TcpConnector};

use super::world::{Addresses, LOAD, Role, World};
use crate::system::counters::{Counters, ResourceUsage};
use crate::system::disk::written_bytes;
use crate::system::usage::{Usage, UsageError};
use crate::wire::GetSyncsRequest;
use crate::wire::probe_client::ProbeClient;

/// Timeout of one status call. A killed process does not answer.
const TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout of any awaited condition. Forming a cluster takes two seconds.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Observer {
    coordinators: Vec<AdminClient<Channel>>,
    probes: BTreeMap<Role, ProbeClient<Channel>>,
    members: usize,
}

/// A process cannot be observed, or a wait timed out.
#[derive(Debug, Error)]
pub(crate) enum ObserverError {
    #[error(transparent)]
    BadAddress(#[from] BadAddress),
    #[error("{role} does not answer: {status}")]
    Unreachable {
        /// The process whose call failed.
        role: String,
        status: Status,
    },
    #[error(transparent)]
    Usage(#[from] UsageError),
    #[error("timed out after {WAIT_TIMEOUT:?} waiting until {what}")]
    TimedOut {
        /// The awaited condition, worded to follow "waiting until".
        what: &'static str,
    },
}

impl Observer {
    /// Connects lazily to the processes at `addresses`. Coordinator nodes are reached through `connector`,
    /// and probes in plain text.
    pub(crate) fn new(addresses: &Addresses, connector: &dyn Connector) -> Result<Self, BadAddress> {
        let plain = TcpConnector::default();
        let coordinator = |address: &String| Ok(AdminClient::new(connector.channel(address)?));
        let probe = |role| Ok((role, ProbeClient::new(plain.channel(&addresses.probe(role))?)));
        let banks = addresses.roles().filter(|role| matches!(role, Role::Bank(_)));
        Ok(Self {
            coordinators: addresses
                .coordinators()
                .iter()
                .map(coordinator)
                .collect::<Result<_, _>>()?,
            probes: addresses.roles().map(probe).collect::<Result<_, _>>()?,
            members: banks.count(),
        })
    }

    /// The status of the leader, if there is one that accepts transactions.
    pub(crate) async fn leader(&self) -> Option<GetStatusReply> {
        let statuses: FuturesUnordered<_> = self.coordinators.iter().cloned().map(status).collect();
        let leading = statuses.filter_map(async |status| {
            status.filter(|status| status.role() == get_status_reply::Role::Leader && status.ready)
        });
        // Returns at the first ready leader: waiting for a killed node could cost a timeout.
        std::pin::pin!(leading).next().await
    }

    /// Waits for a leader that accepts transactions.
    pub(crate) async fn wait_for_leader(&self) -> Result<GetStatusReply, ObserverError> {
        self.until("a leader is elected", |_| true).await
    }

    /// Waits for a leader that accepts transactions and knows all banks.
    pub(crate) async fn wait_until_ready(&self) -> Result<GetStatusReply, ObserverError> {
        let what = "the coordinators have a leader and all banks are registered";
        let ready = |leader: &GetStatusReply| leader.participants.len() == self.members;
        self.until(what, ready).await
    }

    /// Waits until no transaction is in flight and every decision is delivered.
    pub(crate) async fn wait_until_idle(&self) -> Result<GetStatusReply, ObserverError> {
        let what = "all transactions are finished";
        self.until(what, |leader| leader.in_flight + leader.completing == 0)
            .await
    }

    /// Waits until this node has applied the log up to this index.
    pub(crate) async fn wait_until_applied(&self, node: u16, index: u64) -> Result<(), ObserverError> {
        let node = &self.coordinators[usize::from(node) - 1];
        let started = Instant::now();
        while started.elapsed() < WAIT_TIMEOUT {
            let status = status(node.clone()).await;
            if status.is_some_and(|status| status.applied_index >= index) {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        let what = "the restarted coordinator catches up";
        Err(ObserverError::TimedOut { what })
    }

    async fn until(
        &self,
        what: &'static str,
        reached: impl Fn(&GetStatusReply) -> bool,
    ) -> Result<GetStatusReply, ObserverError> {
        let started = Instant::now();
        while started.elapsed() < WAIT_TIMEOUT {
            if let Some(leader) = self.leader().await.filter(&reached) {
                return Ok(leader);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(ObserverError::TimedOut { what })
    }

    /// Waits until no transaction is in flight, then reads the resource usage of all processes.
    pub(crate) async fn counters(&self, world: &World) -> Result<Counters, ObserverError> {
        let mut counters = Counters {
            raft_entries: self.wait_until_idle().await?.last_log_index,
            written_bytes: written_bytes(world.folder()),
            processes: BTreeMap::from([(LOAD.to_owned(), resource_usage(Usage::of(std::process::id())?, 0))]),
        };
        for (role, process) in world.processes() {
            let reply = self.probes[&role].clone().get_syncs(GetSyncsRequest {}).await;
            let syncs = reply.map_err(|status| ObserverError::Unreachable {
                role: role.to_string(),
                status,
            })?;
            let used = resource_usage(Usage::of(process)?, syncs.into_inner().syncs);
            counters.processes.insert(role.to_string(), used);
        }
        for (bank, process) in world.servers() {
            // A database server's forced writes are counted only by `count_promise_writes`.
            let used = resource_usage(Usage::of_server(process)?, 0);
            counters.processes.insert(format!("{bank}-server"), used);
        }
        Ok(counters)
    }
}

/// The status of a node, if it answers.
async fn status(mut node: AdminClient<Channel>) -> Option<GetStatusReply> {
    let reply = timeout(TIMEOUT, node.get_status(GetStatusRequest::default())).await;
    Some(reply.ok()?.ok()?.into_inner())
}

fn resource_usage(usage: Usage, syncs: u64) -> ResourceUsage {
    ResourceUsage {
        cpu_seconds: usage.cpu_seconds,
        syncs,
        resident_bytes: usage.resident_bytes,
    }
}
