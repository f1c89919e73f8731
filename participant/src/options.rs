//! Options of a participant, and the dependencies that tests and simulations replace.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use unanimo_core::{Address, ClusterId, Limits, ParticipantId, check_expanded};
use unanimo_journal::{Disk, DiskExecutor};
use unanimo_table::Table;
use unanimo_transport::{Clock, Connector, Credentials};

use crate::StartError;

/// Identity, addresses and limits of a participant (R14). Start from [`ParticipantOptions::new`] and change
/// fields.
#[derive(Clone, Debug)]
pub struct ParticipantOptions {
    /// The participant's cluster. The data folder records it permanently, and a start with another cluster
    /// fails (R11).
    pub cluster: ClusterId,
    /// The participant's name, which is stable across restarts and moves.
    pub name: ParticipantId,
    /// The address at which coordinators reach the participant, as `host:port`. An unspecified host, such as
    /// in `0.0.0.0:7200`, stands for the source host of the registration, as coordinators see it; behind a
    /// proxy or address translation, name the host.
    pub address: String,
    /// Every coordinator node as `host:port`. One reachable node is enough.
    pub coordinators: Vec<String>,
    /// The data folder, exclusive to this participant. Has `journal/` and `branches/`; created if missing.
    /// None for a participant [without one](Self::without_folder).
    pub data: Option<PathBuf>,
    /// The certificate of this participant, for TLS with the coordinators. Their messages are then accepted
    /// from certified nodes only. Needs the feature `tls`. Default `None`, for plain text.
    pub credentials: Option<Credentials>,
    /// Whether a participant without [credentials](Self::with_credentials) may call, and be called by, other
    /// machines. Any program on the network can then send it decisions. Default `false`: such a participant
    /// is confined to loopback.
    pub allow_plain_text: bool,
    /// Maximum branches in flight. Each has its redo in memory, and locks in the resource manager. Above this
    /// limit new transactions are refused with a retry hint; known ones continue. Default 4096, the capacity
    /// of one connection; with redos of 64 KiB that is 256 MiB.
    pub in_flight: usize,
    /// Limits of a request, the same as the cluster's.
    pub request: Limits,
    /// Maximum length of a redo in bytes; a longer one makes the branch vote No. Default 64 KiB: every Yes
    /// forces its redo to disk. `usize::MAX` stands for half a [segment](Self::segment_bytes).
    pub redo_bytes: usize,
    /// Maximum callers that wait for one branch's vote, or for its acknowledgement. Callers retry while their
    /// first call still waits, so a few waiters are normal. Default 32, at least 1.
    pub waiters_per_branch: usize,
    /// Maximum backlog of the branch table: branches that have finished, and stay in memory until the table
    /// has stored their outcomes. Above this limit new transactions are refused until the table catches up.
    /// Default 65 536, some tens of megabytes.
    pub unremembered: usize,
    /// Maximum read-only branches in memory. Each is remembered until some seconds after its deadline. Above
    /// the maximum, those with the oldest deadlines are dropped first, which is safe (R4). Default 4096.
    pub read_only_remembered: usize,
    /// Maximum time from the join of an interactive transaction to its vote, regardless of the time that its
    /// context requests. Default 5 minutes: the initiator may be waiting for a person, but other transactions
    /// wait for the holds. After this time the participant aborts the work. If this limit is shorter than the
    /// requested time, the reply reports the limit to the initiator.
    pub joined_for_at_most: Duration,
    /// Time in doubt after which a branch inquires about its decision. Default 300 ms: many times the
    /// duration of a healthy transaction, and less than an election.
    pub inquiry_after: Duration,
    /// Maximum branches in one inquiry, 1024 at most. Default 256, which fills half of the largest message if
    /// each transaction has 64 members.
    pub inquiry_batch: usize,
    /// Maximum backoff between two rounds of inquiry. Default 500 ms: it bounds the delay in finding a new
    /// leader, and a round needs only a few calls.
    pub inquiry_pause_max: Duration,
    /// Maximum backoff after `Unavailable` from the resource manager, and between two attempts to register. A
    /// registered participant checks its registration at intervals of 30 times this value, and at least 50
    /// ms. Default 1 s.
    pub retry_pause_max: Duration,
    /// How long a `Prepare` waits for the vote after the voting deadline. Then the caller receives a
    /// retryable error, and the branch continues. Default 200 ms, for messages in transit.
    pub vote_margin: Duration,
    /// How long a `Commit` or `Abort` waits for its acknowledgement. Then the caller receives a retryable
    /// error, and the branch continues. Default 10 s.
    pub acknowledge_within: Duration,
    /// Minimum pause between two rounds that forget closed transactions, each of which forces one record to
    /// disk. Default 1 s.
    pub forget_pause: Duration,
    /// Timeout of [`ready`](crate::Participant::ready), and so of [`spawn`](crate::Participant::spawn).
    /// Default 30 s, which covers an election, and the wait for a predecessor on a dead machine.
    pub ready_within: Duration,
    /// Shutdown timeout. It applies separately to three waits: for the decisions of branches in doubt, for
    /// running calls of the resource manager, and for the application's own methods. Advancing the
    /// [`Binding`](crate::Binding) gets half of it. Default 5 s; recovery finishes the remaining work.
    pub shutdown_patience: Duration,
    /// Linger of commits that answer [`Durable::AfterSync`](crate::Durable::AfterSync): how long a commit may
    /// wait for others to share its `sync`. The commit's holds may last until that `sync`. Default 300 ms:
    /// the linger delays only the acknowledgement, not the initiator.
    pub sync_after: Duration,
    /// Whether calls of the resource manager may start inline, on the task that reads the message. `false`
    /// gives each call its own task, which costs more, and suits a resource manager that often blocks its
    /// thread. Default `true`.
    pub calls_at_once: bool,
    /// Size of a journal segment in bytes. Default 64 MiB.
    pub segment_bytes: u64,
    /// Finished branches between two checkpoints of the branch table. A checkpoint only shortens the rebuild
    /// after a crash, because the journal has all the data. Default 16 384.
    pub checkpoint_after: usize,
    #[doc(hidden)]
    pub databases: Databases,
    /// For an agent: receives the transactions whose Abort arrives.
    #[doc(hidden)]
    pub decision_notices: Option<crate::database::tickets::DecisionNotices>,
}

/// The participants for which a database adapter was configured from these options or their clones. This
/// tells the start about a database without relying on the resource manager, which may be a wrapper that
/// forwards too little.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct Databases(Arc<Mutex<BTreeSet<ParticipantId>>>);

impl ParticipantOptions {
    /// Options with the default limits.
    pub fn new(
        cluster: ClusterId,
        name: ParticipantId,
        address: impl Into<String>,
        coordinators: impl IntoIterator<Item = impl Into<String>>,
        data: impl Into<PathBuf>,
    ) -> Self {
        Self::without_folder(cluster, name, address, coordinators).with_folder(data)
    }

    /// Options for a participant that keeps its journal in the database of its resource manager, and nothing
    /// on its own disk. Several identical processes may serve it concurrently, each at its own address, which
    /// has to name its host.
    pub fn without_folder(
        cluster: ClusterId,
        name: ParticipantId,
        address: impl Into<String>,
        coordinators: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        Self {
            cluster,
            name,
            address: address.into(),
            coordinators: coordinators.into_iter().map(Into::into).collect(),
            data: None,
            credentials: None,
            allow_plain_text: false,
            in_flight: 4096,
            request: Limits::default(),
            redo_bytes: 64 * 1024,
            waiters_per_branch: 32,
            unremembered: 65_536,
            read_only_remembered: 4096,
            joined_for_at_most: Duration::from_secs(300),
            inquiry_after: Duration::from_millis(300),
            inquiry_batch: 256,
            inquiry_pause_max: Duration::from_millis(500),
            retry_pause_max: Duration::from_secs(1),
            vote_margin: Duration::from_millis(200),
            acknowledge_within: Duration::from_secs(10),
            forget_pause: Duration::from_secs(1),
            ready_within: Duration::from_secs(30),
            shutdown_patience: Duration::from_secs(5),
            sync_after: Duration::from_millis(300),
            calls_at_once: true,
            segment_bytes: 64 * 1024 * 1024,
            checkpoint_after: 16_384,
            databases: Databases::default(),
            decision_notices: None,
        }
    }

    /// Keeps the journal in this [data folder](Self::data), as XA and a service's own store need it.
    #[must_use]
    pub fn with_folder(mut self, data: impl Into<PathBuf>) -> Self {
        self.data = Some(data.into());
        self
    }

    /// Sets the [`credentials`](Self::credentials):
    /// `options.with_credentials(Credentials::open("certificates/bank-north")?)`.
    #[must_use]
    pub fn with_credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// For database adapters: from now on a start with a data folder is refused unless its resource manager
    /// has a [`binding_table`](crate::ResourceManager::binding_table).
    #[doc(hidden)]
    pub fn expect_database(&self) {
        let mut names = self.databases.0.lock();
        names.insert(self.name.clone());
    }

    pub(crate) fn expects_database(&self) -> bool {
        let names = self.databases.0.lock();
        names.contains(&self.name)
    }

    /// Whether the participant has a data folder.
    pub fn has_folder(&self) -> bool {
        self.data.is_some()
    }

    /// Refuses unsafe options for the real disk and network, before anything is written.
    pub(crate) fn check(&self) -> Result<(), StartError> {
        self.data.as_deref().map_or(Ok(()), check_expanded)?;
        if self.credentials.is_some() || self.allow_plain_text {
            return Ok(());
        }
        let addresses = std::iter::once(&self.address).chain(&self.coordinators);
        let mut addresses = addresses.filter_map(|address| address.parse::<Address>().ok());
        match addresses.find(|address| !address.is_loopback()) {
            Some(address) => Err(StartError::PlainText {
                address: address.to_string(),
            }),
            None => Ok(()),
        }
    }
}

/// The dependencies of a participant. [`Participant::start`](crate::Participant::start) uses the real ones; a
/// simulation or a test provides its own. A participant without a data folder uses neither `disk` nor `table`
/// nor `writing`.
pub struct Parts {
    /// The disk of the journal.
    pub disk: Arc<dyn Disk>,
    /// The branch table. It may have lost any entries: the journal restores them.
    pub table: Arc<dyn Table>,
    /// Connects to the coordinators, unless the options have
    /// [credentials](ParticipantOptions::with_credentials).
    pub connector: Arc<dyn Connector>,
    /// The wall clock, which tests can replace.
    pub clock: Arc<dyn Clock>,
    /// Seed of the jitter. Two participants with the same seed retry at the same times.
    pub seed: u64,
    /// Random bits of the generation. They distinguish this start from one on a copy of the same data (R11);
    /// if both starts have the same bits, the cluster cannot tell them apart.
    pub random: u32,
    /// The executor that runs the journal's writer.
    pub writing: DiskExecutor,
}
