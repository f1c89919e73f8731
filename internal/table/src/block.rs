//! The format of a block: many entries in one value, stored under the key of the last entry.
//!
//! ```text
//! for each but the last:   length of the key (2 bytes, not zero), length of the value (4 bytes), key, value
//! for the last:            zero (2 bytes), value
//! ```
//!
//! Numbers are little-endian.

use crate::{Batch, Entry, TableError};

/// The target size of a block. A leaf in sled has up to about sixteen blocks, and sled rewrites whole leaves
/// from time to time.
const BLOCK_BYTES: usize = 4096;

const ENTRY_HEADER_BYTES: usize = 6;

/// A key and its new value; `None` removes it.
pub(crate) type ChangeRef<'a> = (&'a [u8], Option<&'a [u8]>);

/// The entries of a block in key order. Iteration ends after an error.
pub(crate) fn entries((last, block): &Entry) -> Entries<'_> {
    Entries {
        last,
        rest: Some(block),
    }
}

/// See [`entries`].
pub(crate) struct Entries<'a> {
    last: &'a [u8],
    /// `None` after the last entry.
    rest: Option<&'a [u8]>,
}

impl<'a> Iterator for Entries<'a> {
    type Item = Result<(&'a [u8], &'a [u8]), TableError>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = self.rest.take()?;
        Some(self.read(rest).ok_or_else(|| TableError::Failed {
            table: "packed",
            operation: "read a block",
            reason: "the block is truncated".into(),
        }))
    }
}

impl<'a> Entries<'a> {
    /// None if the block is damaged.
    fn read(&mut self, block: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        let (key_bytes, rest) = block.split_first_chunk()?;
        let key_bytes = usize::from(u16::from_le_bytes(*key_bytes));
        if key_bytes == 0 {
            return Some((self.last, rest));
        }
        let (value_bytes, rest) = rest.split_first_chunk()?;
        let value_bytes = usize::try_from(u32::from_le_bytes(*value_bytes)).ok()?;
        let (key, rest) = rest.split_at_checked(key_bytes)?;
        let (value, rest) = rest.split_at_checked(value_bytes)?;
        self.rest = Some(rest);
        Some((key, value))
    }
}

/// Applies changes to one block, and adds the resulting block writes and removals to `blocks`. If `block` is
/// `None`, the changes form new blocks after the last one. A written key with the prefix `unpacked` gets a
/// block of its own.
pub(crate) fn change(
    block: Option<&Entry>,
    changes: &[ChangeRef<'_>],
    unpacked: Option<&[u8]>,
    blocks: &mut Batch,
) -> Result<(), TableError> {
    let before: Vec<_> = block.into_iter().flat_map(entries).collect::<Result<_, _>>()?;
    let after = merge(&before, changes);
    if after == before {
        return Ok(());
    }
    if let Some((last, _)) = block {
        // `pack` overrides this removal if a new block has the same key.
        blocks.remove(last);
    }
    let stands_alone = |key: &[u8]| {
        unpacked.is_some_and(|prefix| key.starts_with(prefix))
            && changes
                .binary_search_by(|(changed, _)| (*changed).cmp(key))
                .is_ok()
    };
    for run in after.chunk_by(|(one, _), (next, _)| !stands_alone(one) && !stands_alone(next)) {
        pack(run, blocks);
    }
    Ok(())
}

/// Applies `changes` to `entries`, and returns the result. Both inputs must be sorted.
fn merge<'a>(entries: &[(&'a [u8], &'a [u8])], changes: &[ChangeRef<'a>]) -> Vec<(&'a [u8], &'a [u8])> {
    let mut merged = Vec::with_capacity(entries.len() + changes.len());
    let mut entries = entries.iter().copied().peekable();
    for &(key, value) in changes {
        while let Some(entry) = entries.next_if(|(entry, _)| *entry < key) {
            merged.push(entry);
        }
        entries.next_if(|(entry, _)| *entry == key);
        merged.extend(value.map(|value| (key, value)));
    }
    merged.extend(entries);
    merged
}

/// Packs entries into blocks of about equal size. As a result, an oversized block splits into two halves with
/// room to grow, while a large batch of new entries yields nearly full blocks.
fn pack(entries: &[(&[u8], &[u8])], blocks: &mut Batch) {
    let bytes = |(key, value): &(&[u8], &[u8])| key.len() + value.len();
    let total: usize = entries.iter().map(bytes).sum();
    let target_bytes = total.div_ceil(total.div_ceil(BLOCK_BYTES).max(1));
    let mut rest = entries;
    while !rest.is_empty() {
        let (mut count, mut gathered) = (1, bytes(&rest[0]));
        while let Some(next) = rest.get(count)
            && gathered < target_bytes
            && gathered + bytes(next) <= BLOCK_BYTES
        {
            gathered += bytes(next);
            count += 1;
        }
        let (inside, behind) = rest.split_at(count);
        put(inside, gathered, blocks);
        rest = behind;
    }
}

fn put(entries: &[(&[u8], &[u8])], bytes: usize, blocks: &mut Batch) {
    let Some(((last, last_value), others)) = entries.split_last() else {
        return;
    };
    let mut block = Vec::with_capacity(bytes + entries.len() * ENTRY_HEADER_BYTES);
    for (key, value) in others {
        // The casts cannot truncate, because the sizes of keys and values are limited.
        block.extend_from_slice(&(key.len() as u16).to_le_bytes());
        block.extend_from_slice(&(value.len() as u32).to_le_bytes());
        block.extend_from_slice(key);
        block.extend_from_slice(value);
    }
    block.extend_from_slice(&0_u16.to_le_bytes());
    block.extend_from_slice(last_value);
    blocks.put(last, block);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first key that is not packed.
    const UNPACKED: u32 = 1 << 24;

    fn changed(block: Option<&Entry>, changes: &[(u32, Option<&[u8]>)]) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let mut blocks = Batch::unlimited();
        let keys: Vec<_> = changes.iter().map(|(key, _)| key.to_be_bytes()).collect();
        let values = changes.iter().map(|(_, value)| *value);
        let changes: Vec<_> = keys.iter().map(<[u8; 4]>::as_slice).zip(values).collect();
        change(block, &changes, Some(&UNPACKED.to_be_bytes()[..1]), &mut blocks).unwrap();
        let changes = blocks.into_changes().into_iter();
        changes.map(|(key, value)| (key.to_vec(), value)).collect()
    }

    /// A block with these entries.
    fn block(entries: &[(u32, Option<&[u8]>)]) -> Entry {
        let mut blocks = changed(None, entries);
        assert_eq!(blocks.len(), 1);
        let (last, block) = blocks.remove(0);
        (last, block.unwrap())
    }

    #[test]
    fn keys_in_order_leave_full_blocks() {
        let value = [7; 100];
        let changes: Vec<_> = (0..1000).map(|key| (key, Some(value.as_slice()))).collect();
        let blocks = changed(None, &changes);
        assert!((25..=27).contains(&blocks.len()), "{}", blocks.len());
        let full = |(_, block): &(_, Option<Vec<u8>>)| block.as_ref().unwrap().len() > BLOCK_BYTES * 9 / 10;
        let (_, others) = blocks.split_last().unwrap();
        assert!(others.iter().all(full));
    }

    #[test]
    fn an_oversized_block_is_split_in_half() {
        let value = [7; 100];
        let changes: Vec<_> = (0..39).map(|key| (key * 2, Some(value.as_slice()))).collect();
        let blocks = changed(Some(&block(&changes)), &[(7, Some(value.as_slice()))]);
        let sizes: Vec<_> = blocks
            .iter()
            .map(|(_, block)| block.as_ref().unwrap().len())
            .collect();
        assert!(sizes.len() == 2 && sizes[0].abs_diff(sizes[1]) < 300, "{sizes:?}");
    }

    #[test]
    fn an_unpacked_key_splits_the_block_of_its_packed_neighbours_in_two() {
        let keys = [2, 4, 6, 8].map(|number| (UNPACKED + number).to_be_bytes());
        let mut packed = Batch::unlimited();
        put(
            &keys.each_ref().map(|key| (&key[..], &b"old"[..])),
            0,
            &mut packed,
        );
        let block = (
            keys[3].to_vec(),
            packed.change(keys[3]).flatten().unwrap().to_vec(),
        );
        let blocks = changed(Some(&block), &[(UNPACKED + 5, Some(b"new"))]);
        let count = |(last, block): (_, Option<_>)| entries(&(last, block.unwrap())).count();
        assert_eq!(blocks.into_iter().map(count).collect::<Vec<_>>(), [2, 1, 2]);
    }

    #[test]
    fn a_change_without_effect_writes_nothing() {
        let block = block(&[(1, Some(b"1")), (3, Some(b"3"))]);
        assert_eq!(changed(Some(&block), &[(1, Some(b"1")), (2, None)]), []);
        let gone = changed(Some(&block), &[(1, None), (3, None)]);
        assert_eq!(gone, [(3_u32.to_be_bytes().to_vec(), None)]);
    }

    #[test]
    fn a_truncated_block_is_an_error() {
        let (last, block) = block(&[(1, Some(b"1")), (3, Some(b"3"))]);
        for length in 0..block.len() - 1 {
            let cut = (last.clone(), block[..length].to_vec());
            assert!(entries(&cut).any(|entry| entry.is_err()), "length {length}");
        }
    }
}
