//! A consistent view of the table for a snapshot, while entries are applied.
//!
//! While a view is open, each batch first saves the before-images of its keys, and the view reads them in
//! place of the current values. Applying never waits while the view reads the table.

use std::collections::BTreeMap;
use std::io;

use parking_lot::{Mutex, MutexGuard};
use unanimo_table::{Batch, Entry, Table, TableError};

use super::key_index::{restore, split};
use super::layout::{BINDINGS, KEYS_BY_TRANSACTION, UNENDED, for_each_entry};
use super::sort_passes::{Pass, sort_in_passes};

const PAGE: usize = 512;

/// The before-images for the open view. Their number needs no limit of its own: the proposer limits how many
/// keys change while a snapshot is written.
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
        self.open.lock()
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
                // No snapshot has the indexes.
                let is_index = key.starts_with(KEYS_BY_TRANSACTION.0) || key.starts_with(UNENDED.0);
                if !is_index && !images.contains_key(key) {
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
        if (from, until) == BINDINGS {
            return self.read_bindings(visit);
        }
        let mut from = from.to_vec();
        loop {
            let page = self
                .table
                .scan(&from, Some(until), PAGE)
                .map_err(io::Error::other)?;
            let Some((last, _)) = page.last() else {
                return visit(self.undo_changes(page, &from, until));
            };
            let next = [last, [0].as_slice()].concat();
            visit(self.undo_changes(page, &from, &next))?;
            from = next;
        }
    }

    /// Every binding has a `t` entry, which keeps its place while the binding does not change.
    fn read_bindings(&self, mut visit: impl FnMut(Vec<Entry>) -> io::Result<()>) -> io::Result<()> {
        let read = |pass: &mut Pass| {
            let mut binding_key = BINDINGS.0.to_vec();
            let offered = for_each_entry(self.table, KEYS_BY_TRANSACTION, |key, stored| {
                if let Some((transaction, slot)) = split(&key) {
                    binding_key.truncate(BINDINGS.0.len());
                    binding_key.extend_from_slice(slot);
                    pass.offer(&binding_key, || restore(transaction, &stored));
                }
                Ok::<_, TableError>(())
            });
            offered.map_err(io::Error::other)
        };
        sort_in_passes(BINDINGS, read, |pass| {
            let (mut items, mut from) = (pass.items.into_iter().peekable(), pass.from);
            while from < pass.until {
                let mut page = Vec::with_capacity(PAGE);
                for (key, value) in items.by_ref().take(PAGE) {
                    let value = match value {
                        Some(value) => Some(value),
                        None => self.table.get(&key).map_err(io::Error::other)?,
                    };
                    page.extend(value.map(|value| (key, value)));
                }
                let next = items.peek().map_or(&pass.until, |(key, _)| key).clone();
                visit(self.undo_changes(page, &from, &next))?;
                from = next;
            }
            Ok(())
        })
    }

    /// Replaces the changed entries in a page of `from..until` by their before-images. Every change that the
    /// page shows has saved its before-image earlier.
    fn undo_changes(&self, page: Vec<Entry>, from: &[u8], until: &[u8]) -> Vec<Entry> {
        let open = self.images.lock();
        let changed = open
            .iter()
            .flat_map(|images| images.range(from.to_vec()..until.to_vec()));
        let mut changed = changed.peekable();
        if changed.peek().is_none() {
            return page;
        }
        let mut entries: BTreeMap<Vec<u8>, Vec<u8>> = page.into_iter().collect();
        for (key, before) in changed {
            match before {
                Some(value) => drop(entries.insert(key.clone(), value.clone())),
                None => drop(entries.remove(key)),
            }
        }
        entries.into_iter().collect()
    }
}

impl Drop for ReadView<'_> {
    fn drop(&mut self) {
        *self.images.lock() = None;
    }
}
