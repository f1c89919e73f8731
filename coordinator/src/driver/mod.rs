//! The driver: runs transactions on the leader, from the request to the last acknowledgement.
//!
//! The protocol itself is [`unanimo_core::Transaction`]; the driver executes its effects. [`requests`]
//! answers clients and in-doubt participants; one task runs one transaction ([`transaction`]);
//! [`participant_calls`] calls the members; [`state`] has the parts that the tasks share, such as the
//! proposer of Raft entries; [`operators`] serves operators; and [`takeover`] lets a new leader resume the
//! work of the previous one.
//!
//! Nothing in memory is needed for safety. A leader may lose all of it at any time: decisions are in the
//! table (R1, R2), prepared branches are in the participants' journals (R3), and missing votes are requested
//! again (R6).

mod audit;
mod backups;
mod cluster_settings;
mod error;
mod operators;
mod participant_calls;
mod registrations;
mod requests;
mod retention;
mod state;
mod successions;
mod takeover;
mod transaction;
mod transaction_usage;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use unanimo_core::coordinator::IdClocks;
use unanimo_core::table::Horizon;
use unanimo_core::{ClusterId, ParticipantId};
use unanimo_proto::v1::DecisionSample;
use unanimo_transport::{Clock, Connector};

use crate::config::{LimitsConfig, LiveLimits, RetentionConfig};
use crate::ids::IdSource;
use crate::raft::Replica;
use audit::Auditor;
pub(crate) use audit::CommandFailure;
pub(crate) use backups::BackupRefusal;
use backups::Backups;
pub(crate) use cluster_settings::SettingError;
pub(crate) use error::DriverError;
pub(crate) use operators::{
    KnownMember, KnownTransaction, MemberProgress, ResolveError, SettleError, TransactionFilter,
    TransactionState,
};
pub(crate) use participant_calls::{Failure, HealthReport, is_without_reply};
use registrations::{ParticipantVersions, PendingRegistrations};
pub(crate) use requests::Timing;
use state::DriverState;
use state::active_transactions::Ages;
use state::in_doubt::InDoubtTransactions;
use transaction_usage::Load;

/// The facade that the gRPC handlers call. Each submodule adds the methods for its requests; the data is
/// private to the parts of [`DriverState`] and [`RequestState`]. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Driver {
    shared: Arc<DriverState>,
    requests: Arc<RequestState>,
}

/// State for handling registrations, inquiries and operator commands. Transaction tasks do not need it.
struct RequestState {
    pending_registrations: PendingRegistrations,
    successions: successions::Successions,
    in_doubt: InDoubtTransactions,
    versions: ParticipantVersions,
    backups: Backups,
    auditor: Auditor,
    /// Counts the answers that wait for members to apply a commit.
    waiting_answers: TaskTracker,
}

impl Driver {
    /// Starts the driver of one node. It runs transactions while the node's replica leads. A leader stops
    /// running them after `quorum_timeout` without replies from a majority.
    pub(crate) fn start(
        cluster: ClusterId,
        config: (LiveLimits, RetentionConfig),
        replica: Replica,
        connector: Arc<dyn Connector>,
        sources: (Arc<dyn Clock>, Arc<dyn IdSource>),
        quorum_timeout: Duration,
    ) -> Self {
        let shared = Arc::new(DriverState::start(cluster, config, replica, connector, sources));
        let leading = takeover::run_leader_loop(Arc::downgrade(&shared), quorum_timeout);
        let leading = shared.tasks.until_cancelled(leading);
        shared
            .tasks
            .spawn(shared.replica.supervise("the leader task", leading));
        let requests = Arc::new(RequestState {
            pending_registrations: PendingRegistrations::default(),
            successions: successions::Successions::new(),
            in_doubt: InDoubtTransactions::default(),
            versions: ParticipantVersions::default(),
            backups: Backups::default(),
            auditor: Auditor::new(),
            waiting_answers: TaskTracker::new(),
        });
        Self { shared, requests }
    }

    /// Cluster time and watermark as of this node's last applied entry.
    pub(crate) fn horizon(&self) -> Result<Horizon, DriverError> {
        self.shared.table.horizon()
    }

    /// The inputs for the timestamp of a new id.
    pub(crate) fn id_clocks(&self) -> Result<IdClocks, DriverError> {
        let shared = &self.shared;
        Ok(IdClocks {
            // Measured first, so that the horizon is at least as recent.
            lag: shared.replica.lag().measure(),
            horizon: shared.table.horizon()?,
            settings: shared.replica.settings(),
            wall_clock: shared.time.wall_clock(),
            tolerance: shared.time.tolerance(),
        })
    }

    /// The results of recent calls to a participant; none if this node has not called it since it became
    /// leader.
    pub(crate) fn participant_health(&self, participant: &ParticipantId) -> Option<HealthReport> {
        self.shared.participants.health(participant)
    }

    /// Marks participants as healthy once their last missed vote has expired, if they have since acknowledged
    /// a decision. To be called every second.
    pub(crate) fn expire_missed_votes(&self) {
        self.shared.participants.expire_missed_votes();
    }

    /// The addresses of a participant that get no calls, because they fail while others answer.
    pub(crate) fn failing_addresses(&self, participant: &ParticipantId) -> Vec<String> {
        self.shared.participants.failing_addresses(participant)
    }

    /// The decisions of this leader in the last minutes, oldest first.
    pub(crate) fn recent_decisions(&self) -> Vec<DecisionSample> {
        self.shared.recent_decisions.ended(self.shared.time.wall_clock())
    }

    pub(crate) fn limits(&self) -> LimitsConfig {
        self.shared.usage.limits()
    }

    /// Whether this node leads and has applied all earlier decisions.
    pub(crate) fn is_ready(&self) -> bool {
        self.shared.leader.term().is_ok()
    }

    /// Subscribes to the term in which this node leads and [is ready](Self::is_ready).
    pub(crate) fn readiness(&self) -> watch::Receiver<Option<u64>> {
        self.shared.leader.readiness()
    }

    /// Counts the transactions that this node is running.
    pub(crate) fn load(&self) -> Load {
        self.shared.usage.load()
    }

    /// How long the oldest transactions have been active, for the gauges.
    pub(crate) fn ages(&self) -> Ages {
        self.shared.leader.running().ages()
    }

    /// Refuses new transactions, and waits up to `timeout` until the callers of the active ones have their
    /// answers.
    pub(crate) async fn drain(&self, timeout: Duration) {
        self.shared.leader.running().hand_over();
        let deadline = Instant::now() + timeout;
        loop {
            let all_decided = self.shared.usage.in_flight() == 0;
            // Sleeps once more after the last decision, so that it is sent to the members, and its answer has
            // begun to wait for them.
            tokio::time::sleep(Duration::from_millis(10)).await;
            let all_answered = all_decided && self.requests.waiting_answers.is_empty();
            if all_answered || Instant::now() >= deadline {
                return;
            }
        }
    }

    /// Stops all tasks and releases the replica. Active transactions are left to the next leader.
    pub(crate) async fn stop(&self, timeout: Duration) {
        self.shared.tasks.cancel();
        self.shared.leader.step_down();
        self.shared.tasks.wait(timeout).await;
    }
}
