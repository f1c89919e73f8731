//! The overdue votes of one transaction, counted in the members' health records.

use std::sync::Arc;

use unanimo_core::ParticipantId;

use super::client::Participants;
use super::health::ParticipantHealth;

/// Members whose votes are overdue, or to which calls fail. Their health records count the transaction until
/// this guard is dropped.
#[derive(Default)]
pub(crate) struct OverdueVotes(Vec<Arc<ParticipantHealth>>);

impl OverdueVotes {
    pub(crate) fn add(&mut self, participants: &Participants, member: &ParticipantId) {
        let member = participants.health_record(member);
        if self.0.iter().any(|known| Arc::ptr_eq(known, &member)) {
            return;
        }
        member.add_overdue_vote();
        self.0.push(member);
    }
}

impl Drop for OverdueVotes {
    fn drop(&mut self) {
        for member in &self.0 {
            member.remove_overdue_vote();
        }
    }
}
