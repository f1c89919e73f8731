//! The test oracle: records all appends and acknowledgements, to compare them with a replay.

use unanimo_journal::Sequence;

use super::{Driver, Records};

/// One append.
#[derive(Clone, Debug)]
struct Entry {
    payload: Vec<u8>,
    /// Set for a truncation: the last position that it keeps.
    after: Option<u64>,
}

/// Every append to a journal over all its restarts, in a plain vector.
#[derive(Clone, Debug, Default)]
pub struct Oracle {
    /// Entry `n` has position `n + 1`.
    entries: Vec<Entry>,
    /// Positions up to here were acknowledged, and must never be missing again.
    promised: u64,
    /// Positions before this one may be missing.
    released: u64,
}

impl Oracle {
    pub fn next(&self) -> u64 {
        self.entries.len() as u64 + 1
    }

    pub fn promised(&self) -> u64 {
        self.promised
    }

    /// The position at `part`/255 of all appended records; 0 if there is none.
    pub fn position_at_fraction(&self, part: u8) -> u64 {
        self.entries.len() as u64 * u64::from(part) / 255
    }

    pub fn append(&mut self, driver: &Driver, payload: Vec<u8>) {
        let (sequence, answer) = driver.next_answer();
        assert_eq!(sequence.get(), self.next());
        // Records only accepted appends, because no other record may be replayed later.
        if driver.journal.append(payload.clone(), answer).is_ok() {
            self.entries.push(Entry { payload, after: None });
        }
    }

    pub fn append_lazily(&mut self, driver: &Driver, payload: Vec<u8>) {
        if driver.journal.append_lazily(payload.clone()).is_ok() {
            self.entries.push(Entry { payload, after: None });
        }
    }

    pub fn truncate_after(&mut self, driver: &Driver, after: u64, payload: Vec<u8>) {
        let (sequence, answer) = driver.next_answer();
        assert_eq!(sequence.get(), self.next());
        if driver
            .journal
            .truncate_after(Sequence::new(after), payload.clone(), answer)
            .is_ok()
        {
            self.entries.push(Entry {
                payload,
                after: Some(after),
            });
        }
    }

    pub fn release_before(&mut self, driver: &Driver, before: u64) {
        driver.journal.release_before(Sequence::new(before));
        self.released = self.released.max(before);
    }

    /// Records the acknowledgements so far, and checks the order of the callbacks.
    pub fn observe(&mut self, driver: &Driver) {
        let acknowledged = driver.acknowledged();
        assert!(
            acknowledged.is_sorted(),
            "acknowledgements out of order: {acknowledged:?}"
        );
        let durable = driver.journal.durable();
        assert!(
            acknowledged.last().is_none_or(|last| *last <= durable),
            "record acknowledged before it was durable"
        );
        self.promised = self.promised.max(durable.get());
    }

    /// Checks the records that a reopened journal has replayed. Afterwards they count as acknowledged.
    pub fn check(&mut self, driver: &Driver, context: &str) {
        let last = driver.journal.next().get() - 1;
        assert!(
            last >= self.promised,
            "{context}: {} was acknowledged, but {last} is the last record",
            self.promised
        );
        assert!(
            last < self.next(),
            "{context}: {last} was never appended, the last was {}",
            self.next() - 1
        );
        assert_eq!(
            driver.journal.durable().get(),
            last,
            "{context}: replayed records are durable"
        );
        self.entries.truncate(last as usize);
        self.promised = last;
        self.check_records(&driver.replayed, context);
        self.check_reads(driver, context);
    }

    /// Checks that the replayed records are those that were neither truncated nor released. Released records
    /// may also be replayed, as long as the replay has no gap.
    fn check_records(&self, replayed: &Records, context: &str) {
        let live = self.live();
        let missing = live.len().saturating_sub(replayed.len());
        let show = |records: &Records| {
            records
                .iter()
                .map(|(sequence, _)| sequence.get())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            show(replayed),
            show(&live[missing..].to_vec()),
            "{context}: positions"
        );
        assert!(*replayed == live[missing..], "{context}: payloads");
        let lost = live[..missing]
            .iter()
            .find(|(sequence, _)| sequence.get() >= self.released);
        assert!(
            lost.is_none(),
            "{context}: {lost:?} is missing, but only records before {} were released",
            self.released
        );
    }

    /// Checks that exactly the replayed records can be read, or none without the option `reads_back`.
    pub fn check_reads(&self, driver: &Driver, context: &str) {
        let live = self.live();
        for number in 1..self.next() {
            let sequence = Sequence::new(number);
            let expected = live
                .iter()
                .find(|(live, _)| *live == sequence && sequence >= driver.journal.first())
                .filter(|_| driver.reads_back);
            let read = driver.journal.read(sequence).ok();
            assert_eq!(
                read.as_deref(),
                expected.map(|(_, payload)| &payload[..]),
                "{context}: {number}"
            );
        }
    }

    fn live(&self) -> Records {
        let mut live: Records = Vec::new();
        for (number, entry) in (1..).zip(&self.entries) {
            if let Some(after) = entry.after {
                live.retain(|(sequence, _)| sequence.get() <= after);
            }
            live.push((Sequence::new(number), entry.payload.clone()));
        }
        live
    }
}
