//! A consistent view of the table for a snapshot, while entries are applied.
//!
//! While a view is open, each batch first saves the before-images of its keys, and the view reads them in
//! place of the current values. Reading and applying exclude each other only for a page at a time.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use unanimo_table::{Batch, Entry, Table, TableError};

const PAGE: usize = 512;

/// The before-images for the open view. Their number needs no limit of its own: a snapshot is written in
/// seconds, and the proposer limits how many keys change in that time.
#[derive(Default)]
pub(in crate::raft) struct BeforeImages {
    open: Mutex<Option<Images>>,
}

/// Each changed key's value when the view was opened; `None` if the key did not exist.
type Images = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The table at the time when the view was opened.
pub(in crate::raft) struct ReadView<'a> {
    images: &'a BeforeImages,
    table: &'a dyn Table,
}

impl BeforeImages {
    fn lock(&self) -> MutexGuard<'_, Option<Images>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a batch and runs `after_apply` under one lock, so that no view opens between the two.
    pub(in crate::raft) fn apply(
        &self,
        table: &dyn Table,
        batch: Batch,
        after_apply: impl FnOnce(),
    ) -> Result<(), TableError> {
        let mut open = self.lock();
        if let Some(images) = &mut *open {
            for (key, _) in batch.changes() {
                if !images.contains_key(key) {
                    images.insert(key.to_vec(), table.get(key)?);
                }
            }
        }
        table.apply(batch)?;
        after_apply();
        Ok(())
    }

    /// Opens a view and calls `state` under one lock, so that both see the same log position. Only one view
    /// may be open at a time.
    pub(in crate::raft) fn open_view<'a, T>(
        &'a self,
        table: &'a dyn Table,
        state: impl FnOnce() -> T,
    ) -> (ReadView<'a>, T) {
        let mut open = self.lock();
        assert!(open.is_none(), "a read view is already open");
        *open = Some(Images::new());
        (ReadView { images: self, table }, state())
    }
}

impl ReadView<'_> {
    /// Passes the entries between two keys to `visit`, in pages.
    pub(in crate::raft) fn read(
        &self,
        (from, until): (&[u8], &[u8]),
        mut visit: impl FnMut(Vec<Entry>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut next = Some(from.to_vec());
        while let Some(from) = next {
            let (entries, following) = self.page(&from, until).map_err(io::Error::other)?;
            visit(entries)?;
            next = following;
        }
        Ok(())
    }

    /// The first entries from `from` on, and the start of the next page.
    fn page(&self, from: &[u8], until: &[u8]) -> Result<(Vec<Entry>, Option<Vec<u8>>), TableError> {
        let open = self.images.lock();
        let page = self.table.scan(from, Some(until), PAGE)?;
        let next = page.last().map(|(last, _)| [last, [0].as_slice()].concat());
        let end = next.as_deref().unwrap_or(until);
        let mut entries: BTreeMap<Vec<u8>, Vec<u8>> = page.into_iter().collect();
        let changed = open
            .as_ref()
            .map(|images| images.range(from.to_vec()..end.to_vec()));
        for (key, before) in changed.into_iter().flatten() {
            match before {
                Some(value) => drop(entries.insert(key.clone(), value.clone())),
                None => drop(entries.remove(key)),
            }
        }
        Ok((entries.into_iter().collect(), next))
    }
}

impl Drop for ReadView<'_> {
    fn drop(&mut self) {
        *self.images.lock() = None;
    }
}
