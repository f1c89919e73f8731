//! Waits for states of the cluster, and reads what its processes have used.

use std::collections::BTreeMap;
use std::time::Duration;

use thiserror::Error;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;
use unanimo_harness::{ClusterError, StatusClient};
use unanimo_proto::v1::GetStatusReply;
use unanimo_transport::{BadAddress, Connector as _, TcpConnector};

use super::world::{LOAD, Role, World};
use crate::system::counters::{Counters, ResourceUsage};
use crate::system::disk::written_bytes;
use crate::system::usage::{Usage, UsageError};
use crate::wire::probe_client::ProbeClient;
use crate::wire::{EchoRequest, GetSyncsRequest};

/// Shorter than the harness's pauses, because the time without a leader and of a restart are figures.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout of any awaited condition. Forming a cluster takes two seconds.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Observer {
    coordinators: StatusClient,
    probes: BTreeMap<Role, ProbeClient<Channel>>,
    members: usize,
}

/// A process cannot be observed, or a wait timed out.
#[derive(Debug, Error)]
pub(crate) enum ObserverError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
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
    /// Connects to the processes when first used. Probes are always in plain text.
    pub(crate) fn new(world: &World) -> Result<Self, ObserverError> {
        let plain = TcpConnector::default();
        let probe = |(role, address)| Ok((role, ProbeClient::new(plain.channel(address)?)));
        Ok(Self {
            coordinators: world.cluster.status_client()?,
            probes: world.probes().map(probe).collect::<Result<_, BadAddress>>()?,
            members: world.banks().count(),
        })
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

    /// Waits until a process that was restarted serves again.
    pub(crate) async fn wait_until_serving(&self, role: Role) -> Result<(), ObserverError> {
        let started = Instant::now();
        while started.elapsed() < WAIT_TIMEOUT {
            let mut probe = self.probes[&role].clone();
            if let Ok(Ok(_)) = timeout(WAIT_TIMEOUT, probe.echo(EchoRequest {})).await {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        let what = "the restarted process serves";
        Err(ObserverError::TimedOut { what })
    }

    async fn until(
        &self,
        what: &'static str,
        reached: impl Fn(&GetStatusReply) -> bool,
    ) -> Result<GetStatusReply, ObserverError> {
        let started = Instant::now();
        while started.elapsed() < WAIT_TIMEOUT {
            if let Some(leader) = self.coordinators.leader().await.filter(&reached) {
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

fn resource_usage(usage: Usage, syncs: u64) -> ResourceUsage {
    ResourceUsage {
        cpu_seconds: usage.cpu_seconds,
        syncs,
        resident_bytes: usage.resident_bytes,
    }
}
