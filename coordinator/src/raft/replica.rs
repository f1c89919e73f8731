//! One node's replica of the decision table: start, proposals, read barriers, shutdown.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{
    ClientWriteError, Fatal, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError,
};
use openraft::metrics::WaitError;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use unanimo_core::table::{Command, CommandResult};
use unanimo_journal::{DiskExecutor, RunningWriter};
use unanimo_proto::storage::encode_commands;

use super::adapter::runtime::run_blocking;
use super::adapter::type_config::{Commands, Metrics, TypeConfig};
use super::error::{ProposeError, StartError};
use super::failure::{Cause, NodeFailure};
use super::log::purge;
use super::network::leader_watch::{LeaderContact, LeaderWatch, WatchedLeader};
use super::network::outbound::Network;
use super::network::rejoin_guard::RejoinGuard;
use super::network::service::RaftService;
use super::network::snapshot_intake::SnapshotIntake;
use super::snapshot::schedule::{self, DiskReserve};
use super::state_machine::Raft;
use super::status::{self, LagMeter};
use super::storage::Storage;
use super::table::layout::{RECORD_BYTES, REGISTRATION_BYTES, SMALL_BYTES, record_bytes, registration_bytes};
use super::types::{Leader, Leadership, NodeId, ReplicaOptions, ReplicaParts, ReplicaStatus};
use super::{entry_size, raft_config};
use crate::process::DiskSpaceReader;

/// How long a node waits for a snapshot that an operator requests.
pub(crate) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval between triggers of a requested snapshot.
const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A handle to this node's replica of the decision table. Clones share one replica.
///
/// Reads are local and see only the entries that this node has applied. A record that is found is valid on
/// every node, because decisions never change. The absence of a record is conclusive only after a
/// [`read_barrier`](Self::read_barrier).
#[derive(Clone)]
pub(crate) struct Replica {
    pub(super) shared: Arc<ReplicaState>,
}

pub(super) struct ReplicaState {
    pub(super) options: ReplicaOptions,
    pub(super) raft: Raft,
    pub(super) storage: Storage,
    pub(super) network: Network,
    pub(super) leadership: watch::Sender<Leadership>,
    /// Serialises membership changes.
    pub(super) membership_lock: Arc<tokio::sync::Mutex<()>>,
    /// Read-locked by proposals and membership changes in flight. A leadership transfer takes the write lock
    /// to drain them.
    pub(super) proposal_lock: tokio::sync::RwLock<()>,
    pub(super) background: DiskExecutor,
    writer: Mutex<Option<RunningWriter>>,
    used_before: bool,
    stopping: CancellationToken,
    rejoin_guard: Arc<RejoinGuard>,
    leader_contact: Arc<LeaderContact>,
    lag: Arc<LagMeter>,
    disk: DiskSpaceReader,
}

impl Replica {
    /// Starts the replica from its storage, and returns it with the service for other nodes. A table that
    /// lost data is rebuilt before this returns.
    ///
    /// # Errors
    ///
    /// After any error the node must not run on this data. The message names the remedy.
    pub(crate) async fn start(
        options: ReplicaOptions,
        parts: ReplicaParts,
    ) -> Result<(Self, RaftService), StartError> {
        let config = raft_config::of(&options)?;
        let (connector, background) = (Arc::clone(&parts.connector), parts.background);
        let (opening, segment_bytes) = (options.clone(), parts.journal_options.segment_bytes);
        let opened = run_blocking(background, move || Storage::open(&opening, parts)).await;
        let (storage, writer) = opened.map_err(StartError::Thread)??;
        let network = Network::new(
            &options,
            Arc::clone(&connector),
            storage.log().clone(),
            background,
        )
        .with_cluster_identity(storage.machine().clone());
        let writer = RunningWriter::start(writer, background).map_err(StartError::Thread)?;
        let used_before = storage.log().is_used();
        let snapshots = storage.snapshots().subscribe();
        let raft = match storage.resume(config, options.node, network.clone()).await {
            Ok(raft) => raft,
            Err(error) => {
                storage.log().journal().close();
                writer.ended().await;
                return Err(error);
            }
        };
        network.addresses().follow(raft.server_metrics());
        warn_of_other_address(&raft, &options).await;
        let failure = storage.failure().clone();
        let stopping = CancellationToken::new();
        let leader_contact = Arc::new(LeaderContact::default());
        let lag = Arc::new(LagMeter::new(storage.machine().clone()));
        let may_answer = used_before || options.answer_when_new;
        let rejoin_guard = Arc::new(RejoinGuard::new(may_answer, background, failure.clone()));
        let service = RaftService::new(
            &options,
            (raft.clone(), storage.machine().clone()),
            SnapshotIntake::new(Arc::clone(storage.snapshots()), background, failure.clone()),
            Arc::clone(&rejoin_guard),
            Arc::clone(&leader_contact),
            Arc::clone(&lag),
            stopping.clone(),
        );
        let followed = watch::Sender::default();
        let watch = LeaderWatch::new(
            options.cluster.clone(),
            raft.clone(),
            connector,
            Arc::clone(network.addresses()),
            Arc::clone(&leader_contact),
            followed.subscribe(),
        );
        let watching = watch.run(stopping.clone());
        tokio::spawn(failure.supervise("the leader's failure detector", watching));
        let purging = purge::run(
            raft.clone(),
            storage.log().clone(),
            snapshots,
            network.transfers().subscribe(),
            options.keep_entries,
        );
        let purging = stopping.clone().run_until_cancelled_owned(purging);
        tokio::spawn(failure.supervise("the log purger", purging));
        let leadership = watch::Sender::new(Leadership::default());
        let publishing = publish_leadership(
            raft.metrics(),
            leadership.clone(),
            followed,
            failure.clone(),
            stopping.clone().drop_guard(),
        );
        tokio::spawn(failure.supervise("the publisher of leadership changes", publishing));
        let reserve = Arc::new(DiskReserve::new(segment_bytes, storage.snapshots()));
        let reserved = Arc::clone(&reserve);
        let disk = DiskSpaceReader::of(
            options.folder.clone(),
            move |size| reserved.bytes(size),
            background,
        );
        let shared = ReplicaState {
            options,
            raft,
            storage,
            network,
            leadership,
            membership_lock: Arc::default(),
            proposal_lock: tokio::sync::RwLock::default(),
            background,
            writer: Mutex::new(Some(writer)),
            used_before,
            stopping,
            rejoin_guard,
            leader_contact,
            lag,
            disk: disk.clone(),
        };
        let shared = Arc::new(shared);
        let scheduling = schedule::run(Arc::downgrade(&shared), disk, reserve);
        let scheduling = shared.stopping.clone().run_until_cancelled_owned(scheduling);
        tokio::spawn(failure.supervise("the snapshot schedule", scheduling));
        Ok((Self { shared }, service))
    }

    /// Whether this node is or was part of a cluster.
    pub(crate) fn is_formed(&self) -> bool {
        self.shared.used_before || self.shared.storage.log().is_used()
    }

    /// Lets a new node answer other nodes, once the bootstrap has ruled out lost data. `write_marker` runs
    /// before the first vote or acknowledgement, and durably records outside of the log that the node has
    /// taken part in a cluster. No effect on a node that was part of a cluster.
    pub(crate) fn admit(&self, write_marker: impl FnOnce() -> std::io::Result<()> + Send + 'static) {
        self.shared.rejoin_guard.admit(Box::new(write_marker));
    }

    /// Applies commands in one entry, in order, and returns the result of each.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]: after an indefinite error, or if the future is dropped, the outcome is unknown.
    pub(crate) async fn propose(
        &self,
        commands: impl AsRef<[Command]>,
    ) -> Result<Vec<CommandResult>, ProposeError> {
        let encoded = encode_commands(commands.as_ref());
        self.check_size(commands.as_ref(), encoded.len())?;
        drop(commands);
        let deadline = Instant::now() + self.shared.options.propose_timeout();
        let Ok(_proposing) = timeout_at(deadline, self.shared.proposal_lock.read()).await else {
            return Err(ProposeError::Busy);
        };
        let applied = timeout_at(deadline, self.write(encoded)).await;
        applied.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Runs [`entry_size::check`] with the sizes in the table. After a failed read, which fails the replica,
    /// the result does not matter.
    fn check_size(&self, commands: &[Command], encoded: usize) -> Result<(), ProposeError> {
        let storage = &self.shared.storage;
        let of_registration = |participant: &_| match storage.registration(participant) {
            Ok(Some(registration)) => registration_bytes(&registration),
            Ok(None) => SMALL_BYTES,
            Err(_) => REGISTRATION_BYTES,
        };
        let of_record = |transaction| {
            let bytes = storage.read(|table| record_bytes(table, transaction));
            bytes.unwrap_or(RECORD_BYTES)
        };
        let binding = |slot: &_| self.binding(slot).ok().flatten();
        entry_size::check(commands, encoded, of_registration, of_record, binding)
    }

    /// Applies a command and waits for its outcome without a timeout. After an error, either nothing was
    /// proposed, or the outcome can be read at the next leader after its
    /// [`read_barrier`](Self::read_barrier).
    pub(crate) async fn propose_until_known(
        &self,
        command: Command,
    ) -> Result<Vec<CommandResult>, ProposeError> {
        let _proposing = self.shared.proposal_lock.read().await;
        self.write(encode_commands(&[command])).await
    }

    /// Returns once the entry is applied, or this node can no longer learn its outcome.
    async fn write(&self, encoded: Bytes) -> Result<Vec<CommandResult>, ProposeError> {
        match self.shared.raft.client_write(Commands(encoded)).await {
            Ok(response) => Ok(response.data.0),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(self.refusal_error(forward))
            }
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => Err(ProposeError::Unknown),
            Err(RaftError::APIError(error)) => {
                unreachable!("only membership changes and preconditions fail this way: {error}")
            }
            Err(RaftError::Fatal(fatal)) => Err(self.fatal_error(&fatal)),
        }
    }

    /// Waits until this node has confirmed its leadership with a majority, and has applied everything
    /// committed before the call.
    ///
    /// # Errors
    ///
    /// A timeout is [`ProposeError::Busy`], never [`ProposeError::Unknown`].
    pub(crate) async fn read_barrier(&self) -> Result<(), ProposeError> {
        let confirmed = self.shared.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        match tokio::time::timeout(self.shared.options.propose_timeout(), confirmed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                Err(self.refusal_error(forward))
            }
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) | Err(_) => {
                Err(ProposeError::Busy)
            }
            Ok(Err(RaftError::Fatal(fatal))) => Err(self.fatal_error(&fatal)),
        }
    }

    /// Confirms that this node still leads in `term`, so that the followers' acknowledgements from that term
    /// are still valid.
    ///
    /// # Errors
    ///
    /// See [`read_barrier`](Self::read_barrier).
    pub(crate) async fn prove_leadership(&self, term: u64) -> Result<(), ProposeError> {
        self.read_barrier().await?;
        match self.metrics().current_term == term {
            true => Ok(()),
            false => Err(ProposeError::Busy),
        }
    }

    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.subscribe()
    }

    /// Whether this node leads, or has received a message from its leader within two election timeouts. In
    /// contrast, [`leadership`](Self::leadership) keeps naming a dead leader until another is elected.
    pub(crate) fn has_live_leader(&self) -> bool {
        let silence = Duration::from_millis(2 * self.shared.options.election_max_ms);
        let leadership = self.shared.leadership.borrow();
        leadership.this_node_leads
            || (leadership.leader.is_some() && self.shared.leader_contact.within(silence))
    }

    pub(crate) fn lag(&self) -> &LagMeter {
        &self.shared.lag
    }

    pub(crate) fn disk(&self) -> &DiskSpaceReader {
        &self.shared.disk
    }

    /// Takes a durable snapshot of everything applied, which lets the log be purged.
    ///
    /// # Errors
    ///
    /// [`ProposeError::Failed`], and [`ProposeError::Unknown`] if it took longer than ten minutes.
    pub(crate) async fn take_snapshot(&self) -> Result<(), ProposeError> {
        let applied = self.metrics().last_applied;
        let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
        // openraft ignores a trigger while it builds a snapshot, and that snapshot may lack entries that are
        // applied by now.
        loop {
            let newest = self.metrics().snapshot;
            if newest >= applied {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(ProposeError::Unknown);
            }
            let triggered = self.shared.raft.trigger().snapshot().await;
            triggered.map_err(|fatal| self.fatal_error(&fatal))?;
            let wait = self.shared.raft.wait(Some(SNAPSHOT_RETRY_INTERVAL));
            match wait
                .metrics(|metrics| metrics.snapshot > newest, "snapshot taken")
                .await
            {
                Ok(_) | Err(WaitError::Timeout(..)) => {}
                Err(WaitError::ShuttingDown) => return Err(self.fatal_error(&Fatal::Stopped)),
            }
        }
    }

    pub(crate) fn status(&self) -> ReplicaStatus {
        status::of(
            &self.metrics(),
            self.shared.storage.applied().known_nodes,
            self.shared.storage.log_syncs(),
        )
    }

    /// Yields the cause once the replica has failed. The process must then exit (R10).
    pub(crate) fn watch_failure(&self) -> watch::Receiver<Option<Cause>> {
        self.shared.storage.failure().watch()
    }

    /// Runs a task that the node needs. A panic in it fails the replica.
    pub(crate) fn supervise<F: Future>(
        &self,
        task: &'static str,
        future: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        self.shared.storage.failure().supervise(task, future)
    }

    /// Stops the replica. The outcome of pending proposals is unknown.
    pub(crate) async fn shutdown(&self) {
        self.shared.stopping.cancel();
        if let Err(error) = self.shared.raft.shutdown().await {
            tracing::warn!(%error, "openraft did not shut down cleanly");
        }
        self.shared.storage.checkpoint().await;
        self.shared.storage.log().journal().close();
        let writer = self.shared.writer.lock().take();
        if let Some(writer) = writer {
            writer.ended().await;
        }
    }

    pub(super) fn metrics(&self) -> Metrics {
        self.shared.raft.metrics().borrow_watched().clone()
    }

    fn refusal_error(&self, forward: ForwardToLeader<TypeConfig>) -> ProposeError {
        match forward.reason {
            ForwardReason::LeaseExpired => ProposeError::Busy,
            ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => ProposeError::NotLeader {
                leader: self.leader_of(forward),
            },
        }
    }

    pub(super) fn leader_of(&self, forward: ForwardToLeader<TypeConfig>) -> Option<Leader> {
        let (node, address) = (forward.leader_id?, forward.leader_node?.addr);
        let term = self.metrics().current_term;
        Some(Leader {
            node: NodeId(node),
            address,
            term,
        })
    }

    pub(super) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.shared.options.election_max_ms)
    }

    fn fatal_error(&self, fatal: &Fatal<TypeConfig>) -> ProposeError {
        let reason = self.shared.storage.failure().reason();
        ProposeError::Failed(reason.unwrap_or_else(|| fatal.to_string()))
    }
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica")
            .field("node", &self.shared.options.node)
            .finish_non_exhaustive()
    }
}

/// Warns if the membership lists this node at another address, because other nodes try the listed address
/// first.
async fn warn_of_other_address(raft: &Raft, options: &ReplicaOptions) {
    // The metrics have no members until openraft's task has run.
    let membership = raft.with_raft_state(|state| Arc::clone(state.membership_state.effective()));
    let Ok(membership) = membership.await else { return };
    if let Some(known) = membership
        .get_node(&options.node.0)
        .filter(|known| known.addr != options.address)
    {
        tracing::warn!(
            listed = known.addr,
            configured = options.address,
            "the cluster lists this node at another address; unless the leader adopts the configured one, run `unanimo add-node` with it"
        );
    }
}

/// Publishes the leadership until openraft stops, then cancels `_stopping`. openraft's metrics change with
/// every append, so other tasks wait for these channels instead.
async fn publish_leadership(
    mut metrics: openraft::alias::WatchReceiverOf<TypeConfig, Metrics>,
    leadership: watch::Sender<Leadership>,
    followed: watch::Sender<Option<WatchedLeader>>,
    failure: NodeFailure,
    _stopping: DropGuard,
) {
    loop {
        let running = {
            let metrics = metrics.borrow_watched();
            publish_change(&leadership, status::leadership(&metrics));
            publish_change(&followed, WatchedLeader::of(&metrics));
            metrics.running_state.clone()
        };
        match running {
            Ok(()) if metrics.changed().await.is_ok() => {}
            Ok(()) | Err(Fatal::Stopped) => break,
            Err(fatal) => break failure.report(fatal),
        }
    }
    leadership.send_modify(|published| {
        *published = Leadership {
            term: published.term,
            ..Leadership::default()
        }
    });
}

fn publish_change<T: PartialEq>(channel: &watch::Sender<T>, now: T) {
    channel.send_if_modified(|published| std::mem::replace(published, now) != *published);
}
