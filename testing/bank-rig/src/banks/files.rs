//! Evidence in a bank's files after its process has exited: its prepared branches, and when it received their
//! decisions.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use unanimo_core::{Record, Timestamp, TransactionId};
use unanimo_journal::{Journal, Options, RealDisk};
use unanimo_proto::storage::decode_participant_record;

use crate::BoxError;
use crate::banks::decision_log;

/// The participant's data folder within a bank's folder.
pub(crate) const PARTICIPANT: &str = "participant";
/// The log of promises within a bank's folder. It exists only if the participant has no data folder.
pub(crate) const PROMISES: &str = "promises";
/// The log of aborts of unpromised work, which exists beside [`PROMISES`].
pub(crate) const RELEASES: &str = "releases";
/// The log of No votes, which exists beside [`PROMISES`].
pub(crate) const REFUSALS: &str = "refusals";
/// The file of received decisions within a bank's folder.
pub(crate) const DECISIONS: &str = "decisions";

/// Evidence from a bank's files, independent of the coordinators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BankFiles {
    /// Every prepared branch, with the time just before its promise was recorded.
    pub promised: BTreeMap<TransactionId, Timestamp>,
    /// The time at which the bank first received the decision of each transaction.
    pub decided_at: BTreeMap<TransactionId, Timestamp>,
    /// The time at which a bank without a data folder first rolled back unpromised work of each transaction.
    pub released_at: BTreeMap<TransactionId, Timestamp>,
    /// The time at which a bank without a data folder first refused each transaction.
    pub refused_at: BTreeMap<TransactionId, Timestamp>,
}

impl BankFiles {
    /// Reads the files in a bank's folder. The bank must not be running.
    pub fn read(folder: &Path) -> Result<Self, BoxError> {
        let read = |path: PathBuf| {
            decision_log::read(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))
        };
        let decided_at = read(folder.join(DECISIONS))?;
        let promises = folder.join(PROMISES);
        let promised = match promises.exists() {
            true => read(promises)?,
            false => read_promises(&folder.join(PARTICIPANT).join("journal"))?,
        };
        let read_optional = |path: PathBuf| match path.exists() {
            true => read(path),
            false => Ok(BTreeMap::new()),
        };
        Ok(Self {
            promised,
            decided_at,
            released_at: read_optional(folder.join(RELEASES))?,
            refused_at: read_optional(folder.join(REFUSALS))?,
        })
    }

    /// The branches that this bank promised before any No vote of its own, and before any bank received their
    /// decision. Later promises are left out, because one process of a bank may promise a branch after
    /// another process of that bank has refused it.
    pub(crate) fn before_decisions<'a>(
        &self,
        banks: impl Iterator<Item = &'a Self> + Clone,
    ) -> BTreeMap<TransactionId, Timestamp> {
        let is_decided = |transaction: &TransactionId, at: &Timestamp| {
            // If an Abort overtakes the promise, the bank logs the Abort as a release.
            let logs = banks
                .clone()
                .flat_map(|bank| [&bank.decided_at, &bank.released_at])
                .chain([&self.refused_at]);
            let mut decisions = logs.filter_map(|log| log.get(transaction));
            decisions.any(|decided_at| decided_at <= at)
        };
        let promised = self.promised.iter();
        promised
            .filter(|(transaction, at)| !is_decided(transaction, at))
            .map(|(transaction, at)| (*transaction, *at))
            .collect()
    }

    /// Adds the evidence of another process of the bank. Keeps the earliest time of each promise and
    /// decision.
    pub(crate) fn add(&mut self, other: Self) {
        let add = |all: &mut BTreeMap<TransactionId, Timestamp>, more: BTreeMap<_, Timestamp>| {
            for (transaction, at) in more {
                let first = all.entry(transaction).or_insert(at);
                *first = at.min(*first);
            }
        };
        add(&mut self.promised, other.promised);
        add(&mut self.decided_at, other.decided_at);
        add(&mut self.released_at, other.released_at);
        add(&mut self.refused_at, other.refused_at);
    }
}

fn read_promises(journal: &Path) -> Result<BTreeMap<TransactionId, Timestamp>, BoxError> {
    let disk =
        RealDisk::open(journal).map_err(|error| format!("cannot read {}: {error}", journal.display()))?;
    // The name must match the participant's, because it is part of the file names.
    let options = Options {
        reads_back: false,
        ..Options::new("participant journal")
    };
    let (mut promised, mut is_complete) = (BTreeMap::new(), false);
    // Opening replays the journal, which is then closed.
    Journal::open(Arc::new(disk), options, &mut |_sequence, bytes| {
        match decode_participant_record(bytes)?.1 {
            Record::Started { generation, .. } => is_complete |= generation.starts() == 1,
            Record::Prepared(transaction, prepared) => {
                promised.insert(transaction, prepared.prepared_at);
            }
            _ => {}
        }
        Ok(())
    })?;
    match is_complete {
        true => Ok(promised),
        // Prepared branches may be missing, too.
        false => Err("the journal is truncated: the bank's first start is missing".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use unanimo_core::{Generation, Members, ParticipantId, Prepared, RequestHash};
    use unanimo_proto::storage::encode_participant_record;

    fn tx(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(number), 0)
    }

    fn started(generation: u32) -> Record {
        Record::Started {
            cluster: "test".parse().unwrap(),
            generation: Generation::of_start(generation, 7),
        }
    }

    fn prepared(number: u64) -> Record {
        let north: ParticipantId = "bank-north".parse().unwrap();
        let prepared = Prepared {
            cluster: "test".parse().unwrap(),
            members: Members::from([north]),
            request_hash: RequestHash::from_bytes([7; 32]),
            redo: bytes::Bytes::new(),
            deadline: Timestamp::from_unix_ms(9000),
            prepared_at: Timestamp::from_unix_ms(100 + number),
            result: None,
        };
        Record::Prepared(tx(number), prepared)
    }

    /// A bank's folder with these records in its journal.
    fn folder(records: &[Record]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let journal = folder.path().join(PARTICIPANT).join("journal");
        std::fs::create_dir_all(&journal).unwrap();
        let disk = RealDisk::open(&journal).unwrap();
        let options = Options::new("participant journal");
        let (journal, writer) = Journal::open(Arc::new(disk), options, &mut |_, _| Ok(())).unwrap();
        let writer = writer.spawn().unwrap();
        let name = "bank-north".parse().unwrap();
        for record in records {
            let bytes = encode_participant_record(&name, record);
            journal.append(bytes, |durable| assert!(durable.is_ok())).unwrap();
        }
        journal.close();
        writer.join().unwrap();
        std::fs::write(folder.path().join(DECISIONS), format!("150 {}\n", tx(1))).unwrap();
        folder
    }

    #[test]
    fn promises_and_decisions_are_read() {
        let folder = folder(&[started(1), prepared(1), started(2), prepared(2)]);
        let files = BankFiles::read(folder.path()).unwrap();
        let [at_one, at_two, decided_at] = [101, 102, 150].map(Timestamp::from_unix_ms);
        assert_eq!(files.promised, BTreeMap::from([(tx(1), at_one), (tx(2), at_two)]));
        assert_eq!(files.decided_at, BTreeMap::from([(tx(1), decided_at)]));
    }

    #[test]
    fn a_truncated_journal_is_refused_as_evidence() {
        let shortened = folder(&[started(2), prepared(2)]);
        let error = BankFiles::read(shortened.path()).unwrap_err();
        assert!(error.to_string().contains("is truncated"), "{error}");
        let nothing = tempfile::tempdir().unwrap();
        let error = BankFiles::read(nothing.path()).unwrap_err().to_string();
        assert!(
            error.starts_with("cannot read ") && error.contains(DECISIONS),
            "{error}"
        );
    }

    #[test]
    fn a_refusal_discounts_only_a_later_promise_of_the_same_bank() {
        let at = |time| BTreeMap::from([(tx(1), Timestamp::from_unix_ms(time))]);
        for (promised_at, counted) in [(1, 1), (3, 0)] {
            let [mut refusing, mut other] = <[BankFiles; 2]>::default();
            (refusing.promised, refusing.refused_at, other.promised) = (at(promised_at), at(2), at(4));
            let banks = [refusing, other];
            let counts = banks
                .each_ref()
                .map(|bank| bank.before_decisions(banks.iter()).len());
            assert_eq!(counts, [counted, 1]);
        }
    }
}
