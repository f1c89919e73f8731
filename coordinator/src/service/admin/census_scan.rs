//! Scans all transactions that have not ended, for a [census](crate::census), at a bounded cost.
//!
//! After a long outage of a participant there may be millions. So a request advances the scan only for a
//! moment, the next request continues it, and a finished count is reused for a multiple of the time that it
//! took. Without requests nothing runs.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;
use unanimo_core::TransactionId;
use unanimo_proto::v1;

use super::transactions::transaction_to_wire;
use crate::census::{STUCK, WaitCounter};
use crate::driver::{Driver, DriverError, TransactionFilter};

/// A request starts no further page of the scan after this time.
const SLICE: Duration = Duration::from_millis(250);
/// A count is reused for this multiple of its cost.
const REST_FACTOR: u32 = 10;
/// After this long without a request, the next one starts over instead of reporting an old state.
const ABANDONED: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct CensusScan(Mutex<Scans>);

#[derive(Default)]
struct Scans {
    /// When the last request ended.
    asked: Option<Instant>,
    running: Option<Scan>,
    /// The latest finished scan, and when the next one is due.
    finished: Option<(Scan, Instant)>,
}

struct Scan {
    began: Instant,
    cost: Duration,
    after: Option<TransactionId>,
    counter: WaitCounter,
}

impl CensusScan {
    /// The latest finished count, or else the part that is counted so far.
    pub(super) async fn read(&self, driver: &Driver) -> Result<v1::Census, DriverError> {
        let mut scans = self.0.lock().await;
        if scans.asked.is_none_or(|asked| asked.elapsed() > ABANDONED) {
            *scans = Scans::default();
        }
        if scans
            .finished
            .as_ref()
            .is_none_or(|(_, due)| *due <= Instant::now())
        {
            let mut scan = scans.running.take().unwrap_or_else(Scan::new);
            if scan.advance(driver).await? {
                let due = Instant::now() + scan.cost * REST_FACTOR;
                scans.finished = Some((scan, due));
            } else {
                scans.running = Some(scan);
            }
        }
        scans.asked = Some(Instant::now());
        Ok(match (&scans.finished, &scans.running) {
            (Some((scan, _)), _) => scan.counter.census(true, scan.began.elapsed()),
            (None, Some(scan)) => scan.counter.census(false, scan.began.elapsed()),
            (None, None) => v1::Census::default(),
        })
    }
}

impl Scan {
    fn new() -> Self {
        Self {
            began: Instant::now(),
            cost: Duration::ZERO,
            after: None,
            counter: WaitCounter::default(),
        }
    }

    /// Counts for one [`SLICE`]. True if the scan has finished.
    async fn advance(&mut self, driver: &Driver) -> Result<bool, DriverError> {
        let filter = TransactionFilter {
            participant: None,
            older_than: STUCK,
        };
        let resumed = Instant::now();
        loop {
            let (page, next) = driver.transactions(self.after, &filter).await?;
            for known in page {
                self.counter.add(&transaction_to_wire(known));
            }
            self.after = next;
            if next.is_none() || resumed.elapsed() >= SLICE {
                self.cost += resumed.elapsed();
                return Ok(next.is_none());
            }
        }
    }
}
