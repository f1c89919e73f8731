//! Incremental scan for expired decision records (R7) and idempotency keys (R12).

use futures::future::try_join_all;
use tokio::task::yield_now;
use unanimo_core::table::CommandResult;

use crate::driver::DriverError;
use crate::raft::ClosedPage;

/// Target number of retained entries that are re-read per tick, on average. It sets the interval between full
/// scans.
const PER_TICK: usize = 1024;

/// Maximum number of ticks between full scans. With a retention window of a day, that is a tenth of the
/// window.
const MAX_TICKS: usize = 864;

/// Small pages are dropped concurrently, up to about this many entries. With one Raft round for each, the
/// scan could fall behind the load, and hold back cluster time.
const ENTRIES_PER_ROUND: usize = 1024;

/// Scans the entries of closed transactions, page by page.
///
/// While a participant is unreachable for days, the table may retain a million commit records and their
/// idempotency keys. So the interval between full scans grows with the number of retained entries. Every tick
/// still reads the entries closed since the previous tick.
pub(super) struct ExpiryScan<Cursor> {
    /// The end of the last page.
    after: Option<Cursor>,
    kept: usize,
    /// Ticks until the next full scan.
    ticks_to_full_scan: usize,
}

impl<Cursor> Default for ExpiryScan<Cursor> {
    fn default() -> Self {
        Self {
            after: None,
            kept: 0,
            ticks_to_full_scan: 0,
        }
    }
}

impl<Cursor: Clone> ExpiryScan<Cursor> {
    /// Drops expired entries. Reads only the entries that were closed since the last tick, unless a full scan
    /// is due.
    pub(super) async fn tick<Item, F: Future<Output = Result<CommandResult, DriverError>>>(
        &mut self,
        page: impl Fn(Option<Cursor>) -> Result<Option<ClosedPage<Cursor, Item>>, DriverError>,
        drop_expired: impl Fn(Vec<Item>) -> F,
    ) -> Result<(), DriverError> {
        let is_full = self.ticks_to_full_scan == 0;
        if is_full {
            *self = Self::default();
        }
        loop {
            let (mut after, mut read, mut kept, mut drops) = (self.after.clone(), 0, 0, Vec::new());
            let mut is_last = false;
            while read < ENTRIES_PER_ROUND {
                let Some(next) = page(after.clone())? else {
                    is_last = true;
                    break;
                };
                after = Some(next.last);
                read += next.kept + next.expired.len();
                kept += next.kept;
                if !next.expired.is_empty() {
                    drops.push(drop_expired(next.expired));
                }
            }
            try_join_all(drops).await?;
            // Advances the cursor only after the drops, so that a failed one is retried.
            self.after = after;
            self.kept += kept;
            if is_last {
                break;
            }
            // A round without expired entries has no other await point, and the task must be cancellable when
            // the leadership ends.
            yield_now().await;
        }
        self.ticks_to_full_scan = if is_full {
            (self.kept / PER_TICK).min(MAX_TICKS)
        } else {
            self.ticks_to_full_scan - 1
        };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;
    use std::ops::Bound;
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    const PAGE: usize = 100;

    /// Entries by number, and whether each is still needed.
    #[derive(Default)]
    struct Entries {
        entries: RefCell<BTreeMap<u32, bool>>,
        read: Cell<usize>,
        is_down: Cell<bool>,
    }

    impl Entries {
        fn page(&self, after: Option<u32>) -> Option<ClosedPage<u32, u32>> {
            let from = after.map_or(Bound::Unbounded, Bound::Excluded);
            let entries = self.entries.borrow();
            let page: Vec<_> = entries.range((from, Bound::Unbounded)).take(PAGE).collect();
            self.read.set(self.read.get() + page.len());
            let expired: Vec<u32> = page
                .iter()
                .filter(|(_, needed)| !**needed)
                .map(|(number, _)| **number)
                .collect();
            Some(ClosedPage {
                last: *page.last()?.0,
                kept: page.len() - expired.len(),
                expired,
            })
        }

        /// One tick of a leader. Returns how many entries it read.
        async fn tick(&self, scan: &mut ExpiryScan<u32>) -> usize {
            self.read.set(0);
            let drop_expired = async |numbers: Vec<u32>| {
                if self.is_down.get() {
                    return Err(DriverError::NotLeader);
                }
                for number in numbers {
                    self.entries.borrow_mut().remove(&number);
                }
                Ok(CommandResult::Forgotten)
            };
            let ticked = scan.tick(|after| Ok(self.page(after)), drop_expired).await;
            assert_eq!(ticked.is_err(), self.is_down.get());
            self.read.get()
        }

        fn has(&self, number: u32) -> bool {
            self.entries.borrow().contains_key(&number)
        }
    }

    #[tokio::test]
    async fn kept_entries_are_scanned_again_but_not_in_every_tick() {
        const KEPT: u32 = 10 * PER_TICK as u32;
        let (entries, mut scan) = (Entries::default(), ExpiryScan::default());
        entries
            .entries
            .borrow_mut()
            .extend((0..KEPT).map(|number| (number, true)));
        entries.tick(&mut scan).await;
        // Meanwhile entry 7 expires, and a new entry that no member needs is closed.
        entries.entries.borrow_mut().extend([(7, false), (KEPT, false)]);
        assert_eq!(entries.tick(&mut scan).await, 1);
        assert!(!entries.has(KEPT));
        let mut read = 0;
        for _ in 0..10 {
            read += entries.tick(&mut scan).await;
        }
        assert!(!entries.has(7));
        assert!(read <= KEPT as usize + 1, "{read} entries read");
    }

    #[tokio::test(start_paused = true)]
    async fn small_pages_share_a_raft_round() {
        let (entries, round, begun) = (Entries::default(), Duration::from_millis(20), Instant::now());
        entries
            .entries
            .borrow_mut()
            .extend((0..3000).map(|number| (number, false)));
        let propose = async |_| {
            sleep(round).await;
            Ok(CommandResult::Forgotten)
        };
        ExpiryScan::default()
            .tick(|after| Ok(entries.page(after)), propose)
            .await
            .unwrap();
        assert_eq!((entries.read.get(), begun.elapsed()), (3000, 3 * round));
    }

    #[tokio::test]
    async fn a_failed_drop_is_retried() {
        let (entries, mut scan) = (Entries::default(), ExpiryScan::default());
        entries
            .entries
            .borrow_mut()
            .extend((0..3000).map(|number| (number, false)));
        entries.is_down.set(true);
        assert_eq!(
            entries.tick(&mut scan).await,
            ENTRIES_PER_ROUND.next_multiple_of(PAGE)
        );
        entries.is_down.set(false);
        assert_eq!(entries.tick(&mut scan).await, 3000);
        assert!(entries.entries.borrow().is_empty());
    }
}
