//! The placeholder that a replication task gets when it reads purged entries.
//!
//! openraft may purge entries that a follower lacks, intending to send it a snapshot, while the replication
//! task still reads them. No ordinary result of that read works. An empty result makes openraft send a
//! heartbeat and repeat the read indefinitely. A result with only later entries leaves a gap. An error stops
//! the node. So the read returns an entry that no log contains. The [network](crate::raft::network::outbound)
//! refuses to send it, and openraft then chooses again between entries and a snapshot.

use openraft::EntryPayload;

use crate::raft::adapter::type_config::{Entry, LogId, Membership};

/// The marker for a read that begins at `start`, in a log that is purged up to `purged`.
pub(in crate::raft) fn marker(start: u64, purged: &LogId) -> Entry {
    let mut log_id = *purged;
    log_id.index = start;
    let payload = EntryPayload::Membership(Membership::default());
    Entry { log_id, payload }
}

/// Recognises the marker by its membership without voters, which no real entry has.
pub(in crate::raft) fn is_marker(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Membership(membership) if membership.voter_ids().next().is_none())
}
