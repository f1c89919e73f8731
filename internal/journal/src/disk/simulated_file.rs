//! A file of the simulated disk, and the effect of a power loss on it.

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// A deterministic random generator.
#[derive(Debug)]
pub(crate) struct SplitMix64(u64);

impl SplitMix64 {
    pub(crate) fn new(seed: u64) -> SplitMix64 {
        SplitMix64(seed)
    }

    /// A number below `limit`.
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct SimulatedFile {
    /// The content that reads return.
    cached: Vec<u8>,
    /// The content that survives a power loss.
    durable: Vec<u8>,
    /// The writes since the last sync, oldest first.
    unsynced: Vec<Write>,
}

#[derive(Clone, Debug)]
struct Write {
    offset: usize,
    bytes: Vec<u8>,
}

impl SimulatedFile {
    pub(crate) fn durable(bytes: Vec<u8>) -> SimulatedFile {
        SimulatedFile {
            cached: bytes.clone(),
            durable: bytes,
            unsynced: Vec::new(),
        }
    }

    pub(crate) fn cached(&self) -> &[u8] {
        &self.cached
    }

    pub(crate) fn write(&mut self, bytes: &[u8], offset: u64) {
        let write = Write {
            offset: offset as usize,
            bytes: bytes.to_vec(),
        };
        write.apply(&mut self.cached, write.bytes.len());
        self.unsynced.push(write);
    }

    pub(crate) fn sync(&mut self) {
        for write in self.unsynced.drain(..) {
            write.apply(&mut self.durable, write.bytes.len());
        }
    }

    /// Marks the unsynced bytes as clean: they stay readable, but no later sync writes them.
    pub(crate) fn forget_unsynced(&mut self) {
        self.unsynced.clear();
    }

    pub(crate) fn lose_unsynced(&mut self) {
        self.unsynced.clear();
        self.cached.clone_from(&self.durable);
    }

    pub(crate) fn damage(&mut self, damage: impl Fn(&mut Vec<u8>)) {
        damage(&mut self.cached);
        damage(&mut self.durable);
    }

    /// Simulates a power loss. Of the unsynced writes it keeps none, a prefix, any version of each sector, or
    /// all.
    pub(crate) fn crash(&mut self, random: &mut SplitMix64) {
        match random.below(4) {
            0 => {}
            1 => self.keep_prefix(random),
            2 => self.keep_sectors(random),
            _ => self.sync(),
        }
        self.lose_unsynced();
    }

    fn keep_prefix(&mut self, random: &mut SplitMix64) {
        let total: usize = self.unsynced.iter().map(|write| write.bytes.len()).sum();
        let mut left = random.below(total as u64 + 1) as usize;
        for write in &self.unsynced {
            let kept = left.min(write.bytes.len());
            write.apply(&mut self.durable, kept);
            left -= kept;
        }
    }

    /// Picks a version of each sector independently: its content before the unsynced writes, or after one of
    /// them.
    fn keep_sectors(&mut self, random: &mut SplitMix64) {
        let before = self.durable.clone();
        let sectors = self.cached.len().div_ceil(SECTOR_BYTES);
        for sector in 0..sectors {
            let from = sector * SECTOR_BYTES;
            let touching: Vec<&Write> = self
                .unsynced
                .iter()
                .filter(|write| write.touches(from, from + SECTOR_BYTES))
                .collect();
            let kept = random.below(touching.len() as u64 + 1) as usize;
            if kept == 0 {
                continue;
            }
            let kept = &touching[..kept];
            let length = kept
                .iter()
                .map(|write| write.end())
                .fold(before.len(), usize::max);
            let until = length.min(from + SECTOR_BYTES);
            // Copies only this sector, because copying a large file once per sector would be slow.
            let mut version = vec![0; until - from];
            if from < before.len() {
                let existing = before.len().min(until) - from;
                version[..existing].copy_from_slice(&before[from..from + existing]);
            }
            for write in kept {
                let (start, end) = (write.offset.max(from), write.end().min(until));
                version[start - from..end - from]
                    .copy_from_slice(&write.bytes[start - write.offset..end - write.offset]);
            }
            if self.durable.len() < until {
                self.durable.resize(until, 0);
            }
            self.durable[from..until].copy_from_slice(&version);
        }
    }
}

impl Write {
    /// Writes the first `length` bytes into `file`, which grows as needed.
    fn apply(&self, file: &mut Vec<u8>, length: usize) {
        let end = self.offset + length;
        if length > 0 && file.len() < end {
            // Not `resize`, which writes byte by byte in the unoptimised builds that tests use.
            file.append(&mut vec![0; end - file.len()]);
        }
        if length > 0 {
            file[self.offset..end].copy_from_slice(&self.bytes[..length]);
        }
    }

    fn end(&self) -> usize {
        self.offset + self.bytes.len()
    }

    fn touches(&self, from: usize, until: usize) -> bool {
        self.offset < until && from < self.end()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// A synced file of two sectors, with one unsynced write that changes both.
    fn written() -> SimulatedFile {
        let mut file = SimulatedFile::durable(vec![b'.'; 2 * SECTOR_BYTES]);
        file.write(&[b'x'; 8], 508);
        file
    }

    fn border(file: &SimulatedFile) -> String {
        file.cached()[506..518]
            .iter()
            .map(|byte| char::from(*byte))
            .collect()
    }

    #[test]
    fn a_crash_keeps_nothing_a_prefix_some_sectors_or_everything() {
        let mut seen = BTreeSet::new();
        for seed in 0..1000 {
            let mut file = written();
            file.crash(&mut SplitMix64::new(seed));
            seen.insert(border(&file));
        }
        let prefixes = (0..=8).map(|kept| format!("..{}{}..", "x".repeat(kept), ".".repeat(8 - kept)));
        let mut expected: BTreeSet<String> = prefixes.collect();
        expected.insert("......xxxx..".to_string());
        assert_eq!(seen, expected);
    }

    #[test]
    fn a_crash_is_deterministic_for_a_seed() {
        for seed in 0..100 {
            let (mut one, mut other) = (written(), written());
            one.crash(&mut SplitMix64::new(seed));
            other.crash(&mut SplitMix64::new(seed));
            assert_eq!(one.cached(), other.cached());
        }
    }

    #[test]
    fn a_sector_never_shows_a_later_write_without_an_earlier_one() {
        for seed in 0..1000 {
            let mut file = SimulatedFile::durable(vec![b'.'; SECTOR_BYTES]);
            file.write(b"a", 0);
            file.write(b"b", 1);
            file.crash(&mut SplitMix64::new(seed));
            assert_ne!(&file.cached()[..2], b".b");
        }
    }
}
