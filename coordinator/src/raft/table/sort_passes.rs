//! Sorts a source that can be read again and again, with memory for only a part of it.
//!
//! A table has its bindings in the order of transactions, and a snapshot in the order of keys. Writing either
//! in the other's order would take a random access for each binding. Instead each *pass* reads the whole
//! source, and keeps the next eighth of the entries. The number of passes does not depend on the size.

const PASSES: usize = 8;
/// The entries that the first pass keeps. Its purpose is to count the source.
const MIN_ENTRIES: usize = 4;
/// A pass holds no larger value in memory. Such a value is worth a random access.
pub(in crate::raft) const SMALL_VALUE_BYTES: usize = 512;

/// A key, with its value if that is small.
pub(in crate::raft) type Item = (Vec<u8>, Option<Vec<u8>>);

/// The entries of one range of keys.
pub(in crate::raft) struct Pass {
    pub(in crate::raft) from: Vec<u8>,
    /// Falls while the source is read.
    pub(in crate::raft) until: Vec<u8>,
    pub(in crate::raft) items: Vec<Item>,
    limit: usize,
    offered: usize,
}

impl Pass {
    /// To be called for each entry of the source. `value` is called only for an entry that may be kept.
    pub(in crate::raft) fn offer(&mut self, key: &[u8], value: impl FnOnce() -> Option<Vec<u8>>) {
        self.offered += 1;
        if key < self.from.as_slice() || key >= self.until.as_slice() {
            return;
        }
        let value = value().filter(|value| value.len() <= SMALL_VALUE_BYTES);
        self.items.push((key.to_vec(), value));
        if self.items.len() > self.limit + self.limit / 4 {
            self.shrink();
        }
    }

    fn shrink(&mut self) {
        let (_, (first_dropped, _), _) = self.items.select_nth_unstable(self.limit);
        // A source that changes may offer one key several times, and the range must not become empty.
        if *first_dropped > self.from {
            self.until.clone_from(first_dropped);
            self.items.retain(|(key, _)| *key < self.until);
        }
    }
}

/// Calls `visit` with consecutive parts of the range, each with its entries in order. `read` offers all entries
/// of the source.
pub(in crate::raft) fn sort_in_passes<E>(
    (from, until): (&[u8], &[u8]),
    mut read: impl FnMut(&mut Pass) -> Result<(), E>,
    mut visit: impl FnMut(Pass) -> Result<(), E>,
) -> Result<(), E> {
    let (mut from, mut limit) = (from.to_vec(), MIN_ENTRIES);
    while from.as_slice() < until {
        let mut pass = Pass {
            from,
            until: until.to_vec(),
            items: Vec::with_capacity(limit + limit / 4 + 1),
            limit,
            offered: 0,
        };
        read(&mut pass)?;
        pass.items.sort_unstable();
        pass.items.dedup_by(|(one, _), (other, _)| one == other);
        (from, limit) = (pass.until.clone(), pass.offered.div_ceil(PASSES).max(MIN_ENTRIES));
        visit(pass)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    #[test]
    fn any_source_is_sorted_in_a_fixed_number_of_passes_that_each_hold_a_part() {
        for count in [0, 1, 5, 100, 20_000_u32] {
            let key = |number: u32| number.wrapping_mul(0x9E37_79B9).to_be_bytes().to_vec();
            let (mut passes, mut sorted) = (0, Vec::new());
            let read = |pass: &mut Pass| {
                // The first entry comes several times.
                for number in (0..count).chain([0; 9]) {
                    pass.offer(&key(number), || None);
                    assert!(pass.items.len() <= 16 + count as usize / 6);
                }
                passes += 1;
                Ok::<_, Infallible>(())
            };
            let Ok(()) = sort_in_passes((&[], &[0xFF; 5]), read, |pass| {
                sorted.extend(pass.items.into_iter().map(|(key, _)| key));
                Ok(())
            });
            let mut expected: Vec<_> = (0..count.max(1)).map(key).collect();
            expected.sort();
            assert!(
                sorted == expected && passes <= PASSES + 2,
                "{count}: {passes} passes"
            );
        }
    }
}
