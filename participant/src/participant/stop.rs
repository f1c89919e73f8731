//! The graceful shutdown of a participant.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Backend, FolderBackend, Inner, Participant};
use crate::StopReason;
use crate::blocking::run_blocking;
use crate::lifecycle::supervise;

impl Participant {
    /// Resolves when the participant has stopped, with the reason. Unless that is [`StopReason::Shutdown`],
    /// the process should exit with an error, to alert an operator.
    pub fn stopped(&self) -> impl Future<Output = StopReason> + Send + 'static {
        let lifecycle = Arc::clone(&self.inner.lifecycle);
        async move { lifecycle.stopped().await }
    }

    /// Refuses new transactions, and waits until the branches in flight have their decisions, for
    /// [`shutdown_patience`](crate::ParticipantOptions::shutdown_patience) at most. Without a drain, branches
    /// would stay in doubt here, and other members would wait for them. The server has to continue serving
    /// meanwhile. [`shutdown`](Self::shutdown) drains first.
    pub async fn drain(&self) {
        self.inner
            .drain(Instant::now() + self.inner.options.shutdown_patience)
            .await;
    }

    /// The shutdown signal for an application that runs its own server, with the participant's
    /// [`service`](Self::service) among its gRPC services. When `signal` resolves or the participant fails,
    /// the returned future shuts the participant down, and then resolves.
    ///
    /// A server waits for its connections to close, and coordinators keep theirs open until the participant
    /// has stopped. So the server's shutdown never finishes unless the participant shuts down too.
    ///
    /// ```no_run
    /// # async fn serve(participant: unanimo_participant::Participant) -> Result<(), tonic::transport::Error> {
    /// let stop = async { _ = tokio::signal::ctrl_c().await };
    /// tonic::transport::Server::builder()
    ///     .add_service(participant.service())
    ///     .serve_with_shutdown(([0, 0, 0, 0], 7201).into(), participant.shutdown_after(stop))
    ///     .await
    /// # }
    /// ```
    pub fn shutdown_after<S: Future<Output = ()> + Send>(
        &self,
        signal: S,
    ) -> impl Future<Output = ()> + Send + use<S> {
        let participant = self.clone();
        async move {
            // Both are cancel-safe.
            tokio::select! {
                () = signal => {}
                _ = participant.stopped() => {}
            }
            participant.shutdown().await;
        }
    }

    /// Stops gracefully: [drains](Self::drain), aborts joined work that has not voted, waits for running
    /// calls with a timeout, and makes everything durable. The next start resumes unfinished branches.
    /// Returns when the participant has stopped; further calls have no effect. The data folder is released
    /// once every clone, and every server with its [`service`](Self::service), has been dropped.
    ///
    /// A server with the participant's service has to continue serving until this has returned: see
    /// [`shutdown_after`](Self::shutdown_after).
    pub async fn shutdown(&self) {
        self.begin_shutdown();
        // `wait_for` fails only without a sender, and `inner` owns it.
        let _ = self.inner.ended.subscribe().wait_for(|ended| *ended).await;
    }

    /// Shuts down in its own task, so that a cancelled caller does not interrupt it.
    fn begin_shutdown(&self) {
        let inner = &self.inner;
        if !inner.is_ending.swap(true, Ordering::Relaxed) {
            let guard = ShutdownGuard(Arc::clone(inner));
            // A signal handler may have no runtime.
            let runtime = Handle::try_current().unwrap_or_else(|_| inner.lifecycle.runtime().clone());
            runtime.spawn(async move { supervise(&guard.0.lifecycle, guard.0.end()).await });
        }
    }

    pub(crate) fn shutdown_timeout(&self) -> Duration {
        self.inner.options.shutdown_patience
    }
}

/// Drop guard of the shutdown's task: stops the participant and releases the callers, even after a panic or
/// the end of the task's runtime.
struct ShutdownGuard(Arc<Inner>);

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        // Has no effect after a complete shutdown, because the first reason wins.
        self.0.lifecycle.stop(StopReason::Broken);
        self.0.ended.send_replace(true);
    }
}

impl Inner {
    async fn drain(&self, until: Instant) {
        if !self.lifecycle.drain() {
            return;
        }
        // Both are cancel-safe.
        let ended = tokio::select! {
            biased;
            () = self.lifecycle.stopping() => return,
            ended = timeout_at(until, self.branches.all_finished()) => ended,
        };
        if ended.is_err() {
            self.log_drain_timeout();
        }
    }

    fn log_drain_timeout(&self) {
        let (participant, joined) = (&self.options.name, self.branches.joined().len());
        if joined > 0 {
            tracing::warn!(
                %participant, branches = joined,
                "shutdown timeout: interactive transactions are still open, and the shutdown aborts them; raise shutdown_patience"
            );
        }
        let branches = self.branches.in_flight().saturating_sub(joined);
        if branches > 0 {
            let sequel = match self.backend {
                Backend::Database(_) => "any other process of the participant takes them over",
                Backend::Folder(_) => "inquiries resume at the next start",
            };
            tracing::warn!(%participant, branches, "shutdown timeout: branches are still in doubt; {sequel}");
        }
    }

    async fn end(&self) {
        let shutdown_timeout = self.options.shutdown_patience;
        self.drain(Instant::now() + shutdown_timeout).await;
        // Joined work is not in the journal, so no later start would abort it, and a resource manager that
        // outlives the participant would keep that work's locks.
        if self.lifecycle.check_running().is_ok() {
            self.branches.abort_joined();
        }
        self.lifecycle.begin_shutdown();
        self.tasks.close();
        let ending = async {
            // Pending commits may hold locks that running calls wait for, and some calls may never end.
            self.commit_syncer.sync().await;
            self.tasks.wait().await;
            self.commit_syncer.sync().await;
            self.set_aside.retry_at_shutdown().await;
            if let Backend::Database(database) = &self.backend {
                database.heartbeats.leave().await;
            }
        };
        // A separate timeout, because a single branch in doubt uses up the timeout of the drain.
        if timeout(shutdown_timeout, ending).await.is_err() {
            let (participant, calls) = (&self.options.name, self.tasks.len());
            tracing::warn!(%participant, calls, "shutdown timeout: calls of the resource manager are still running");
        }
        match &self.backend {
            Backend::Folder(folder) => self.close_folder(folder).await,
            Backend::Database(_) => self.branches.confirm_recorded(),
        }
        self.lifecycle.stop(StopReason::Shutdown);
    }

    async fn close_folder(&self, folder: &FolderBackend) {
        folder.store.close();
        let writer = folder.writer.lock().take();
        if let Some(writer) = writer {
            writer.ended().await;
        }
        // Calls whose record has just become durable are answered before the stop.
        self.branches.confirm_recorded();
        if self.lifecycle.check_running().is_ok() {
            let store = Arc::clone(&folder.store);
            if let Err(reason) =
                run_blocking(folder.disk_executor, move || store.flush_and_checkpoint()).await
            {
                self.lifecycle.stop(reason);
            }
        }
        // Advances the binding last, because a commit counts only once its record is durable.
        if let Some(binding) = &folder.binding
            && timeout(
                self.options.shutdown_patience / 2,
                binding.advance_after_commits(),
            )
            .await
            .is_err()
        {
            let participant = &self.options.name;
            tracing::warn!(%participant, "shutdown timeout: cannot advance the binding; a recent copy of the database would be accepted");
        }
    }
}
