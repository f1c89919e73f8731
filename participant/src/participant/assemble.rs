//! Builds a participant from its [`Parts`]: checks the options, replays the journal, connects the components, and spawns the
//! background tasks.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use unanimo_client::{Client, ClientOptions};
use unanimo_core::Address;
use unanimo_core::access::Role;
use unanimo_core::table::Witness;
use unanimo_journal::RunningWriter;
use unanimo_proto::identity::{Caller, IdentityHeader};
use unanimo_proto::transport::{Credentials, PlainText, TlsConnector};
use unanimo_trace::FailureLog;

use super::{Inner, Participant};
use crate::background::spawn_tasks;
use crate::backoff::Jitter;
use crate::blocking::run_blocking;
use crate::branch::{
    BranchRecovery, Branches, BranchesInDoubt, CommitSyncer, Dependencies, MessageRouter, SetAsideBranches,
    SharedBranches,
};
use crate::heartbeats::Heartbeats;
use crate::lifecycle::{Lifecycle, spawn_supervised};
use crate::observer::observe;
use crate::peers::Peers;
use crate::resource_manager::{
    AnyResourceManager, BindingFile, BindingGuard, CallSupervisor, HoldRestorer, PendingSync, ResourceCalls,
    SharedJournalClient, StuckBranches,
};
use crate::statistics::Counters;
use crate::storage::{BranchTable, ReplayResult, Store};
use crate::{ParticipantOptions, Parts, StartError, StartOptions};

/// Cap on configured timeouts, because adding `Duration::MAX` to an `Instant` overflows.
const MAX_TIMEOUT: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Opens a participant. Has no type parameters, so that it is compiled here and not in each service.
pub(super) fn assemble(
    start: StartOptions,
    parts: Parts,
    manager: Arc<dyn AnyResourceManager>,
) -> BoxFuture<'static, Result<Participant, StartError>> {
    Box::pin(async move {
        let assembly = Assembly::new(start, parts, manager)?;
        let storage = assembly.open_storage().await?;
        let inner = Arc::new(assembly.launch(storage));
        Ok(Participant { inner })
    })
}

/// The checked options, and the components that exist before the journal is open.
struct Assembly {
    options: Arc<ParticipantOptions>,
    credentials: Option<Credentials>,
    parts: Parts,
    manager: Arc<dyn AnyResourceManager>,
    /// None with a data folder.
    shared_journal_client: Option<Arc<SharedJournalClient>>,
    client: Client,
    identity: IdentityHeader,
    lifecycle: Arc<Lifecycle>,
    jitter: Arc<Jitter>,
}

/// A replayed journal that has recorded this start.
struct OpenStorage {
    store: Arc<Store>,
    writer: RunningWriter,
    start: Witness,
    replayed: ReplayResult,
}

impl Assembly {
    /// Checks the options, before the journal is touched.
    fn new(
        start: StartOptions,
        mut parts: Parts,
        manager: Arc<dyn AnyResourceManager>,
    ) -> Result<Self, StartError> {
        let StartOptions {
            mut options,
            credentials,
        } = start;
        let address = options.address.parse::<Address>()?;
        options.address = address.to_string();
        for timeout in [
            &mut options.vote_margin,
            &mut options.acknowledge_within,
            &mut options.shutdown_patience,
        ] {
            *timeout = MAX_TIMEOUT.min(*timeout);
        }
        // Zero would refuse every decision.
        options.waiters_per_branch = options.waiters_per_branch.max(1);
        if options.redo_bytes == usize::MAX {
            options.redo_bytes = usize::try_from(options.segment_bytes / 2).unwrap_or(usize::MAX / 2);
        }
        match &credentials {
            Some(credentials) => {
                check_certificate(&options, credentials)?;
                parts.connector = Arc::new(TlsConnector::new(credentials.clone(), PlainText::Refused));
            }
            None if !address.is_loopback() => tracing::warn!(
                participant = %options.name,
                "connections are neither encrypted nor authenticated: any program that reaches this participant can send it \
                 decisions. Use ParticipantOptions::with_credentials"
            ),
            None => {}
        }
        let identity = IdentityHeader::of(Caller::Participant);
        let shared_journal_client = shared_journal_client(&options, &parts, manager.as_ref(), &identity)?;
        if shared_journal_client.is_some() && address.is_unspecified() {
            let address = options.address;
            return Err(StartError::NoHost { address });
        }
        let client_options =
            ClientOptions::new(options.cluster.clone(), options.coordinators.iter().cloned());
        Ok(Self {
            client: Client::of_participant(client_options, parts.connector.as_ref(), identity.clone())?,
            jitter: Arc::new(Jitter::new(parts.seed)),
            lifecycle: Arc::new(Lifecycle::new()),
            options: Arc::new(options),
            credentials,
            parts,
            manager,
            shared_journal_client,
            identity,
        })
    }

    /// Replays the journal, and durably records the next generation in it.
    async fn open_storage(&self) -> Result<OpenStorage, StartError> {
        let (options, disk) = (Arc::clone(&self.options), Arc::clone(&self.parts.disk));
        let table = BranchTable::new(Arc::clone(&self.parts.table));
        let opened = run_blocking(self.parts.writing, move || Store::open(&options, disk, table));
        let (store, writer, replayed) = opened.await?;
        let store = Arc::new(store);
        self.identity.set(store.identity());
        let lifecycle = Arc::clone(&self.lifecycle);
        store.on_failure(move |reason| lifecycle.stop(reason));
        let writer = RunningWriter::start(writer, self.parts.writing).map_err(|source| StartError::Data {
            path: self.options.data.clone(),
            source,
        })?;
        let generation = replayed.generation.next(self.parts.random);
        store.record_start(&self.options, generation).await?;
        let start = Witness {
            generation,
            position: replayed.registration_position,
        };
        Ok(OpenStorage {
            store,
            writer,
            start,
            replayed,
        })
    }

    /// Builds the components that the branches depend on.
    fn build_dependencies(&self, storage: &mut OpenStorage) -> Dependencies {
        let Self {
            options,
            lifecycle,
            jitter,
            ..
        } = self;
        let OpenStorage { store, replayed, .. } = storage;
        let counters = Arc::new(Counters::new(&options.name));
        let recovered = replayed
            .in_doubt
            .iter()
            .map(|promise| promise.branch.transaction());
        let previous_errors = std::mem::take(&mut replayed.previous_errors);
        let stuck = Arc::new(StuckBranches::new(
            options.name.clone(),
            recovered.collect(),
            previous_errors,
        ));
        let (max_backoff, disk_executor) = (options.retry_pause_max, self.parts.writing);
        let supervisor = Arc::new(CallSupervisor::new(
            lifecycle,
            &counters,
            jitter,
            max_backoff,
            store,
            disk_executor,
        ));
        let restorer = Arc::new(HoldRestorer::new(&self.manager, &supervisor, &stuck, lifecycle));
        let (manager, shared) = (Arc::clone(&self.manager), self.shared_journal_client.clone());
        let calls = ResourceCalls::new(
            manager,
            shared,
            &supervisor,
            &restorer,
            &stuck,
            lifecycle,
            options.redo_bytes,
        );
        Dependencies {
            options: Arc::clone(options),
            store: Arc::clone(store),
            start: storage.start,
            calls: Arc::new(calls),
            binding: self.build_binding_guard(&supervisor, &counters),
            supervisor,
            restorer,
            stuck,
            ended: Arc::default(),
            pending_sync: Arc::new(PendingSync::new(options.in_flight)),
            in_doubt: Arc::new(BranchesInDoubt::new(options.inquiry_after)),
            lifecycle: Arc::clone(lifecycle),
            counters,
            clock: Arc::clone(&self.parts.clock),
            tasks: TaskTracker::new(),
        }
    }

    fn build_binding_guard(
        &self,
        supervisor: &Arc<CallSupervisor>,
        counters: &Arc<Counters>,
    ) -> Option<Arc<BindingGuard>> {
        let table = self
            .manager
            .binding_table()
            .filter(|_| self.options.has_folder())?;
        let file = BindingFile::new(Arc::clone(&self.parts.disk), self.parts.writing);
        let guard = BindingGuard::new(&self.options, table, file, supervisor, &self.lifecycle, counters);
        Some(Arc::new(guard))
    }

    /// Creates the branch registry and spawns its tasks.
    fn launch(self, mut storage: OpenStorage) -> Inner {
        let dependencies = self.build_dependencies(&mut storage);
        let branches = Arc::new(Branches::new(&dependencies));
        let shared_branches = SharedBranches::new(&branches, &dependencies).map(Arc::new);
        let heartbeats = Heartbeats::new(&branches, &dependencies).map(Arc::new);
        let set_aside = SetAsideBranches::new(&branches, &dependencies);
        let commit_syncer = Arc::new(CommitSyncer::new(&branches, &dependencies));
        spawn_tasks(&branches, &dependencies, self.parts.writing);
        spawn_supervised(&self.lifecycle, Arc::clone(&commit_syncer).run());
        self.spawn_observer(&branches, &dependencies);
        let router = MessageRouter::new(
            &branches,
            shared_branches.clone(),
            set_aside.clone(),
            &dependencies,
        );
        Inner {
            options: self.options,
            credentials: self.credentials,
            generation: storage.start.generation,
            registration_position: storage.start.position,
            store: storage.store,
            router: Arc::new(router),
            set_aside,
            commit_syncer,
            recovery: Arc::new(BranchRecovery::new(&branches, &dependencies)),
            supervisor: dependencies.supervisor,
            stuck: dependencies.stuck,
            ended_transactions: dependencies.ended,
            branches,
            shared_branches,
            heartbeats,
            binding: dependencies.binding,
            in_doubt: dependencies.in_doubt,
            bad_context_log: FailureLog::default(),
            lifecycle: self.lifecycle,
            counters: dependencies.counters,
            jitter: self.jitter,
            clock: self.parts.clock,
            client: self.client,
            identity: self.identity,
            disk_executor: self.parts.writing,
            tasks: dependencies.tasks,
            promises: Mutex::new(Some(storage.replayed.in_doubt)),
            recovered: watch::Sender::new(false),
            recovery_error: Mutex::default(),
            writers: Mutex::new(Some(storage.writer)),
            ended: watch::Sender::new(false),
        }
    }

    fn spawn_observer(&self, branches: &Arc<Branches>, dependencies: &Dependencies) {
        let observer = observe(
            dependencies.counters.metrics.gauges(),
            self.credentials.clone(),
            Arc::downgrade(branches),
            Arc::clone(&dependencies.in_doubt),
            Arc::clone(&self.lifecycle),
            Arc::clone(&self.parts.clock),
        );
        spawn_supervised(&self.lifecycle, observer);
    }
}

/// The calls to the shared journal and to the other processes of this participant. None with a data folder.
fn shared_journal_client(
    options: &ParticipantOptions,
    parts: &Parts,
    manager: &dyn AnyResourceManager,
    identity: &IdentityHeader,
) -> Result<Option<Arc<SharedJournalClient>>, StartError> {
    let Some(journal) = manager.shared_journal() else {
        return Ok(None);
    };
    // The options, not `parts`, determine whether there is a folder, because a simulation injects its own parts.
    if options.has_folder() {
        return Err(StartError::TwoJournals);
    }
    let (name, clock) = (options.name.clone(), Arc::clone(&parts.clock));
    let (cluster, connector) = (options.cluster.clone(), Arc::clone(&parts.connector));
    let peers = Peers::new(cluster, identity.clone(), name, connector, Arc::clone(&clock));
    let client = SharedJournalClient::new(journal, peers, options, clock, identity.clone());
    Ok(Some(Arc::new(client)))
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
