//! The driver runs transactions on the leader, from the request to the last acknowledgement.
//!
//! The rules of a transaction are a state machine without IO, [`unanimo_core::Transaction`]. It takes an
//! input, such as a vote or a timer, and returns effects, such as "call this member" or "propose this
//! decision". The driver supplies the inputs and executes the effects, in order. Every node has a [`Driver`],
//! but only the leader's starts transactions; the others answer from their copy of the table.
//!
//! # The life of a transaction
//!
//! 1. A request arrives in [`requests`]. If the table has its decision, that is the answer. If the
//!    transaction is already running, the request joins it, so that a retry runs nothing twice (R12).
//!    Otherwise the request takes a slot in [`transaction_usage`], and waits in [`admission`] until its
//!    members have room, or is refused as overload (R14).
//! 2. A task of its own ([`transaction`]) asks the members for their votes, through [`participant_calls`]. It
//!    repeats a failed call until the voting deadline, because an error is not a No.
//! 3. The task proposes the decision. The proposer in [`state`] batches it with those of other transactions
//!    into one Raft entry. The task then obeys what the table has recorded, which may be an earlier decision
//!    than its own (R1).
//! 4. The task delivers the decision to the members. The answer to a commit waits a short time until they
//!    have applied it, so that the initiator can read what it has committed.
//! 5. The task records the acknowledgements in the table, and ends. After the retention window, [`retention`]
//!    drops the record (R7).
//!
//! # When the leader changes
//!
//! Nothing is written before the decision, and nothing in memory is needed for safety. A leader may lose all
//! of it at any time: decisions are in the table (R1, R2), and prepared branches are in the participants'
//! journals (R3).
//!
//! A new leader first waits until it has applied all earlier decisions ([`takeover`]). It then finds two
//! kinds of unfinished work. Decisions that members have not acknowledged are in the table, and it delivers
//! them again. Transactions that were still voting are not, but a member that has voted Yes is in doubt, and
//! inquires. The leader then adopts the transaction and asks all members for their votes again (R6). So a
//! fully prepared transaction commits, although the leader that began it has died.
//!
//! # The other requests
//!
//! [`registrations`] records where participants run, and [`successions`] holds back a second copy of one
//! (R11). [`operators`], [`cluster_settings`] and [`backups`] execute the commands of operators, and
//! [`audit`] records them.
//!
//! Left out: the driver neither checks callers nor forwards calls. It returns [`DriverError::NotLeader`], and
//! [`service`](crate::service) does the rest.

mod admission;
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
mod tasks;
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
pub(crate) use requests::{DecidedAttempt, Timing};
pub(crate) use retention::{KEYS_PER_COMMAND, RECORDS_PER_COMMAND};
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
    lock_waits: requests::LockWaits,
    versions: ParticipantVersions,
    backups: Backups,
    auditor: Auditor,
    elections: operators::Elections,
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
        let watching = retention::low_disk::watch(Arc::downgrade(&shared));
        let watching = shared.tasks.until_cancelled(watching);
        shared
            .tasks
            .spawn(shared.replica.supervise("the watch of the disks", watching));
        let requests = Arc::new(RequestState {
            pending_registrations: PendingRegistrations::default(),
            successions: successions::Successions::new(),
            in_doubt: InDoubtTransactions::default(),
            lock_waits: requests::LockWaits::new(),
            versions: ParticipantVersions::default(),
            backups: Backups::default(),
            auditor: Auditor::new(),
            elections: operators::Elections::default(),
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

    pub(crate) fn limits(&self) -> LimitsConfig {
        self.shared.usage.limits()
    }

    /// Refuses a new transaction while this node knows of a low disk.
    pub(crate) fn check_disks(&self) -> Result<(), DriverError> {
        self.shared.low_disk.check()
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
