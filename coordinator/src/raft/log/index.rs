//! The log's state in memory: vote, commit index, where each entry is in the journal, and a cache of the
//! newest entries.
//!
//! Replay builds it from the records of the journal, and the store keeps it up to date. It does no IO.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message as _;
use unanimo_journal::Sequence;
use unanimo_proto::internal as wire;

use super::record::{LogIdentity, encode};
use crate::raft::adapter::convert::{
    entry_from_wire, log_id_from_wire, log_id_to_wire, vote_from_wire, vote_to_wire,
};
use crate::raft::adapter::type_config::{Entry, LogId, Vote};
use crate::raft::error::StartError;
use wire::raft_record::{Identity, Purge, Record as Kind, Truncation};

/// Disk space that an entry takes beyond its record: its frame, and the frame with its commit index.
const ENTRY_OVERHEAD_BYTES: u64 = 88;

#[derive(Clone, Copy, Debug)]
struct Slot {
    log_id: LogId,
    sequence: Sequence,
    bytes: u32,
    /// The disk space of all earlier entries, counted from any origin.
    offset: u64,
}

impl Slot {
    fn end(&self) -> u64 {
        self.offset + u64::from(self.bytes) + ENTRY_OVERHEAD_BYTES
    }
}

/// An entry from the cache, or its position in the journal.
pub(super) enum EntrySource {
    Cache(Entry),
    Journal(LogId, Sequence),
}

pub(super) struct LogIndex {
    identity: LogIdentity,
    /// Whether a replayed record has confirmed the identity.
    identity_found: bool,
    pub(in crate::raft) vote: Option<Vote>,
    pub(in crate::raft) committed: Option<LogId>,
    /// The last purged entry.
    pub(in crate::raft) purged: Option<LogId>,
    /// Entries that are not purged, without a gap.
    slots: VecDeque<Slot>,
    /// The newest entries, aligned with the end of `slots`.
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    max_cache_bytes: usize,
}

impl LogIndex {
    pub(in crate::raft) fn new(identity: LogIdentity, max_cache_bytes: usize) -> Self {
        Self {
            identity,
            identity_found: false,
            vote: None,
            committed: None,
            purged: None,
            slots: VecDeque::new(),
            cache: VecDeque::new(),
            cache_bytes: 0,
            max_cache_bytes,
        }
    }

    /// Replays one record. The front of the journal may have been released, so the first entry may have any
    /// index, and the identity may come after it.
    pub(super) fn replay(&mut self, sequence: Sequence, payload: &[u8]) -> Result<(), StartError> {
        let corrupt = |reason: String| StartError::LogContents {
            reason: format!("record {sequence}: {reason}"),
        };
        let record = wire::RaftRecord::decode(payload).map_err(|error| corrupt(error.to_string()))?;
        match record
            .record
            .ok_or_else(|| corrupt("unknown kind of record".to_owned()))?
        {
            Kind::Identity(identity) => self.check_identity(&identity)?,
            Kind::Entry(entry) => {
                let entry = entry_from_wire(entry).map_err(|error| corrupt(error.to_string()))?;
                let expected = self.last().map(|last| last.index + 1);
                if expected.is_some_and(|expected| expected != entry.log_id.index) {
                    return Err(corrupt(format!(
                        "entry {} does not follow {:?}",
                        entry.log_id,
                        self.last()
                    )));
                }
                self.push(sequence, entry, payload.len());
            }
            Kind::Vote(vote) => self.vote = Some(vote_from_wire(vote)),
            Kind::Committed(id) => self.committed = Some(log_id_from_wire(id)),
            Kind::Truncation(cut) => {
                self.resume(cut.identity, cut.vote, cut.committed, cut.purged)?;
                let last = cut.last.map(log_id_from_wire);
                if self.last() != last {
                    return Err(corrupt(format!(
                        "the log was truncated after {last:?}, but ends at {:?}",
                        self.last()
                    )));
                }
            }
            Kind::Purge(purge) => self.resume(purge.identity, purge.vote, purge.committed, purge.purged)?,
        }
        Ok(())
    }

    /// Checks that the replayed records are a complete log of this node. Returns whether the log is new.
    pub(super) fn finish_replay(&mut self) -> Result<bool, StartError> {
        let corrupt = |reason: &str| StartError::LogContents {
            reason: reason.to_owned(),
        };
        let empty = self.vote.is_none() && self.last().is_none();
        match self.identity_found {
            false if empty => return Ok(true),
            false => return Err(corrupt("no record names its node and cluster")),
            true => {}
        }
        let first = self.slots.front().map(|slot| slot.log_id.index);
        if first.is_some_and(|first| first != self.first_index()) {
            return Err(corrupt("the first entries are missing"));
        }
        // openraft applies up to the commit index, so it must not exceed the log.
        self.committed = self.committed.min(self.last());
        Ok(false)
    }

    fn resume(
        &mut self,
        identity: Option<Identity>,
        vote: Option<wire::Vote>,
        committed: Option<wire::LogId>,
        purged: Option<wire::LogId>,
    ) -> Result<(), StartError> {
        let missing = || StartError::LogContents {
            reason: "a record does not name its node and cluster".to_owned(),
        };
        self.check_identity(&identity.ok_or_else(missing)?)?;
        self.vote = vote.map(vote_from_wire);
        self.committed = committed.map(log_id_from_wire);
        if let Some(upto) = purged.map(log_id_from_wire) {
            self.purge(upto);
        }
        Ok(())
    }

    fn check_identity(&mut self, found: &Identity) -> Result<(), StartError> {
        self.identity.check(found)?;
        self.identity_found = true;
        Ok(())
    }

    /// The record that names the log's node and cluster.
    pub(super) fn identity_record(&self) -> Bytes {
        encode(Kind::Identity(self.identity.to_wire()))
    }

    /// The record of a truncation that this index has already applied.
    pub(super) fn truncation_record(&self) -> Bytes {
        encode(Kind::Truncation(Truncation {
            identity: Some(self.identity.to_wire()),
            vote: self.vote.as_ref().map(vote_to_wire),
            committed: self.committed.as_ref().map(log_id_to_wire),
            purged: self.purged.as_ref().map(log_id_to_wire),
            last: self.last().as_ref().map(log_id_to_wire),
        }))
    }

    /// The record of a purge that this index has already applied.
    pub(super) fn purge_record(&self) -> Bytes {
        encode(Kind::Purge(Purge {
            identity: Some(self.identity.to_wire()),
            vote: self.vote.as_ref().map(vote_to_wire),
            committed: self.committed.as_ref().map(log_id_to_wire),
            purged: self.purged.as_ref().map(log_id_to_wire),
        }))
    }

    /// The last entry, even if it is purged.
    pub(in crate::raft) fn last(&self) -> Option<LogId> {
        self.slots.back().map(|slot| slot.log_id).or(self.purged)
    }

    /// The index of the first entry that is not purged, whether it exists yet or not.
    fn first_index(&self) -> u64 {
        self.purged.map_or(0, |purged| purged.index + 1)
    }

    /// The journal position of the first entry.
    pub(super) fn first_sequence(&self) -> Option<Sequence> {
        self.slots.front().map(|slot| slot.sequence)
    }

    fn slot(&self, index: u64) -> Option<&Slot> {
        let first = self.slots.front()?.log_id.index;
        self.slots.get(usize::try_from(index.checked_sub(first)?).ok()?)
    }

    /// The journal position of an entry; none if the entry at this index is missing or from another term.
    pub(super) fn sequence_of(&self, log_id: LogId) -> Option<Sequence> {
        self.slot(log_id.index)
            .filter(|slot| slot.log_id == log_id)
            .map(|slot| slot.sequence)
    }

    /// Adds an entry that the journal has accepted.
    pub(in crate::raft) fn push(&mut self, sequence: Sequence, entry: Entry, bytes: usize) {
        let follows = self
            .slots
            .back()
            .is_none_or(|last| last.log_id.index + 1 == entry.log_id.index);
        assert!(
            follows,
            "non-contiguous log: entry {} follows {:?}",
            entry.log_id,
            self.last()
        );
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.slots.push_back(Slot {
            log_id: entry.log_id,
            sequence,
            bytes,
            offset: self.slots.back().map_or(0, Slot::end),
        });
        self.cache.push_back(entry);
        self.cache_bytes += bytes as usize;
        while self.cache_bytes > self.max_cache_bytes {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        let oldest = self.slots.len() - self.cache.len();
        self.cache.pop_front();
        self.cache_bytes -= self.slots[oldest].bytes as usize;
    }

    /// Drops the entries after `last`. Returns the position after which the journal has to be truncated, if
    /// any were dropped.
    pub(in crate::raft) fn truncate_after(&mut self, last: Option<LogId>) -> Option<Sequence> {
        let keep_below = last.map_or(0, |last| last.index + 1);
        let first = self.slots.front()?.log_id.index;
        let keep = usize::try_from(keep_below.saturating_sub(first)).unwrap_or(usize::MAX);
        let cut_from = self.slots.get(keep)?.sequence;
        let after = match keep.checked_sub(1) {
            Some(last_kept) => self.slots[last_kept].sequence,
            None => cut_from.previous(),
        };
        while self.slots.len() > keep {
            let dropped = self.slots.pop_back();
            if self.cache.pop_back().is_some() {
                self.cache_bytes -= dropped.map_or(0, |slot| slot.bytes as usize);
            }
        }
        self.committed = self.committed.min(self.last());
        Some(after)
    }

    /// Drops the entries up to `upto`. After a snapshot is installed, `upto` may be beyond the last entry.
    pub(in crate::raft) fn purge(&mut self, upto: LogId) {
        while self
            .slots
            .front()
            .is_some_and(|slot| slot.log_id.index <= upto.index)
        {
            if self.cache.len() == self.slots.len() {
                self.evict_oldest();
            }
            self.slots.pop_front();
        }
        self.purged = self.purged.max(Some(upto));
    }

    /// The existing entries with indexes in `start..end`.
    pub(in crate::raft) fn find(&self, start: u64, end: u64) -> Vec<EntrySource> {
        let Some(first) = self.slots.front().map(|slot| slot.log_id.index) else {
            return Vec::new();
        };
        let length = self.slots.len();
        let position = |index: u64| {
            usize::try_from(index.saturating_sub(first))
                .unwrap_or(length)
                .min(length)
        };
        let uncached = length - self.cache.len();
        let (from, to) = (position(start), position(end));
        (from..to.max(from))
            .map(|at| match at.checked_sub(uncached) {
                Some(cached) => EntrySource::Cache(self.cache[cached].clone()),
                None => EntrySource::Journal(self.slots[at].log_id, self.slots[at].sequence),
            })
            .collect()
    }

    /// The offset at which the entries up to `index` end.
    fn offset_after(&self, index: u64) -> u64 {
        let later = self.slots.partition_point(|slot| slot.log_id.index <= index);
        match self.slots.get(later) {
            Some(slot) => slot.offset,
            None => self.slots.back().map_or(0, Slot::end),
        }
    }

    /// The disk space of the entries after `after`, up to `last`.
    pub(super) fn bytes_between(&self, after: u64, last: u64) -> u64 {
        self.offset_after(last).saturating_sub(self.offset_after(after))
    }

    /// The lowest index after which the entries up to `last` take at most `bytes`. Zero if all entries fit.
    pub(super) fn purge_limit(&self, last: u64, bytes: u64) -> u64 {
        let from = self.offset_after(last).saturating_sub(bytes);
        let dropped = self.slots.partition_point(|slot| slot.offset < from);
        dropped.checked_sub(1).map_or(0, |at| self.slots[at].log_id.index)
    }

    /// Shortens `start..end` so that its entries total at most `bytes`, but keeps at least one entry. Returns
    /// the new end.
    pub(super) fn end_within(&self, start: u64, end: u64, bytes: usize) -> u64 {
        let mut sum = 0;
        for index in start..end {
            sum += self.slot(index).map_or(0, |slot| slot.bytes as usize);
            if sum > bytes && index > start {
                return index;
            }
        }
        end
    }
}
