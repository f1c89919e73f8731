//! The volatile and durable state of one replica, and the effect of a crash on it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use unanimo_core::table::{ClusterIdentity, Command, DecisionTable, Level, Setting};

use super::Continuation;
use crate::log_message::{Entry, Snapshot};
use crate::schedule::Time;

/// One node's copy of the log and the table.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) term: u64,
    pub(crate) voted_for: Option<u8>,
    /// Term and vote on disk.
    on_disk: (u64, Option<u8>),
    /// The latest snapshot, which is durable as soon as it is stored.
    pub(crate) snapshot: Snapshot,
    /// The entries after the snapshot.
    entries: VecDeque<Rc<Entry>>,
    /// The last synced index.
    pub(crate) durable: u64,
    /// The last index covered by the running sync.
    pub(crate) syncing: Option<u64>,
    /// The last index known to match the log of this term's leader.
    pub(crate) verified: u64,
    pub(crate) role: Role,
    pub(crate) leader: Option<u8>,
    pub(crate) commit: u64,
    pub(crate) applied: u64,
    pub(crate) table: DecisionTable,
    /// The election deadline. Every message from a leader extends it.
    pub(crate) election_at: Time,
    pub(crate) apply_scheduled: bool,
}

/// The Raft role of a node.
#[derive(Clone, Debug)]
pub(crate) enum Role {
    Follower,
    /// The nodes that have voted for this candidate, as a bit set.
    Candidate {
        votes: u32,
    },
    Leader(LeaderState),
}

#[derive(Clone, Debug)]
pub(crate) struct LeaderState {
    /// The index of the next entry to send to each node.
    pub(crate) next: Vec<u64>,
    /// The last index that each node has acknowledged as durable.
    pub(crate) matched: Vec<u64>,
    /// The time of each node's last reply.
    pub(crate) last_reply_at: Vec<Time>,
    /// The number of read barriers that this leader has started.
    pub(crate) round: u64,
    /// The last barrier round that each node has answered.
    pub(crate) echoed: Vec<u64>,
    /// The index of the leader's first entry.
    pub(crate) first: u64,
    pub(crate) waiting: BTreeMap<u64, Continuation>,
    /// Proposals whose callers have timed out.
    pub(crate) timed_out: BTreeSet<u64>,
    pub(crate) barriers: Vec<Barrier>,
}

/// A read barrier: completes once a quorum has confirmed that this node was still the leader after the
/// request arrived, and this node has applied all entries that were committed by then.
#[derive(Clone, Debug)]
pub(crate) struct Barrier {
    pub(crate) round: u64,
    pub(crate) index: u64,
    pub(crate) then: Continuation,
}

impl Replica {
    /// A replica of a new cluster, with this retention window.
    pub(crate) fn new(window: Duration) -> Self {
        let mut table = DecisionTable::new();
        table.apply(&Command::Configure(Setting::Level {
            level: Level::HIGHEST,
            identity: ClusterIdentity::from_u128(1),
            window,
        }));
        Self {
            term: 0,
            voted_for: None,
            on_disk: (0, None),
            snapshot: Snapshot {
                index: 0,
                term: 0,
                table: Rc::new(table.clone()),
            },
            entries: VecDeque::new(),
            durable: 0,
            syncing: None,
            verified: 0,
            role: Role::Follower,
            leader: None,
            commit: 0,
            applied: 0,
            table,
            election_at: 0,
            apply_scheduled: false,
        }
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.snapshot.index + self.entries.len() as u64
    }

    pub(crate) fn last_term(&self) -> u64 {
        self.entries.back().map_or(self.snapshot.term, |entry| entry.term)
    }

    /// The term of an entry; None if it is missing or precedes the snapshot's last entry.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.snapshot.index {
            return Some(self.snapshot.term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    pub(crate) fn entry(&self, index: u64) -> Option<&Rc<Entry>> {
        let offset = index.checked_sub(self.snapshot.index + 1)?;
        self.entries.get(offset as usize)
    }

    /// Up to `limit` entries, starting at `index`.
    pub(crate) fn entries_from(&self, index: u64, limit: usize) -> Vec<Rc<Entry>> {
        let skipped = index.saturating_sub(self.snapshot.index + 1) as usize;
        self.entries.iter().skip(skipped).take(limit).cloned().collect()
    }

    pub(crate) fn append(&mut self, entry: Rc<Entry>) {
        self.entries.push_back(entry);
    }

    /// The number of this leader's pending proposals that bind an idempotency key to a transaction that has
    /// yet to start.
    pub(crate) fn count_pending_bindings(&self) -> u64 {
        let Role::Leader(leading) = &self.role else {
            return 0;
        };
        let starts = |then: &&Continuation| matches!(then, Continuation::StartProposal(_));
        leading.waiting.values().filter(starts).count() as u64
    }

    /// Truncates the log after `index`; returns the number of removed entries.
    pub(crate) fn truncate_after(&mut self, index: u64) -> usize {
        let kept = index.saturating_sub(self.snapshot.index) as usize;
        let dropped = self.entries.len().saturating_sub(kept);
        self.entries.truncate(kept);
        self.durable = self.durable.min(index);
        self.syncing = self.syncing.map(|until| until.min(index));
        dropped
    }

    /// Persists term and vote, before any message depends on them.
    pub(crate) const fn save_vote(&mut self) {
        self.on_disk = (self.term, self.voted_for);
    }

    /// Replaces the start of the log by a snapshot.
    pub(crate) fn take_snapshot(&mut self) {
        let term = self.term_at(self.applied).unwrap_or(self.snapshot.term);
        let dropped = (self.applied - self.snapshot.index) as usize;
        self.entries.drain(..dropped.min(self.entries.len()));
        self.snapshot = Snapshot {
            index: self.applied,
            term,
            table: Rc::new(self.table.clone()),
        };
        self.durable = self.durable.max(self.applied);
    }

    /// Replaces the log and the table by the leader's snapshot.
    pub(crate) fn install(&mut self, snapshot: Snapshot) {
        let index = snapshot.index;
        if self.term_at(index) == Some(snapshot.term) {
            let dropped = (index - self.snapshot.index) as usize;
            self.entries.drain(..dropped.min(self.entries.len()));
        } else {
            self.entries.clear();
        }
        self.durable = self.durable.clamp(index, index + self.entries.len() as u64);
        self.syncing = None;
        if self.applied < index {
            self.applied = index;
            self.table = (*snapshot.table).clone();
        }
        self.commit = self.commit.max(index);
        self.verified = self.verified.max(index);
        self.snapshot = snapshot;
    }

    /// Whether the disk has exactly this entry, or a snapshot that includes it.
    pub(crate) fn has_on_disk(&self, index: u64, entry: &Rc<Entry>) -> bool {
        index <= self.snapshot.index
            || (index <= self.durable && self.entry(index).is_some_and(|one| Rc::ptr_eq(one, entry)))
    }

    /// Drops unsynced entries, except `keep` thousandths of them, and resets the table to the snapshot.
    /// Committed entries are applied again. Returns the number of lost entries.
    pub(crate) fn crash(&mut self, keep: u64) -> u64 {
        let tail = self.last_index().saturating_sub(self.durable);
        let kept = tail * keep / 1000;
        self.durable += kept;
        self.truncate_after(self.durable);
        (self.term, self.voted_for) = self.on_disk;
        self.syncing = None;
        self.verified = 0;
        self.role = Role::Follower;
        self.leader = None;
        self.commit = self.snapshot.index;
        self.applied = self.snapshot.index;
        self.apply_scheduled = false;
        self.table = (*self.snapshot.table).clone();
        tail - kept
    }
}
