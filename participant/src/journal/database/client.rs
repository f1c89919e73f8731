//! The journal that the processes of a participant share, and the progress of this process in it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use unanimo_core::participant::Watermark;
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, TransactionId};
use unanimo_proto::identity::IdentityHeader;
use unanimo_trace::LogLimiter;
use unanimo_transport::Clock;

use crate::lifecycle::Lifecycle;
use crate::peers::Peers;
use crate::shared_journal::{SharedJournal, SharedState};
use crate::{ParticipantOptions, ResourceError};

/// The shared journal, and the progress of this process in it.
pub(crate) struct SharedJournalClient {
    pub(crate) journal: Arc<dyn SharedJournal>,
    /// The other processes.
    pub(crate) peers: Peers,
    /// The address of this process.
    pub(super) address: String,
    pub(super) clock: Arc<dyn Clock>,
    /// How long a shutdown waits for a forwarded message. Leaves time for its last sync, and for leaving the
    /// journal.
    forwarding_grace: Duration,
    /// Rate-limits the logged errors, because the handler of a decision polls the journal until the promise
    /// is readable.
    pub(super) unreadable_promises: LogLimiter,
    identity: IdentityHeader,
    progress: Mutex<Progress>,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    /// The generation, and the position of the last sync in it.
    reached: Witness,
    closed: Option<TransactionId>,
}

impl SharedJournalClient {
    pub(crate) fn new(
        journal: Arc<dyn SharedJournal>,
        peers: Peers,
        options: &ParticipantOptions,
        clock: Arc<dyn Clock>,
        identity: IdentityHeader,
    ) -> Self {
        Self {
            journal,
            peers,
            address: options.address.clone(),
            clock,
            forwarding_grace: options.shutdown_patience / 2,
            unreadable_promises: LogLimiter::default(),
            identity,
            progress: Mutex::default(),
        }
    }

    /// Resolves when a shutdown stops waiting for other processes. The grace period is needed because a
    /// ReadOnly vote leaves no record in the journal: if a forwarding process dropped that vote, a third
    /// process would vote No.
    pub(crate) async fn grace_period_ended(&self, lifecycle: &Lifecycle) {
        lifecycle.stopping().await;
        tokio::time::sleep(self.forwarding_grace).await;
    }

    /// The current generation, and a position that covers all acknowledged commits.
    pub(crate) fn current_witness(&self) -> Witness {
        self.progress().reached
    }

    /// Applies the reply to a heartbeat. True if the generation has changed.
    pub(crate) fn update_progress(&self, state: &SharedState) -> bool {
        let mut progress = self.progress();
        progress.closed = progress.closed.max(state.closed);
        let is_new = progress.reached.generation != state.witness.generation;
        if is_new {
            // Takes only the generation, because the position in `state` may not be on disk yet.
            let generation = state.witness.generation;
            progress.reached = Witness {
                generation,
                ..Witness::default()
            };
        }
        // Updates the peers before the identity, so that no vote for a new cluster relies on an older list of
        // processes.
        self.peers.note_heartbeat(state, &self.address);
        if state.identity.is_some() {
            self.identity.set(state.identity);
        }
        is_new
    }

    /// The cluster that the participant belongs to, if known.
    pub(crate) fn identity(&self) -> Option<ClusterIdentity> {
        self.identity.known()
    }

    /// Whether the participant has left this cluster for its successor.
    pub(crate) fn is_replaced(&self, cluster: Option<ClusterIdentity>) -> bool {
        self.identity.has_replaced(cluster)
    }

    /// The watermark: transactions below it are closed, and may be forgotten.
    pub(crate) fn closed(&self) -> Option<TransactionId> {
        self.progress().closed
    }

    /// Whether this process knows that the transaction is closed.
    pub(crate) fn is_closed(&self, transaction: TransactionId) -> bool {
        Watermark::new(self.closed()).closes(transaction)
    }

    /// Notes that the transactions with ids less than `below` are closed.
    pub(super) fn note_closed(&self, below: TransactionId) {
        let mut progress = self.progress();
        progress.closed = progress.closed.max(Some(below));
    }

    pub(crate) fn generation(&self) -> Generation {
        self.current_witness().generation
    }

    /// Calls [`SharedJournal::sync`], and notes the position.
    pub(super) async fn sync(&self) -> Result<Witness, ResourceError> {
        let witness = self.journal.sync().await?;
        let mut progress = self.progress();
        if witness.generation == progress.reached.generation {
            progress.reached = progress.reached.max(witness);
        }
        Ok(witness)
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }
}
