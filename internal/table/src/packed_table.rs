//! A table that packs many small entries into each entry of a base table.

use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use crate::batch::check_key;
use crate::block;
use crate::{Batch, Entry, Table, TableError};

/// Maximum number of blocks in one read of a scan.
const PAGE: usize = 64;

/// The assumed number of entries in a block, by which a scan estimates how many blocks it needs.
const ESTIMATED_BLOCK_ENTRIES: usize = 8;

/// A table that packs many small entries into each entry of a base table, in *blocks* of about 4 KiB.
///
/// A small change costs sled about as much as a large one, and a sled page has about sixteen entries. Keys
/// that arrive in order, such as those of transactions, fill one block after another, so that sled writes one
/// change instead of dozens. This requires large batches, such as those of a
/// [`WriteBackTable`](crate::WriteBackTable), because each batch begins a new block after the last key. With
/// keys in random order, packing is inefficient, because each small change rewrites a whole block. Exclude
/// such keys with [`except`](Self::except).
///
/// A block is stored under the key of its last entry. So a key belongs to the first block stored at or after
/// that key.
pub struct PackedTable {
    base: Arc<dyn Table>,
    /// The prefix of the keys that are not packed.
    unpacked: Option<&'static [u8]>,
    /// Serialises `apply`.
    applying: Mutex<()>,
    /// Held for writing while a batch becomes visible, and for reading by scans, which read page by page.
    visible: RwLock<()>,
}

impl PackedTable {
    /// A table whose blocks are in `base`. After this call only the new table may change `base`.
    pub fn new(base: Arc<dyn Table>) -> Self {
        Self {
            base,
            unpacked: None,
            applying: Mutex::new(()),
            visible: RwLock::new(()),
        }
    }

    /// Does not pack the keys with this prefix: each one that is written gets its own entry of the base table.
    ///
    /// That entry is a block of one, so the format does not depend on the prefix, and a table may be opened
    /// with another prefix or with none. Keys that are packed already stay in their blocks, which later writes
    /// split. Unpacking a whole block instead would turn one change into dozens.
    #[must_use]
    pub fn except(mut self, prefix: &'static [u8]) -> Self {
        self.unpacked = Some(prefix);
        self
    }

    /// Converts a batch to changes of blocks.
    fn pack(&self, batch: &Batch) -> Result<Batch, TableError> {
        let mut blocks = Batch::unlimited();
        let mut changes = batch.changes().peekable();
        while let Some((first, value)) = changes.next() {
            let block = self.block(first)?;
            let mut inside = vec![(first, value)];
            while let Some(change) = changes.next_if(|(key, _)| match &block {
                Some((last, _)) => *key <= last.as_slice(),
                // All changes after the last block go to new blocks.
                None => true,
            }) {
                inside.push(change);
            }
            block::change(block.as_ref(), &inside, self.unpacked, &mut blocks)?;
        }
        Ok(blocks)
    }

    /// The block that a key belongs to. `None` after the last block.
    fn block(&self, key: &[u8]) -> Result<Option<Entry>, TableError> {
        Ok(self.base.scan(key, None, 1)?.pop())
    }
}

impl Table for PackedTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        check_key(key)?;
        let Some(block) = self.block(key)? else {
            return Ok(None);
        };
        for entry in block::entries(&block) {
            let (found, value) = entry?;
            if found >= key {
                return Ok((found == key).then(|| value.to_vec()));
            }
        }
        Ok(None)
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        batch.check()?;
        let _exclusive_apply = self.applying.lock();
        let blocks = self.pack(&batch)?;
        let _exclusive = self.visible.write();
        self.base.apply(blocks)
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        let _unchanged = self.visible.read();
        let mut found = Vec::new();
        let mut next = from.to_vec();
        loop {
            let wanted = ((limit - found.len()) / ESTIMATED_BLOCK_ENTRIES + 1).min(PAGE);
            let blocks = self.base.scan(&next, None, wanted)?;
            for block in &blocks {
                for entry in block::entries(block) {
                    let (key, value) = entry?;
                    if found.len() == limit || until.is_some_and(|until| key >= until) {
                        return Ok(found);
                    }
                    if key >= from {
                        found.push((key.to_vec(), value.to_vec()));
                    }
                }
            }
            match blocks.last() {
                Some((last, _)) if blocks.len() == wanted && found.len() < limit => {
                    next = [last.as_slice(), &[0]].concat();
                }
                Some(_) | None => return Ok(found),
            }
        }
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        self.base.checkpoint()
    }
}

impl fmt::Debug for PackedTable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("PackedTable").finish_non_exhaustive()
    }
}
