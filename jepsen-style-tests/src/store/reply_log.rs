//! Records a store's Yes votes and Commit acknowledgements, for comparison with its journal after the run.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::SystemTime;

use tonic::Status;
use unanimo_core::{Prepared, Record, RequestHash, Timestamp, TransactionId};
use unanimo_harness::EventLog;
use unanimo_proto::storage::{decode_participant_record, encode_participant_record};
use unanimo_proto::{decode_members, v1};

use crate::history::Tx;
use crate::late::Reaction;

/// A log of a store's binding replies: Yes votes and Commit acknowledgements. It is not on the store's data
/// disk, so it survives all faults of the process and of that disk.
pub(super) struct ReplyLog(EventLog);

/// The content of a reply log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BindingReplies {
    /// Transactions with a Yes vote.
    pub(crate) yes: BTreeSet<Tx>,
    /// Transactions with an acknowledged Commit.
    pub(crate) committed: BTreeSet<Tx>,
    /// When each prepared branch first received its decision (Unix milliseconds). Only stores with a database
    /// record it here.
    pub(crate) decision_times: BTreeMap<Tx, u64>,
    /// The journal records of a store without a data folder, in order. Both processes of such a store log
    /// them, so there are duplicates.
    pub(crate) records: Vec<Record>,
    /// The generation numbers of that store's shared journal.
    pub(crate) starts: Vec<u32>,
}

impl ReplyLog {
    /// Opens the file for appending.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        EventLog::open(path).map(Self)
    }

    /// Records a reply before it is sent. If that fails, the reply must not be sent.
    pub(super) fn note(&self, method: &str, transaction: &str, answer: &Reaction) -> Result<(), Status> {
        let word = match (method, answer) {
            ("Prepare", Reaction::Yes) => "yes",
            ("Commit", Reaction::Acknowledged) => "committed",
            _ => return Ok(()),
        };
        let recorded = self.0.append(&format!("{word} {transaction}"));
        recorded.map_err(|error| Status::unavailable(format!("cannot record the reply: {error}")))
    }

    /// Records that the decision of a prepared branch has arrived.
    pub(super) fn note_decision(&self, transaction: TransactionId) {
        let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.append(transaction, &format!("heard {transaction} {}", since.as_millis()));
    }

    /// Records that a shared journal is in this generation.
    pub(super) fn note_start(&self, start: u32) {
        if let Err(error) = self.0.append(&format!("start {start}")) {
            tracing::warn!(start, %error, "cannot record the generation of the journal");
        }
    }

    /// Records a promise, with its record in the shared journal.
    pub(super) fn note_promise(&self, transaction: TransactionId, record: &[u8]) {
        let digits: String = record.iter().map(|byte| format!("{byte:02x}")).collect();
        self.append(transaction, &format!("promised {transaction} {digits}"));
    }

    /// Records an agent's Yes as the promise that it stands for, with the generation that it names.
    pub(super) fn note_vote_of_agent(&self, request: &v1::PrepareRequest, reply: &v1::PrepareReply) {
        let Some(v1::prepare_reply::Vote::Yes(yes)) = &reply.vote else {
            return;
        };
        // The high bits of a generation count the starts.
        self.note_start((yes.generation >> 32) as u32);
        match promise_of(request) {
            Some((transaction, record)) => self.note_promise(transaction, &record),
            None => tracing::warn!(?request, "an agent has voted Yes to a malformed Prepare"),
        }
    }

    /// Records the outcome of a prepared branch in a shared journal.
    pub(super) fn note_end(&self, transaction: TransactionId, is_committed: bool) {
        let word = if is_committed { "commit" } else { "abort" };
        self.append(transaction, &format!("ended {transaction} {word}"));
    }

    fn append(&self, transaction: TransactionId, line: &str) {
        if let Err(error) = self.0.append(line) {
            tracing::warn!(%transaction, %error, "cannot record a branch event");
        }
    }
}

/// The record of a promise that is made now, in answer to this request.
fn promise_of(request: &v1::PrepareRequest) -> Option<(TransactionId, Vec<u8>)> {
    let transaction = request.transaction.parse().ok()?;
    let now = SystemTime::UNIX_EPOCH.elapsed().ok()?.as_millis();
    let now = Timestamp::from_unix_ms(now.try_into().ok()?);
    let prepared = Prepared {
        cluster: request.cluster.parse().ok()?,
        members: decode_members("members", request.members.as_ref()).ok()?,
        request_hash: RequestHash::from_bytes(request.request_hash[..].try_into().ok()?),
        redo: bytes::Bytes::new(),
        deadline: now,
        prepared_at: now,
        result: None,
    };
    let record = Record::Prepared(transaction, prepared);
    let record = encode_participant_record(&request.participant.parse().ok()?, &record);
    Some((transaction, record.to_vec()))
}

pub(crate) fn read(path: &Path) -> io::Result<BindingReplies> {
    let mut replies = BindingReplies::default();
    for line in EventLog::read(path)? {
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, format!("a malformed line: {line:?}"));
        if let Some(start) = line.strip_prefix("start ") {
            let start = start.parse().map_err(|_| malformed())?;
            if !replies.starts.contains(&start) {
                replies.starts.push(start);
            }
            continue;
        }
        let mut fields = line.split(' ');
        let word = fields.next().unwrap_or_default();
        let transaction = fields.next().and_then(|transaction| transaction.parse().ok());
        let transaction = Tx(transaction.ok_or_else(malformed)?);
        match word {
            "yes" => drop(replies.yes.insert(transaction)),
            "committed" => drop(replies.committed.insert(transaction)),
            "heard" => {
                let at = fields.next().and_then(|at| at.parse().ok());
                replies
                    .decision_times
                    .entry(transaction)
                    .or_insert(at.ok_or_else(malformed)?);
            }
            "promised" | "ended" => {
                let record = record(word, transaction.0, fields.next().unwrap_or_default());
                replies.records.push(record.ok_or_else(malformed)?);
            }
            _ => return Err(malformed()),
        }
    }
    Ok(replies)
}

/// Converts a line of the reply log to a journal record.
fn record(word: &str, transaction: TransactionId, detail: &str) -> Option<Record> {
    match (word, detail) {
        ("ended", "commit") => Some(Record::Committed {
            transaction,
            request_hash: RequestHash::NONE,
        }),
        ("ended", "abort") => Some(Record::Aborted {
            transaction,
            reason: "the decision".into(),
        }),
        ("promised", digits) => {
            let (_, record) = decode_participant_record(&hex::decode(digits).ok()?).ok()?;
            Some(record)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::{Timestamp, TransactionId};

    use super::*;

    #[test]
    fn a_reply_torn_by_a_kill_does_not_hide_the_others() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("p1.said");
        let transaction = TransactionId::new(Timestamp::from_unix_ms(1), 0);
        let text = transaction.to_string();
        let acknowledge = || {
            ReplyLog::open(&path)
                .unwrap()
                .note("Commit", &text, &Reaction::Acknowledged)
        };
        acknowledge().unwrap();
        let whole = std::fs::read(&path).unwrap();
        std::fs::write(&path, &whole[..whole.len() - 10]).unwrap();
        assert_eq!(read(&path).unwrap(), BindingReplies::default());
        acknowledge().unwrap();
        assert_eq!(read(&path).unwrap().committed, BTreeSet::from([Tx(transaction)]));
    }

    #[test]
    fn binding_replies_are_recorded_across_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("p1.said");
        let id = |number| TransactionId::new(Timestamp::from_unix_ms(number), 0);
        for number in [1, 2] {
            let log = ReplyLog::open(&path).unwrap();
            let text = id(number).to_string();
            log.note("Prepare", &text, &Reaction::Yes).unwrap();
            log.note("Prepare", &text, &Reaction::No).unwrap();
            log.note("Commit", &text, &Reaction::Refused("no".to_owned()))
                .unwrap();
            log.note("Abort", &text, &Reaction::Acknowledged).unwrap();
        }
        let text = id(2).to_string();
        let log = ReplyLog::open(&path).unwrap();
        log.note("Commit", &text, &Reaction::Acknowledged).unwrap();
        log.note_decision(id(2));
        let replies = read(&path).unwrap();
        assert_eq!(replies.yes, BTreeSet::from([Tx(id(1)), Tx(id(2))]));
        assert_eq!(replies.committed, BTreeSet::from([Tx(id(2))]));
        assert!(replies.decision_times[&Tx(id(2))] > 1_700_000_000_000);
        log.note_end(id(1), true);
        log.note_end(id(2), false);
        for start in [1, 2, 2] {
            log.note_start(start);
        }
        let replies = read(&path).unwrap();
        assert_eq!(replies.starts, [1, 2]);
        let records = replies.records;
        assert!(
            matches!(&records[..], [Record::Committed { transaction, .. }, Record::Aborted { .. }] if *transaction == id(1))
        );
        std::fs::write(&path, "yes unknown\n").unwrap();
        assert!(read(&path).is_err());
    }
}
