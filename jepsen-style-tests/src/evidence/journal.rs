//! Evidence from the journals of participants: the prepares and outcomes of branches.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;
use unanimo_core::Record;
use unanimo_journal::{Journal, OpenError, Options, RealDisk};
use unanimo_proto::storage::decode_participant_record;

use super::{ParticipantEvidence, PromiseEvidence};
use crate::history::{Answer, Tx};

/// A journal cannot be used as evidence.
#[derive(Debug, Error)]
pub(crate) enum JournalError {
    #[error("cannot read {}: {source}", path.display())]
    Folder { path: PathBuf, source: io::Error },
    /// The journal cannot be opened, or has a malformed record.
    #[error("cannot read the journal: {0}")]
    Open(#[from] OpenError),
}

/// Reads a participant's journal. The participant must not be running.
pub(crate) fn read(folder: &Path, found: &mut ParticipantEvidence) -> Result<(), JournalError> {
    let unreadable = |source| JournalError::Folder {
        path: folder.to_owned(),
        source,
    };
    // Opening a missing journal would create one.
    std::fs::metadata(folder).map_err(unreadable)?;
    let disk = RealDisk::open(folder).map_err(unreadable)?;
    // Opening the journal replays its records; the handle is dropped immediately.
    Journal::open(
        Arc::new(disk),
        Options {
            reads_back: false,
            ..Options::new("participant journal")
        },
        &mut |_, bytes| {
            let (_, record) = decode_participant_record(bytes).map_err(|error| error.to_string())?;
            take(record, found);
            Ok(())
        },
    )?;
    Ok(())
}

/// Adds the journal records of a participant without a data folder, which its processes copy to the reply
/// log. Only a transaction's first prepare record counts, because another process may log the same prepare
/// after the branch has ended.
pub(super) fn add_logged_records(records: Vec<Record>, found: &mut ParticipantEvidence) {
    found.journal_whole = true;
    for record in records {
        match &record {
            Record::Prepared(transaction, _) if found.promised.contains_key(&Tx(*transaction)) => {}
            _ => take(record, found),
        }
    }
}

fn take(record: Record, found: &mut ParticipantEvidence) {
    match record {
        Record::Started { generation, .. } => {
            found.journal_whole |= generation.starts() == 1;
            found.starts.push(generation.starts());
        }
        Record::Prepared(transaction, prepared) => {
            let transaction = Tx(transaction);
            if found.terminal.contains_key(&transaction) {
                found.promised_after_end.insert(transaction);
            }
            found.promised.insert(transaction, prepared.prepared_at.unix_ms());
            let promise = PromiseEvidence {
                members: prepared.members.iter().map(ToString::to_string).collect(),
                request: prepared.request_hash.to_string(),
            };
            found.promises.insert(transaction, promise);
        }
        Record::Committed { transaction, .. } => {
            let transaction = Tx(transaction);
            if !found.promised.contains_key(&transaction) {
                found.committed_unpromised.insert(transaction);
            }
            found
                .terminal
                .entry(transaction)
                .or_default()
                .push(Answer::Committed);
        }
        Record::Aborted { transaction, reason } => found
            .terminal
            .entry(Tx(transaction))
            .or_default()
            .push(Answer::Aborted(reason.to_string())),
        Record::Registered { .. } | Record::Closed { .. } => {}
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::{Generation, Members, Prepared, RequestHash, Timestamp, TransactionId};
    use unanimo_proto::storage::encode_participant_record;

    use super::*;

    fn tx(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(number), 0)
    }

    fn started(generation: u32) -> Record {
        Record::Started {
            cluster: "jepsen".parse().unwrap(),
            generation: Generation::of_start(generation, 7),
        }
    }

    fn prepared(number: u64) -> Record {
        let members = Members::from(["p1".parse().unwrap(), "p2".parse().unwrap()]);
        let prepared = Prepared {
            cluster: "jepsen".parse().unwrap(),
            members,
            request_hash: RequestHash::from_bytes([7; 32]),
            redo: bytes::Bytes::new(),
            deadline: Timestamp::from_unix_ms(9000),
            prepared_at: Timestamp::from_unix_ms(100 + number),
            result: None,
        };
        Record::Prepared(tx(number), prepared)
    }

    fn committed(number: u64) -> Record {
        Record::Committed {
            transaction: tx(number),
            request_hash: RequestHash::from_bytes([7; 32]),
        }
    }

    fn aborted(number: u64) -> Record {
        Record::Aborted {
            transaction: tx(number),
            reason: "no".into(),
        }
    }

    fn found(records: &[Record]) -> ParticipantEvidence {
        let folder = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(folder.path()).unwrap();
        let options = Options::new("participant journal");
        let (journal, writer) = Journal::open(Arc::new(disk), options, &mut |_, _| Ok(())).unwrap();
        let writer = writer.spawn().unwrap();
        let name = "p1".parse().unwrap();
        for record in records {
            let bytes = encode_participant_record(&name, record);
            journal.append(bytes, |durable| assert!(durable.is_ok())).unwrap();
        }
        journal.close();
        writer.join().unwrap();
        let mut found = ParticipantEvidence::default();
        read(folder.path(), &mut found).unwrap();
        found
    }

    #[test]
    fn prepares_and_outcomes_are_read_in_order() {
        let found = found(&[
            started(1),
            prepared(1),
            committed(1),
            aborted(2),
            started(2),
            prepared(2),
            committed(3),
        ]);
        assert!(found.journal_whole);
        assert_eq!(found.starts, [1, 2]);
        assert_eq!(found.promised, [(Tx(tx(1)), 101), (Tx(tx(2)), 102)].into());
        assert_eq!(found.promises[&Tx(tx(1))].members, ["p1", "p2"]);
        assert_eq!(found.terminal[&Tx(tx(1))], [Answer::Committed]);
        assert_eq!(found.terminal[&Tx(tx(2))], [Answer::Aborted("no".to_owned())]);
        assert_eq!(found.promised_after_end, [Tx(tx(2))].into());
        assert_eq!(found.committed_unpromised, [Tx(tx(3))].into());
    }

    #[test]
    fn a_prepare_recorded_by_two_processes_counts_once() {
        let mut found = ParticipantEvidence::default();
        let records = vec![prepared(1), committed(1), prepared(1), committed(1)];
        add_logged_records(records, &mut found);
        assert!(found.journal_whole && found.promised_after_end.is_empty());
        assert_eq!(found.terminal[&Tx(tx(1))], [Answer::Committed, Answer::Committed]);
        add_logged_records(vec![aborted(2), prepared(2)], &mut found);
        assert_eq!(found.promised_after_end, [Tx(tx(2))].into());
    }

    #[test]
    fn a_truncated_journal_is_incomplete_and_a_missing_one_is_an_error() {
        assert!(!found(&[started(2), prepared(2)]).journal_whole);
        let folder = tempfile::tempdir().unwrap();
        let nothing = folder.path().join("journal");
        assert!(read(&nothing, &mut ParticipantEvidence::default()).is_err());
        assert!(!nothing.exists());
    }
}
