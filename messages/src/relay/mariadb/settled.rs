//! Finds the positions for which no row can appear any more, on a server with `innodb_autoinc_lock_mode = 2`,
//! MySQL's default.
//!
//! In that mode a sender may draw a position, and insert its row only after later positions are committed. So
//! a gap without a row does not prove a rollback. But a sender takes a shared lock on the slot of its key
//! before it draws a position, and keeps it until its transaction ends or is prepared. Once the relay has
//! seen each slot unlocked, every sender that had drawn a position before the first of these probes has
//! inserted its row, or never will.
//!
//! While one slot stays locked no further position is settled. That delays no message: the relay only keeps
//! reading the empty gaps.

use std::collections::BTreeSet;

/// Lists the unlocked slots. Waits for no lock, and keeps its own only while it runs.
pub(super) const PROBE: &str =
    "select slot from unanimo_outbox_turns where slot < 4096 for update skip locked";

/// The number of slots.
const SLOTS: u32 = 4096;

#[derive(Default)]
pub(super) struct SettledPositions {
    /// The highest settled position.
    last: i64,
    /// The highest position that was read before the first probe of this round.
    candidate: i64,
    /// The slots that were locked in each probe of this round.
    locked: BTreeSet<u32>,
}

impl SettledPositions {
    /// Each position up to this one has its row, or will never have one.
    pub(super) fn last(&self) -> i64 {
        self.last
    }

    /// Records the result of a [`PROBE`], before which the relay has read the position `highest`.
    pub(super) fn record_probe(&mut self, highest: i64, unlocked: &[u32]) {
        if self.locked.is_empty() {
            self.candidate = highest;
            self.locked = (0..SLOTS).collect();
        }
        for slot in unlocked {
            self.locked.remove(slot);
        }
        if self.locked.is_empty() {
            self.last = self.last.max(self.candidate);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_settled_once_each_slot_was_unlocked_after_it_was_read() {
        let mut settled = SettledPositions::default();
        for (highest, locked, expected) in [
            (10, &[][..], 10),
            (20, &[1, 2], 10),
            (30, &[2, 3], 10),
            (40, &[1, 3], 20),
            (50, &[3], 20),
            (60, &[], 50),
        ] {
            let unlocked: Vec<u32> = (0..SLOTS).filter(|slot| !locked.contains(slot)).collect();
            settled.record_probe(highest, &unlocked);
            assert_eq!(settled.last(), expected, "{highest}");
        }
    }
}
