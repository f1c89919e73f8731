//! The constructors of a participant, and the real disk, table and network that they use by default.

use std::sync::Arc;

use futures::future::BoxFuture;
use unanimo_journal::{Disk, RealDisk};
use unanimo_proto::transport::{SystemClock, TcpConnector};
use unanimo_table::{PackedTable, SledOptions, SledTable, Table, WriteBackTable};

use super::Participant;
use super::assemble::assemble;
use crate::blocking::on_blocking_thread;
use crate::lifecycle::StartGuard;
use crate::resource_manager::AnyResourceManager;
use crate::storage::{RecentOutcomes, VolatileDisk};
use crate::{DiskExecutor, Parts, ResourceManager, StartError, StartOptions};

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
            // Checked before the folder is created, which a container without a volume may not allow.
            if manager.shared_journal().is_some() {
                return Err(StartError::TwoJournals);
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
            let backing = Arc::new(opened.table);
            // Finished branches are written to a memtable first, because the journal restores those that a crash loses. Keys arrive in
            // order, so they pack well.
            let (table, writer) = WriteBackTable::new(Arc::new(PackedTable::new(Arc::clone(&backing) as _)));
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
            let parts = real_parts(Arc::new(disk), Arc::clone(&table) as _);
            let participant = assemble(start, parts, manager).await?;
            if opened.set_aside.is_some() {
                let guard = StartGuard::new(&participant.inner.lifecycle);
                on_blocking_thread(move || table.checkpoint().and_then(|()| backing.rebuilt())).await?;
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
        let parts = real_parts(
            Arc::new(VolatileDisk::default()),
            Arc::new(RecentOutcomes::default()),
        );
        assemble(start, parts, manager).await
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
        assemble(options.into(), parts, Arc::new(manager)).await
    }
}

/// The real network, clock and threads, with this storage.
fn real_parts(disk: Arc<dyn Disk>, table: Arc<dyn Table>) -> Parts {
    Parts {
        disk,
        table,
        connector: TcpConnector::shared(),
        seed: rand::random(),
        random: rand::random(),
        clock: SystemClock::shared(),
        writing: DiskExecutor::Threads,
    }
}
