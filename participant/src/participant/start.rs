//! Opens a participant: its disk, its journal, and its background tasks.

use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use unanimo_client::{Client, ClientOptions};
use unanimo_core::Address;
use unanimo_core::access::Role;
use unanimo_core::table::Witness;
use unanimo_journal::{RealDisk, RunningWriter};
use unanimo_proto::identity::{Caller, IdentityHeader};
use unanimo_proto::transport::{Credentials, PlainText, SystemClock, TcpConnector, TlsConnector};
use unanimo_table::{PackedTable, SledOptions, SledTable, Table, WriteBackTable};

use super::{Inner, Participant};
use crate::background::spawn_tasks;
use crate::backoff::Jitter;
use crate::blocking::{on_blocking_thread, run_blocking};
use crate::branch::{
    BranchRecovery, Branches, BranchesInDoubt, CommitSyncer, Dependencies, MessageRouter, SetAsideBranches,
    SharedBranches,
};
use crate::lifecycle::{Lifecycle, StartGuard, spawn_watched};
use crate::observer::observe;
use crate::peers::Peers;
use crate::resource_manager::{
    AnyResourceManager, CallSupervisor, HoldRestorer, PendingSync, ResourceCalls, SharedCalls, StuckBranches,
};
use crate::statistics::Counters;
use crate::storage::{BranchTable, RecentEnds, Store, VolatileDisk};
use crate::{DiskExecutor, ParticipantOptions, Parts, ResourceManager, StartError, StartOptions};

impl Participant {
    /// Starts with the real disk, sled and TCP. On return the holds of all prepared branches are restored, and messages are
    /// answered. Branches whose holds cannot be restored are [listed](Self::stuck_branches).
    ///
    /// Waits for the resource manager while it is unavailable, but not for the coordinators: registration, and inquiries about
    /// branches in doubt, run in the background. New transactions are refused with a retry hint until the registration is
    /// confirmed.
    ///
    /// Dropping the future cancels the start. The data folder is released soon after, so the caller may retry.
    ///
    /// # Errors
    ///
    /// [`StartError`]; no message was answered.
    pub async fn start(
        options: impl Into<StartOptions>,
        manager: impl ResourceManager,
    ) -> Result<Self, StartError> {
        Self::open(options, manager).await?.recover_or_stop().await
    }

    /// Like [`start`](Self::start), with injected [`Parts`].
    ///
    /// # Errors
    ///
    /// [`StartError`]; no message was answered.
    pub async fn start_with(
        options: impl Into<StartOptions>,
        parts: Parts,
        manager: impl ResourceManager,
    ) -> Result<Self, StartError> {
        Self::open_with(options, parts, manager)
            .await?
            .recover_or_stop()
            .await
    }

    /// Recovers. If that fails or is cancelled the participant stops, because the caller has no handle to
    /// stop it.
    async fn recover_or_stop(self) -> Result<Self, StartError> {
        let guard = StartGuard::new(&self.inner.lifecycle);
        self.recover().await?;
        guard.disarm();
        Ok(self)
    }

    /// The first half of [`start`](Self::start), for a service that wants to listen while it recovers: opens
    /// the journal and records the start. Until [`recover`](Self::recover) has returned, messages are refused
    /// as recovering.
    ///
    /// # Errors
    ///
    /// [`StartError`].
    pub async fn open(
        options: impl Into<StartOptions>,
        manager: impl ResourceManager,
    ) -> Result<Self, StartError> {
        Self::open_dyn(options.into(), Arc::new(manager)).await
    }

    /// [`open`](Self::open) without type parameters, so that it is compiled here and not in each service.
    fn open_dyn(
        start: StartOptions,
        manager: Arc<dyn AnyResourceManager>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let options = &start.options;
            if !options.has_folder() {
                return Self::open_without_folder(start, manager).await;
            }
            let folder = options.data.clone();
            let opened = on_blocking_thread(move || -> Result<_, StartError> {
                let data = |source| StartError::Data {
                    path: folder.clone(),
                    source,
                };
                let disk = RealDisk::open(folder.join("journal")).map_err(data)?;
                let opened = SledTable::open(folder.join("branches"), SledOptions::new("packed branch"))?;
                Ok((disk, opened))
            });
            let (disk, opened) = opened.await?;
            let beneath = Arc::new(opened.table);
            // Finished branches are written to memory first, because the journal restores those that a crash loses. Keys arrive in order,
            // which packs well.
            let (table, writer) = WriteBackTable::new(Arc::new(PackedTable::new(Arc::clone(&beneath) as _)));
            let table = Arc::new(table);
            writer.spawn().map_err(|source| StartError::Data {
                path: options.data.clone(),
                source,
            })?;
            if let Some(set_aside) = &opened.set_aside {
                tracing::warn!(
                    participant = %options.name,
                    set_aside = %set_aside.display(),
                    "branch table damaged; rebuilding it from the journal"
                );
            }
            let clock = SystemClock::shared();
            let parts = Parts {
                disk: Arc::new(disk),
                table: Arc::clone(&table) as _,
                connector: TcpConnector::shared(),
                seed: rand::random(),
                random: rand::random(),
                clock,
                writing: DiskExecutor::Threads,
            };
            let participant = Self::open_with_dyn(start, parts, manager).await?;
            if opened.set_aside.is_some() {
                let guard = StartGuard::new(&participant.inner.lifecycle);
                on_blocking_thread(move || table.checkpoint().and_then(|()| beneath.rebuilt())).await?;
                guard.disarm();
            }
            Ok(participant)
        })
    }

    /// [`open`](Self::open) for a participant whose journal is in its service's database.
    async fn open_without_folder(
        start: StartOptions,
        manager: Arc<dyn AnyResourceManager>,
    ) -> Result<Self, StartError> {
        if manager.shared_journal().is_none() {
            return Err(StartError::NoJournal);
        }
        let parts = Parts {
            disk: Arc::new(VolatileDisk::default()),
            table: Arc::new(RecentEnds::default()),
            connector: TcpConnector::shared(),
            seed: rand::random(),
            random: rand::random(),
            clock: SystemClock::shared(),
            writing: DiskExecutor::Threads,
        };
        Self::open_with_dyn(start, parts, manager).await
    }

    /// Like [`open`](Self::open), with injected [`Parts`].
    ///
    /// # Errors
    ///
    /// [`StartError`].
    pub async fn open_with(
        options: impl Into<StartOptions>,
        parts: Parts,
        manager: impl ResourceManager,
    ) -> Result<Self, StartError> {
        Self::open_with_dyn(options.into(), parts, Arc::new(manager)).await
    }

    /// [`open_with`](Self::open_with) without type parameters.
    fn open_with_dyn(
        start: StartOptions,
        mut parts: Parts,
        manager: Arc<dyn AnyResourceManager>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let StartOptions {
                mut options,
                credentials,
            } = start;
            let address = options.address.parse::<Address>()?;
            options.address = address.to_string();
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
            // The options decide this and not the parts, because a simulation injects its own parts.
            let journal = match options.has_folder() {
                true => None,
                false => manager.shared_journal(),
            };
            if journal.is_some() && address.is_unspecified() {
                let address = options.address;
                return Err(StartError::NoHost { address });
            }
            let client_options =
                ClientOptions::new(options.cluster.clone(), options.coordinators.iter().cloned());
            let identity = IdentityHeader::of(Caller::Participant);
            let client = Client::of_participant(client_options, parts.connector.as_ref(), identity.clone())?;
            let options = Arc::new(options);
            let (store, writer, replayed) = {
                let (options, disk) = (Arc::clone(&options), parts.disk);
                let table = BranchTable::new(parts.table);
                run_blocking(parts.writing, move || Store::open(&options, disk, table)).await?
            };
            let store = Arc::new(store);
            identity.set(store.identity());
            let lifecycle = Arc::new(Lifecycle::new());
            let to_stop = Arc::clone(&lifecycle);
            store.on_failure(move |reason| to_stop.stop(reason));
            let writers = RunningWriter::start(writer, parts.writing).map_err(|source| StartError::Data {
                path: options.data.clone(),
                source,
            })?;
            let generation = replayed.generation.next(parts.random);
            store.record_start(&options, generation).await?;
            let start = Witness {
                generation,
                position: replayed.reach,
            };
            let counters = Arc::new(Counters::new(&options.name));
            let jitter = Arc::new(Jitter::new(parts.seed));
            let in_doubt = Arc::new(BranchesInDoubt::new(options.inquiry_after));
            let tasks = TaskTracker::new();
            let recovered = replayed
                .in_doubt
                .iter()
                .map(|promise| promise.branch.transaction());
            let stuck = StuckBranches::new(options.name.clone(), recovered.collect(), replayed.failed_before);
            let stuck = Arc::new(stuck);
            let max_backoff = options.retry_pause_max;
            let supervisor =
                CallSupervisor::new(&lifecycle, &counters, &jitter, max_backoff, &store, parts.writing);
            let supervisor = Arc::new(supervisor);
            let restorer = Arc::new(HoldRestorer::new(&manager, &supervisor, &stuck, &lifecycle));
            let shared = journal.map(|journal| {
                let (name, clock) = (options.name.clone(), Arc::clone(&parts.clock));
                let (cluster, connector) = (options.cluster.clone(), Arc::clone(&parts.connector));
                let peers = Peers::new(cluster, name.clone(), connector, Arc::clone(&clock));
                Arc::new(SharedCalls::new(journal, peers, name, clock))
            });
            let calls = ResourceCalls::new(
                manager,
                shared,
                &supervisor,
                &restorer,
                &stuck,
                &lifecycle,
                options.redo_bytes,
            );
            let dependencies = Dependencies {
                options: Arc::clone(&options),
                start,
                store: Arc::clone(&store),
                calls: Arc::new(calls),
                supervisor,
                restorer,
                stuck,
                ended: Arc::default(),
                pending_sync: Arc::new(PendingSync::new(options.in_flight)),
                in_doubt: Arc::clone(&in_doubt),
                lifecycle: Arc::clone(&lifecycle),
                counters: Arc::clone(&counters),
                clock: Arc::clone(&parts.clock),
                tasks: tasks.clone(),
            };
            let branches = Arc::new(Branches::new(&dependencies));
            let shared_branches = SharedBranches::new(&branches, &dependencies).map(Arc::new);
            let set_aside = SetAsideBranches::new(&branches, &dependencies);
            let commit_syncer = Arc::new(CommitSyncer::new(&branches, &dependencies));
            spawn_tasks(&branches, &dependencies, parts.writing);
            spawn_watched(&lifecycle, Arc::clone(&commit_syncer).run());
            spawn_watched(
                &lifecycle,
                observe(
                    counters.metrics.gauges(),
                    credentials.clone(),
                    Arc::downgrade(&branches),
                    Arc::clone(&in_doubt),
                    Arc::clone(&lifecycle),
                    Arc::clone(&parts.clock),
                ),
            );
            Ok(Self {
                inner: Arc::new(Inner {
                    options,
                    credentials,
                    generation,
                    reach: start.position,
                    store,
                    router: Arc::new(MessageRouter::new(
                        &branches,
                        shared_branches.clone(),
                        set_aside.clone(),
                        &dependencies,
                    )),
                    set_aside,
                    commit_syncer,
                    recovery: Arc::new(BranchRecovery::new(&branches, &dependencies)),
                    calls: dependencies.calls,
                    supervisor: dependencies.supervisor,
                    stuck: dependencies.stuck,
                    ended_transactions: dependencies.ended,
                    branches,
                    shared_branches,
                    in_doubt,
                    lifecycle,
                    counters,
                    jitter,
                    clock: parts.clock,
                    client,
                    identity,
                    writing: parts.writing,
                    tasks,
                    promises: Mutex::new(Some(replayed.in_doubt)),
                    recovered: watch::Sender::new(false),
                    recovery_error: Mutex::default(),
                    writers: Mutex::new(Some(writers)),
                    ended: watch::Sender::new(false),
                }),
            })
        })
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
