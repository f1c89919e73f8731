//! Evidence of a database's promises and their ends, as the journal of a data folder. So one set of checks
//! reads both kinds of participant.

use std::collections::BTreeSet;
use std::sync::Arc;

use unanimo_core::{Generation, ParticipantId, Record, RequestHash, TransactionId};
use unanimo_journal::{Journal, Options, Step, Writer};
use unanimo_participant::Bytes;
use unanimo_proto::storage::{decode_shared_promise, encode_participant_record};

use crate::environment::disk::WatchedDisk;
use crate::environment::failure::{Failure, Part};
use crate::notes::Notes;
use crate::plan::{CLUSTER, named};

/// No fault reaches its disk, and each record is durable at once.
pub(super) struct EvidenceLog {
    participant: ParticipantId,
    disk: WatchedDisk,
    journal: Journal,
    writer: Writer,
    /// Tombstones belong to processes, so a late Prepare at another one may promise an aborted transaction
    /// again. The log omits that promise and its rollback.
    rolled_back: BTreeSet<TransactionId>,
}

impl EvidenceLog {
    pub(super) fn new(participant: &Arc<str>, notes: &Notes) -> Self {
        let disk = WatchedDisk::new(Failure::new(notes, participant, Part::Journal));
        let mut options = Options::new("participant journal");
        (options.segment_bytes, options.max_record_bytes) = (16 * 1024, 4 * 1024);
        let opened = Journal::open(Arc::new(disk.clone()), options, &mut |_, _| Ok(()));
        let (journal, writer) = opened.expect("an empty disk without faults takes a journal");
        Self {
            participant: named(participant),
            disk,
            journal,
            writer,
            rolled_back: BTreeSet::new(),
        }
    }

    pub(super) fn disk(&self) -> WatchedDisk {
        self.disk.clone()
    }

    pub(super) fn start(&mut self, generation: Generation) {
        let cluster = CLUSTER.parse().expect("the cluster's name is valid");
        self.append(&Record::Started { cluster, generation });
    }

    pub(super) fn promise(&mut self, transaction: TransactionId, record: &Bytes) {
        let (prepared, _) = decode_shared_promise(record).expect("a process writes readable promises");
        if !self.rolled_back.contains(&transaction) {
            self.append(&Record::Prepared(transaction, prepared));
        }
    }

    pub(super) fn commit(&mut self, transaction: TransactionId, request_hash: RequestHash) {
        self.append(&Record::Committed {
            transaction,
            request_hash,
        });
    }

    pub(super) fn roll_back(&mut self, transaction: TransactionId) {
        if self.rolled_back.insert(transaction) {
            let reason = "rolled back".to_owned();
            self.append(&Record::Aborted {
                transaction,
                reason: reason.into(),
            });
        }
    }

    fn append(&mut self, record: &Record) {
        let bytes = encode_participant_record(&self.participant, record);
        self.journal
            .append(bytes, |_| ())
            .expect("the disk has no faults");
        while self.writer.step() != Step::Idle {}
    }
}
