//! The constructors of a participant, and the real disk, table and network that they use by default.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use unanimo_journal::RealDisk;
use unanimo_table::{PackedTable, SledOptions, SledTable, Table, WriteBackTable};
use unanimo_transport::{SystemClock, TcpConnector};

use super::Participant;
use super::assemble::{Environment, Files, Storage, assemble};
use crate::blocking::on_blocking_thread;
use crate::lifecycle::StartGuard;
use crate::resource_manager::AnyResourceManager;
use crate::shared_journal::SharedJournal;
use crate::{DiskExecutor, ParticipantOptions, Parts, ResourceManager, StartError};

impl Participant {
    /// Starts with the real disk, sled and TCP. On return the holds of all prepared branches are restored,
    /// and messages are answered. Branches whose holds cannot be restored are [listed](Self::stuck_branches).
    ///
    /// Waits for the resource manager while it is unavailable, but not for the coordinators: registration,
    /// and inquiries about branches in doubt, run in the background. New transactions are refused with a
    /// retry hint until the participant is [`ready`](Self::ready). [`spawn`](Self::spawn) starts, serves and
    /// waits for that in one call.
    ///
    /// Dropping the future cancels the start. The data folder is released soon after, so the caller may
    /// retry.
    ///
    /// # Errors
    ///
    /// [`StartError`]; no message was answered.
    pub async fn start(
        options: ParticipantOptions,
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
        options: ParticipantOptions,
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
        options: ParticipantOptions,
        manager: impl ResourceManager,
    ) -> Result<Self, StartError> {
        Self::open_dyn(options, Arc::new(manager)).await
    }

    /// [`open`](Self::open) without type parameters, so that it is compiled here and not in each service.
    fn open_dyn(
        options: ParticipantOptions,
        manager: Arc<dyn AnyResourceManager>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            options.check()?;
            let environment = real_environment(&options);
            // Checked before the folder is created, which a container without a volume may not allow.
            let path = match JournalLocation::of(&options, manager.as_ref())? {
                JournalLocation::Folder(path) => path,
                JournalLocation::Database(journal) => {
                    return assemble(options, environment, Storage::Database(journal), manager).await;
                }
            };
            let folder = path.clone();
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
            // Finished branches are written to a memtable first, because the journal restores those that a
            // crash loses. Keys arrive in order, so they pack well.
            let (table, writer) = WriteBackTable::new(Arc::new(PackedTable::new(Arc::clone(&backing) as _)));
            let table = Arc::new(table);
            writer.spawn().map_err(|source| StartError::Data {
                path: path.clone(),
                source,
            })?;
            if let Some(set_aside) = &opened.set_aside {
                tracing::warn!(
                    participant = %options.name,
                    set_aside = %set_aside.display(),
                    "branch table damaged; rebuilding it from the journal"
                );
            }
            let files = Files {
                path,
                disk: Arc::new(disk),
                table: Arc::clone(&table) as _,
                executor: DiskExecutor::Threads,
            };
            let participant = assemble(options, environment, Storage::Folder(files), manager).await?;
            if opened.set_aside.is_some() {
                let guard = StartGuard::new(&participant.inner.lifecycle);
                on_blocking_thread(move || table.checkpoint().and_then(|()| backing.rebuilt())).await?;
                guard.disarm();
            }
            Ok(participant)
        })
    }

    /// Like [`open`](Self::open), with injected [`Parts`].
    ///
    /// # Errors
    ///
    /// [`StartError`].
    pub async fn open_with(
        options: ParticipantOptions,
        parts: Parts,
        manager: impl ResourceManager,
    ) -> Result<Self, StartError> {
        let manager: Arc<dyn AnyResourceManager> = Arc::new(manager);
        let storage = match JournalLocation::of(&options, manager.as_ref())? {
            JournalLocation::Folder(path) => Storage::Folder(Files {
                path,
                disk: parts.disk,
                table: parts.table,
                executor: parts.writing,
            }),
            JournalLocation::Database(journal) => Storage::Database(journal),
        };
        let environment = Environment {
            connector: parts.connector,
            clock: parts.clock,
            seed: parts.seed,
            random: parts.random,
        };
        assemble(options, environment, storage, manager).await
    }
}

/// Where the journal is. The options and the resource manager have to agree on it.
enum JournalLocation {
    Folder(PathBuf),
    Database(Arc<dyn SharedJournal>),
}

impl JournalLocation {
    fn of(options: &ParticipantOptions, manager: &dyn AnyResourceManager) -> Result<Self, StartError> {
        match (options.data.clone(), manager.shared_journal()) {
            // The files would go to the working directory, and the next start may have another one.
            (Some(path), _) if path.as_os_str().is_empty() => {
                let remedy = "its path is empty: name a folder, or use ParticipantOptions::without_folder";
                let source = io::Error::new(io::ErrorKind::InvalidInput, remedy);
                Err(StartError::Data { path, source })
            }
            (Some(_), None) if options.expects_database() && manager.binding_table().is_none() => {
                let method = "binding_table";
                Err(StartError::NotForwarded { method })
            }
            (Some(path), None) => Ok(Self::Folder(path)),
            (None, Some(journal)) => Ok(Self::Database(journal)),
            (Some(_), Some(_)) => Err(StartError::TwoJournals),
            (None, None) => Err(StartError::NoJournal),
        }
    }
}

fn real_environment(options: &ParticipantOptions) -> Environment {
    Environment {
        connector: Arc::new(TcpConnector::allow_plain_text(options.allow_plain_text)),
        clock: SystemClock::shared(),
        seed: rand::random(),
        random: rand::random(),
    }
}
