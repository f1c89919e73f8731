//! Opening the journal at a start, from the branch table's bookmark or from the beginning.

use std::sync::Arc;

use unanimo_core::{Position, Record};
use unanimo_journal::{DeferredCheck, Disk, Journal, OpenError, Options, ReplayHint, Sequence, Writer};
use unanimo_proto::storage::{Bookmark, decode_participant_record};

use super::branch_table::BranchTable;
use super::replay::{Replay, ReplayResult};
use crate::{ParticipantOptions, StartError};

/// Maximum size of an Aborted record: the transaction, a reason of at most 1 KiB, and the frame.
const TOMBSTONE_BYTES: usize = 1024 + 256;

/// The remedy for a damaged journal. Unlike a coordinator's log, the journal has no replica.
const REPAIR: &str = "The journal cannot be rebuilt, and the cluster refuses stale copies of the data folder; \
                      docs/operations/runbook.md, \"Lost or old participant data\", has the procedure. \
                      Never delete or edit the file.";

/// Opens the journal, and reads the part that the branch table does not cover. Reads the whole journal if the
/// bookmark is missing or unusable.
pub(crate) fn open_journal(
    options: &ParticipantOptions,
    disk: &Arc<dyn Disk>,
    table: &BranchTable,
) -> Result<(Journal, Writer, DeferredCheck, ReplayResult), StartError> {
    let covered = table.covered()?;
    let is_ours = |bookmark: &Bookmark| {
        let owner = (&bookmark.cluster, &bookmark.participant);
        owner == (&options.cluster, &options.name) && Sequence::new(bookmark.position.0) <= covered
    };
    if let Some(bookmark) = table.bookmark()?.filter(is_ours) {
        match open_from(options, disk, table, Some(&bookmark)) {
            // The table has lost its last writes, or the table or the journal was replaced after the bookmark
            // was stored.
            Err(StartError::Journal(error @ OpenError::Unfamiliar { .. })) => {
                let participant = &options.name;
                tracing::warn!(%participant, %error, "bookmark of the branch table is unusable; reading the whole journal");
            }
            read => return read,
        }
    }
    open_from(options, disk, table, None)
}

/// Opens the journal and completes the branch table from it. Of the records that precede the bookmark, it
/// reads only the Prepared records of branches that were in doubt.
fn open_from(
    options: &ParticipantOptions,
    disk: &Arc<dyn Disk>,
    table: &BranchTable,
    bookmark: Option<&Bookmark>,
) -> Result<(Journal, Writer, DeferredCheck, ReplayResult), StartError> {
    let mut replay = Replay::new(&options.cluster, &options.name, table, bookmark)?;
    let matches_bookmark = |payload: &[u8]| match decode_participant_record(payload) {
        Ok((_, Record::Committed { transaction, .. } | Record::Aborted { transaction, .. })) => {
            bookmark.is_some_and(|bookmark| bookmark.transaction == transaction)
        }
        Ok(_) | Err(_) => false,
    };
    let position = |position: Position| Sequence::new(position.0);
    let hint = bookmark.map(|bookmark| ReplayHint {
        from: position(bookmark.read_from),
        also: bookmark.promises.iter().copied().map(position).collect(),
        released: position(bookmark.released),
        landmark: position(bookmark.position),
        recognise: &matches_bookmark,
    });
    // The journal returns a callback's error only as text, so the typed error is kept here.
    let mut refused = None;
    let mut take = |sequence, bytes: &[u8]| {
        replay.apply(sequence, bytes).map_err(|error| {
            let text = error.to_string();
            refused = Some(error);
            text.into()
        })
    };
    let opened = Journal::open_as_known(
        Arc::clone(disk),
        journal_options(options),
        hint.as_ref(),
        &mut take,
    );
    let (journal, writer, unread) = match (opened, refused) {
        (Ok(opened), _) => opened,
        (Err(OpenError::Refused { .. }), Some(error)) => return Err(error),
        (Err(error), _) => return Err(error.into()),
    };
    Ok((journal, writer, unread, replay.finish()?))
}

/// The options of a participant's journal.
pub(crate) fn journal_options(options: &ParticipantOptions) -> Options {
    let mut journal = Options::new("participant journal");
    journal.repair = REPAIR;
    journal.segment_bytes = options.segment_bytes;
    // The journal spans a retention window, perhaps a thousand segments, and only replay reads it. So it does
    // not keep every segment's file open.
    journal.reads_back = false;
    // A record contains the redo, the members' names, and little else.
    let names = options.request.members.saturating_mul(80);
    let record = options.redo_bytes.saturating_add(names).saturating_add(4096);
    journal.max_record_bytes = u32::try_from(record).unwrap_or(u32::MAX);
    // Half of the journal's queue has room for one record of each branch in flight, plus the tombstones that
    // await the branch table. The other half is for records of aborted branches, which do not count as in
    // flight; once that half is used up, new branches are refused. So a known branch never finds the queue
    // full.
    let tombstones = options.unremembered.saturating_mul(TOMBSTONE_BYTES);
    let needed = options
        .in_flight
        .saturating_mul(record)
        .saturating_add(tombstones);
    journal.max_queued_bytes = journal.max_queued_bytes.max(needed.saturating_mul(2));
    journal
}

#[cfg(test)]
mod tests;
