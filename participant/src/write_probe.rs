//! Answers a leader's probe: which generation runs here, and whether it can write. The leader asks before it
//! lets another generation [replace this one](unanimo_core::succession).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::timeout;
use unanimo_core::Generation;

use crate::heartbeats::Heartbeats;
use crate::journal::BranchJournal;
use crate::lifecycle::{Lifecycle, spawn_supervised};
use crate::resource_manager::BindingGuard;

/// Maximum wait for a write, well within the leader's timeout. A slower write continues, and the probe gets
/// the result of the last one, so that a slow disk does not count as a lost database.
const WRITE_WAIT: Duration = Duration::from_millis(300);

/// The write that proves access to the database.
pub(crate) enum ProbeWrite {
    /// The participant has only its data folder, and stops if a write to that fails (R10).
    None,
    Binding(Arc<BindingGuard>),
    Heartbeat(Arc<Heartbeats>),
}

pub(crate) struct WriteProbe {
    write: ProbeWrite,
    journal: Arc<dyn BranchJournal>,
    lifecycle: Arc<Lifecycle>,
    /// Locked during a write.
    writing: Arc<Mutex<()>>,
    has_failed: AtomicBool,
}

impl WriteProbe {
    pub(crate) fn new(
        write: ProbeWrite,
        journal: &Arc<dyn BranchJournal>,
        lifecycle: &Arc<Lifecycle>,
    ) -> Self {
        Self {
            write,
            journal: Arc::clone(journal),
            lifecycle: Arc::clone(lifecycle),
            writing: Arc::default(),
            has_failed: AtomicBool::new(false),
        }
    }

    /// The journal's generation, and whether this process can write in it.
    pub(crate) async fn answer(self: &Arc<Self>) -> (Generation, bool) {
        if let Ok(writing) = Arc::clone(&self.writing).try_lock_owned() {
            let this = Arc::clone(self);
            spawn_supervised(&self.lifecycle, async move {
                // Both are cancel-safe.
                let has_written = tokio::select! {
                    () = this.lifecycle.stopping() => false,
                    has_written = this.try_write() => has_written,
                };
                this.has_failed.store(!has_written, Ordering::Relaxed);
                drop(writing);
            });
        }
        drop(timeout(WRITE_WAIT, self.writing.lock()).await);
        // Read after the write, because a heartbeat may return a new generation.
        let generation = self.journal.start().generation;
        (generation, !self.has_failed.load(Ordering::Relaxed))
    }

    async fn try_write(&self) -> bool {
        match &self.write {
            ProbeWrite::None => true,
            ProbeWrite::Binding(binding) => binding.try_write().await,
            ProbeWrite::Heartbeat(heartbeats) => heartbeats.request().await.is_some(),
        }
    }
}
