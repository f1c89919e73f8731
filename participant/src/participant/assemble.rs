//! Builds a participant from its parts: checks the options, opens the journal, connects the components, and
//! spawns the background tasks.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use unanimo_client::{Client, ClientOptions};
use unanimo_core::access::Role;
use unanimo_core::participant::RecoveredBranch;
use unanimo_core::table::Witness;
use unanimo_core::{Address, Generation};
use unanimo_journal::{Disk, RunningWriter};
use unanimo_proto::identity::{Caller, IdentityHeader};
use unanimo_table::Table;
use unanimo_trace::LogLimiter;
use unanimo_transport::{Clock, Connector, Credentials, PlainText, TlsConnector};

use super::{Backend, DatabaseBackend, FolderBackend, Inner, Participant};
use crate::background::{observe, spawn_folder_tasks, spawn_tasks};
use crate::backoff::Jitter;
use crate::blocking::run_blocking;
use crate::branch::{
    BranchRecovery, Branches, BranchesInDoubt, CommitSyncer, DatabaseCheck, Dependencies, MessageRouter,
    PromiseCheck, SetAsideBranches, SharedBranches,
};
use crate::coordinator_client::WaitReporter;
use crate::heartbeats::Heartbeats;
use crate::journal::{BranchJournal, DatabaseJournal, FolderJournal, SharedJournalClient};
use crate::lifecycle::{Lifecycle, spawn_supervised};
use crate::peers::Peers;
use crate::resource_manager::{
    AnyResourceManager, BindingFile, BindingGuard, CallSupervisor, EndedTransactions, PendingSync,
    PromiseRestorer, ResourceCalls, StuckBranches,
};
use crate::shared_journal::SharedJournal;
use crate::statistics::Counters;
use crate::storage::{BranchTable, ReplayResult, Store};
use crate::write_probe::{ProbeWrite, WriteProbe};
use crate::{DiskExecutor, ParticipantOptions, StartError};

/// Cap on configured timeouts, because adding `Duration::MAX` to an `Instant` overflows.
const MAX_TIMEOUT: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// The network, the clock and the randomness of a participant: see [`Parts`](crate::Parts).
pub(super) struct Environment {
    pub(super) connector: Arc<dyn Connector>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) seed: u64,
    pub(super) random: u32,
}

/// The storage of the journal.
pub(super) enum Storage {
    Folder(Files),
    Database(Arc<dyn SharedJournal>),
}

/// The contents of a data folder.
pub(super) struct Files {
    pub(super) path: PathBuf,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) table: Arc<dyn Table>,
    pub(super) executor: DiskExecutor,
}

/// Opens a participant. Has no type parameters, so that it is compiled here and not in each service.
pub(super) fn assemble(
    options: ParticipantOptions,
    environment: Environment,
    storage: Storage,
    manager: Arc<dyn AnyResourceManager>,
) -> BoxFuture<'static, Result<Participant, StartError>> {
    Box::pin(async move {
        let assembly = Assembly::new(options, environment, manager)?;
        let inner = match storage {
            Storage::Folder(files) => assembly.with_folder(files).await?,
            Storage::Database(journal) => assembly.with_database(journal)?,
        };
        let inner = Arc::new(inner);
        Ok(Participant { inner })
    })
}

/// The checked options, and the components that exist before the journal is open.
struct Assembly {
    options: Arc<ParticipantOptions>,
    address: Address,
    environment: Environment,
    manager: Arc<dyn AnyResourceManager>,
    client: Client,
    identity: IdentityHeader,
    lifecycle: Arc<Lifecycle>,
    jitter: Arc<Jitter>,
}

/// The components around the resource manager, on which a journal is built.
struct ManagerComponents {
    counters: Arc<Counters>,
    stuck: Arc<StuckBranches>,
    supervisor: Arc<CallSupervisor>,
    restorer: Arc<PromiseRestorer>,
    calls: Arc<ResourceCalls>,
    ended: Arc<EndedTransactions>,
}

impl Assembly {
    /// Checks the options, before the journal is touched.
    fn new(
        mut options: ParticipantOptions,
        mut environment: Environment,
        manager: Arc<dyn AnyResourceManager>,
    ) -> Result<Self, StartError> {
        let address = options.address.parse::<Address>()?;
        options.address = address.to_string();
        for timeout in [
            &mut options.vote_margin,
            &mut options.acknowledge_within,
            &mut options.ready_within,
            &mut options.shutdown_patience,
        ] {
            *timeout = MAX_TIMEOUT.min(*timeout);
        }
        // Zero would refuse every decision.
        options.waiters_per_branch = options.waiters_per_branch.max(1);
        if options.redo_bytes == usize::MAX {
            options.redo_bytes = usize::try_from(options.segment_bytes / 2).unwrap_or(usize::MAX / 2);
        }
        match &options.credentials {
            Some(credentials) => {
                check_certificate(&options, credentials)?;
                environment.connector = Arc::new(TlsConnector::new(credentials.clone(), PlainText::Refused));
            }
            None if !address.is_loopback() => tracing::warn!(
                participant = %options.name,
                "connections are neither encrypted nor authenticated: any program that reaches this participant can send it \
                 decisions. Use ParticipantOptions::with_credentials"
            ),
            None => {}
        }
        let identity = IdentityHeader::of(Caller::Participant);
        let client_options =
            ClientOptions::new(options.cluster.clone(), options.coordinators.iter().cloned());
        Ok(Self {
            client: Client::of_participant(client_options, environment.connector.as_ref(), identity.clone())?,
            jitter: Arc::new(Jitter::new(environment.seed)),
            lifecycle: Arc::new(Lifecycle::new()),
            options: Arc::new(options),
            address,
            environment,
            manager,
            identity,
        })
    }

    async fn with_folder(self, files: Files) -> Result<Inner, StartError> {
        let (store, writer, replayed, start) = self.open_store(&files).await?;
        let recovered = replayed.in_doubt.iter();
        let recovered = recovered.map(|promise| promise.branch.transaction()).collect();
        let stuck = StuckBranches::new(self.options.name.clone(), recovered, replayed.previous_errors);
        let manager = self.manager_components(stuck, Some((Arc::clone(&store), files.executor)));
        let binding = self.manager.binding_table().map(|table| {
            let file = BindingFile::new(files.disk, files.executor);
            let (supervisor, counters) = (&manager.supervisor, &manager.counters);
            Arc::new(BindingGuard::new(
                &self.options,
                table,
                file,
                supervisor,
                &self.lifecycle,
                counters,
            ))
        });
        let journal = FolderJournal {
            store: Arc::clone(&store),
            cluster: self.options.cluster.clone(),
            start,
            calls: Arc::clone(&manager.calls),
            binding: binding.clone(),
            ended: Arc::clone(&manager.ended),
            lifecycle: Arc::clone(&self.lifecycle),
            disk_executor: files.executor,
        };
        let dependencies = self.dependencies(manager, Arc::new(journal), start.generation);
        let branches = Arc::new(Branches::new(&dependencies));
        spawn_folder_tasks(&store, &dependencies, files.executor);
        let backend = Backend::Folder(FolderBackend {
            recovery: Arc::new(BranchRecovery::new(
                &branches,
                &dependencies,
                &store,
                binding.clone(),
            )),
            store,
            writer: Mutex::new(Some(writer)),
            disk_executor: files.executor,
            registration_position: start.position,
            binding,
        });
        Ok(self.launch(dependencies, branches, backend, replayed.in_doubt))
    }

    /// Replays the journal, and durably records the next generation in it. Returns that generation, with the
    /// position that it registers.
    async fn open_store(
        &self,
        files: &Files,
    ) -> Result<(Arc<Store>, RunningWriter, ReplayResult, Witness), StartError> {
        let (options, disk) = (Arc::clone(&self.options), Arc::clone(&files.disk));
        let table = BranchTable::new(Arc::clone(&files.table));
        let opened = run_blocking(files.executor, move || Store::open(&options, disk, table));
        let (store, writer, replayed) = opened.await?;
        self.identity.set(store.identity());
        let lifecycle = Arc::clone(&self.lifecycle);
        store.on_failure(move |reason| lifecycle.stop(reason));
        let writer = RunningWriter::start(writer, files.executor).map_err(|source| StartError::Data {
            path: files.path.clone(),
            source,
        })?;
        let generation = replayed.generation.next(self.environment.random);
        store.record_start(&self.options, generation).await?;
        let start = Witness {
            generation,
            position: replayed.registration_position,
        };
        Ok((Arc::new(store), writer, replayed, start))
    }

    fn with_database(self, journal: Arc<dyn SharedJournal>) -> Result<Inner, StartError> {
        let (options, Environment { connector, clock, .. }) = (&self.options, &self.environment);
        if self.address.is_unspecified() {
            let address = options.address.clone();
            return Err(StartError::NoHost { address });
        }
        let (cluster, name) = (options.cluster.clone(), options.name.clone());
        let stuck = StuckBranches::new(name.clone(), Default::default(), Default::default());
        let peers = Peers::new(
            cluster,
            self.identity.clone(),
            name,
            Arc::clone(connector),
            Arc::clone(clock),
        );
        let client =
            SharedJournalClient::new(journal, peers, options, Arc::clone(clock), self.identity.clone());
        let manager = self.manager_components(stuck, None);
        let journal = DatabaseJournal::new(
            client,
            &manager.calls,
            &manager.supervisor,
            &manager.ended,
            &self.lifecycle,
        );
        let journal = Arc::new(journal);
        // A process without a folder cannot count its starts; the random bits tell it from its peers and
        // predecessors.
        let generation = Generation::default().next(self.environment.random);
        let dependencies = self.dependencies(manager, Arc::clone(&journal) as _, generation);
        let branches = Arc::new(Branches::new(&dependencies));
        let backend = Backend::Database(DatabaseBackend {
            branches: Arc::new(SharedBranches::new(&branches, &journal, &dependencies)),
            heartbeats: Arc::new(Heartbeats::new(&branches, journal.client(), &dependencies)),
        });
        Ok(self.launch(dependencies, branches, backend, Vec::new()))
    }

    fn manager_components(
        &self,
        stuck: StuckBranches,
        store: Option<(Arc<Store>, DiskExecutor)>,
    ) -> ManagerComponents {
        let (options, lifecycle) = (&self.options, &self.lifecycle);
        let (counters, stuck) = (Arc::new(Counters::new(&options.name)), Arc::new(stuck));
        let supervisor =
            CallSupervisor::new(lifecycle, &counters, &self.jitter, options.retry_pause_max, store);
        let supervisor = Arc::new(supervisor);
        let restorer = Arc::new(PromiseRestorer::new(
            &self.manager,
            &supervisor,
            &stuck,
            lifecycle,
        ));
        let manager = Arc::clone(&self.manager);
        let calls = ResourceCalls::new(
            manager,
            &supervisor,
            &restorer,
            &stuck,
            lifecycle,
            options.redo_bytes,
        );
        ManagerComponents {
            counters,
            stuck,
            supervisor,
            restorer,
            calls: Arc::new(calls),
            ended: Arc::default(),
        }
    }

    /// The components that the branches depend on.
    fn dependencies(
        &self,
        manager: ManagerComponents,
        journal: Arc<dyn BranchJournal>,
        generation: Generation,
    ) -> Dependencies {
        let options = &self.options;
        Dependencies {
            options: Arc::clone(options),
            generation,
            journal,
            calls: manager.calls,
            supervisor: manager.supervisor,
            restorer: manager.restorer,
            stuck: manager.stuck,
            ended: manager.ended,
            lock_waits: Arc::default(),
            pending_sync: Arc::new(PendingSync::new(options.in_flight)),
            in_doubt: Arc::new(BranchesInDoubt::new(options.inquiry_after)),
            lifecycle: Arc::clone(&self.lifecycle),
            counters: manager.counters,
            clock: Arc::clone(&self.environment.clock),
            tasks: TaskTracker::new(),
        }
    }

    /// Spawns the tasks of the branch registry. `promises` are the branches for recovery.
    fn launch(
        self,
        dependencies: Dependencies,
        branches: Arc<Branches>,
        backend: Backend,
        promises: Vec<RecoveredBranch>,
    ) -> Inner {
        let set_aside = SetAsideBranches::new(&branches, &dependencies);
        let commit_syncer = Arc::new(CommitSyncer::new(&branches, &dependencies));
        spawn_tasks(&branches, &dependencies);
        spawn_supervised(&self.lifecycle, Arc::clone(&commit_syncer).run());
        spawn_supervised(
            &self.lifecycle,
            WaitReporter::new(&self.client, &dependencies).run(),
        );
        self.spawn_observer(&branches, &dependencies);
        let (check, write) = match &backend {
            Backend::Folder(FolderBackend { binding: None, .. }) => (DatabaseCheck::None, ProbeWrite::None),
            Backend::Folder(FolderBackend {
                binding: Some(binding),
                ..
            }) => (
                DatabaseCheck::Promises(Arc::new(PromiseCheck::new(&branches, binding, &dependencies))),
                ProbeWrite::Binding(Arc::clone(binding)),
            ),
            Backend::Database(database) => (
                DatabaseCheck::SharedJournal(Arc::clone(&database.branches)),
                ProbeWrite::Heartbeat(Arc::clone(&database.heartbeats)),
            ),
        };
        let router = MessageRouter::new(&branches, check, set_aside.clone(), &dependencies);
        Inner {
            options: self.options,
            generation: dependencies.generation,
            backend,
            router: Arc::new(router),
            write_probe: Arc::new(WriteProbe::new(write, &dependencies.journal, &self.lifecycle)),
            set_aside,
            commit_syncer,
            supervisor: dependencies.supervisor,
            stuck: dependencies.stuck,
            ended_transactions: dependencies.ended,
            branches,
            in_doubt: dependencies.in_doubt,
            bad_context_log: LogLimiter::default(),
            lifecycle: self.lifecycle,
            counters: dependencies.counters,
            jitter: self.jitter,
            clock: self.environment.clock,
            client: self.client,
            identity: self.identity,
            tasks: dependencies.tasks,
            promises: Mutex::new(Some(promises)),
            recovered: watch::Sender::new(false),
            recovery_error: Mutex::default(),
            is_ending: AtomicBool::new(false),
            ended: watch::Sender::new(false),
        }
    }

    fn spawn_observer(&self, branches: &Arc<Branches>, dependencies: &Dependencies) {
        let observer = observe(
            dependencies.counters.metrics.gauges(),
            self.options.credentials.clone(),
            Arc::downgrade(branches),
            Arc::clone(&dependencies.in_doubt),
            Arc::clone(&self.lifecycle),
            Arc::clone(&self.environment.clock),
        );
        spawn_supervised(&self.lifecycle, observer);
    }
}

fn check_certificate(options: &ParticipantOptions, credentials: &Credentials) -> Result<(), StartError> {
    let found = credentials.principal();
    let expected = Role::Participant(options.name.clone());
    if *found.cluster() == options.cluster && *found.role() == expected {
        return Ok(());
    }
    Err(StartError::OtherCertificate {
        found: found.to_string(),
        expected: format!("spiffe://{}/{expected}", options.cluster),
    })
}
