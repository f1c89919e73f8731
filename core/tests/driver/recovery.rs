//! What a participant keeps and loses: crashes, recovery from the journal, and retention (R7).

use unanimo_core::participant::{Recovery, Watermark};
use unanimo_core::table::{View as _, Witness};
use unanimo_core::{Record, TransactionId};

use super::Driver;
use super::event::{BranchEvent, Event};
use super::names::{Member, cluster_id};
use super::participant::ParticipantState;

impl Driver<'_> {
    /// Power loss: the disk keeps the synced records and the first `keep` unsynced records.
    pub(crate) fn crash_participant(&mut self, at: Member, keep: usize) {
        let (kept, lost) = &self.cluster.participant_mut(at).journal.crash(keep);
        self.emit(Event::ParticipantCrashed { at, kept, lost });
        let participant = self.cluster.participant_mut(at);
        participant.state = ParticipantState::Down;
        participant.resource.crash();
        participant.watermark = Watermark::default();
        participant.branches.clear();
        participant.calls.clear();
        participant.deferred.clear();
    }

    /// Replaces the journal and the data of a stopped participant by an old copy with that many records.
    pub(crate) fn restore_old_copy(&mut self, at: Member, records: usize) {
        let participant = self.cluster.participant_mut(at);
        participant.journal.restore_old_copy(records);
        let committed = &mut participant.resource.committed;
        committed.retain(|id, _| participant.journal.has_committed(*id));
        self.emit(Event::OldCopyRestored(at));
    }

    /// Starts the next generation, with this random half. It serves once its record is synced.
    pub(crate) fn restart_participant(&mut self, at: Member, random: u32) {
        let participant = self.cluster.participant_mut(at);
        let state = participant.journal.state();
        let generation = state.generation.next(random);
        // The end of the journal before the first start that the cluster has not confirmed, which may be this
        // start.
        let position = state.registered_position(participant.journal.end());
        participant.start = Witness { generation, position };
        self.remark(format_args!("{at} recovers as {generation}"));
        self.recover(at);
        self.cluster.participant_mut(at).state = ParticipantState::Recovering;
        let cluster = cluster_id();
        self.write(at, "force-writes", Record::Started { cluster, generation });
    }

    /// Rebuilds the branches from the journal, restores their holds, and serves in the same generation.
    pub(crate) fn recover(&mut self, at: Member) {
        let participant = self.cluster.participant_mut(at);
        participant.state = ParticipantState::Serving;
        participant.watermark = participant.journal.state().watermark();
        let records = participant.journal.replay();
        let recovery = match Recovery::of(records.map(|(position, record)| (position, record.clone()))) {
            Ok(recovery) => recovery,
            Err(contradiction) => return self.emit(Event::RecoveryFailed(at, &contradiction)),
        };
        for recovered in recovery.into_branches() {
            let (id, has_holds) = (
                recovered.branch.transaction(),
                recovered.redo_to_restore().is_some(),
            );
            let participant = self.cluster.participant_mut(at);
            participant.branches.insert(id, recovered.branch);
            if has_holds {
                participant.resource.holds.insert(id);
                self.report_branch(at, id, BranchEvent::HoldsRestored);
            }
        }
    }

    /// The participant receives the watermark of the cluster.
    pub(crate) fn receive_watermark(&mut self, at: Member) {
        let (Ok(horizon), now) = (self.cluster.table.horizon(), self.now_at(at));
        let watermark = &mut self.cluster.participant_mut(at).watermark;
        let raise = watermark.raise(horizon.known_watermark(), now);
        self.remark(format_args!("{at} receives the watermark: {raise:?}"));
    }

    /// The participant writes the watermark that it has received to its journal.
    pub(crate) fn record_watermark(&mut self, at: Member) {
        let participant = self.cluster.participant(at);
        let record = Record::Closed {
            cluster: cluster_id(),
            generation: participant.start.generation,
            identity: None,
            below: participant
                .watermark
                .below()
                .expect("it has received a watermark"),
        };
        self.write(at, "writes", record);
    }

    /// The participant forgets the finished branches below its durable watermark, in memory and on disk.
    pub(crate) fn forget_branches(&mut self, at: Member) {
        let participant = self.cluster.participant(at);
        let watermark = participant.journal.state().watermark();
        let finished = participant
            .branches
            .iter()
            .filter(|(_, branch)| branch.is_finished());
        let closed: Vec<TransactionId> = finished
            .map(|(id, _)| *id)
            .filter(|id| watermark.closes(*id))
            .collect();
        for id in closed {
            let participant = self.cluster.participant_mut(at);
            participant.branches.remove(&id);
            participant.journal.forget(id);
        }
    }
}
