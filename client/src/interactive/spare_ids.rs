//! Ids for interactive transactions that the client has got in advance, so that a transaction begins without
//! a round trip.
//!
//! A coordinator creates the id of an interactive transaction, because the client's clock may be wrong (R7),
//! and because the cluster limits the rate of new transactions (R14). Both also hold for *spare* ids, which
//! come with the reply to `Begin`. The node counts them towards its limit, and the client advances the
//! timestamp of each by the time that it has waited, on the monotonic clock.
//!
//! The stock is refilled in the background before it runs out, and grows while it runs out nevertheless. A
//! node that gives no spare ids, because it is near its limit, is asked for each transaction.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio::time::Instant;
use unanimo_core::{Timestamp, TransactionId};
use unanimo_proto::MAX_SPARE_IDS;
use unanimo_transport::{Clock as _, SystemClock};

use crate::client::IssuedIds;
use crate::{CallError, Client};

/// How long spare ids are used after the cluster's last reply to `Begin`.
const LIFETIME: Duration = Duration::from_secs(60);

/// The monotonic clock stops while its host is suspended, and an id would then be too old. So ids are
/// discarded if the wall clock has advanced by another time, with this tolerance.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// The spare ids of a client and its clones.
#[derive(Default)]
pub(crate) struct SpareIds {
    stock: Mutex<Stock>,
    /// Held by the only call that asks for spare ids.
    refill: Arc<AsyncMutex<()>>,
}

#[derive(Default)]
struct Stock {
    /// The ids, of which only the random bits are used.
    ids: Vec<TransactionId>,
    /// None before the first reply.
    latest: Option<ClusterReading>,
    /// How many ids a refill asks for.
    refill_size: u32,
}

/// What the latest reply has shown of the cluster, and when it arrived.
#[derive(Clone, Copy)]
struct ClusterReading {
    timestamp: Timestamp,
    arrived: Instant,
    wall_clock: Timestamp,
}

impl Client {
    /// An id for an interactive transaction.
    pub(super) async fn interactive_id(&self, timeout: Duration) -> Result<TransactionId, CallError> {
        let spare = self.spare_ids();
        if let Some(id) = spare.take() {
            if let (Some((refill, count)), Ok(runtime)) = (spare.begin_refill(), Handle::try_current()) {
                runtime.spawn(self.clone().refill(refill, count));
            }
            return Ok(id);
        }
        let refill = spare.begin_refill();
        let count = refill.as_ref().map_or(0, |(_, count)| *count);
        let issued = self.ids_from_cluster(count, timeout).await?;
        let own = issued.first;
        spare.add(issued, count);
        Ok(own)
    }

    async fn refill(self, _refill: OwnedMutexGuard<()>, count: u32) {
        match self.ids_from_cluster(count, self.options().attempt_timeout).await {
            Ok(mut issued) => {
                issued.spare.push(issued.first);
                self.spare_ids().add(issued, count);
            }
            Err(_) => self.spare_ids().discard(),
        }
    }
}

impl SpareIds {
    /// Makes the next transaction ask the cluster, which may be unreachable, or may refuse this client. That
    /// transaction then fails before it has taken locks at any service.
    pub(crate) fn discard(&self) {
        self.lock().ids.clear();
    }

    fn take(&self) -> Option<TransactionId> {
        let mut stock = self.lock();
        let Some(timestamp) = stock.latest.and_then(ClusterReading::extrapolate) else {
            *stock = Stock::default();
            return None;
        };
        let Some(id) = stock.ids.pop() else {
            stock.refill_size = (2 * stock.refill_size).min(MAX_SPARE_IDS);
            return None;
        };
        Some(TransactionId::new(timestamp, id.as_u128()))
    }

    /// The right to ask for spare ids, and their number. None if enough are left, or another call asks.
    fn begin_refill(&self) -> Option<(OwnedMutexGuard<()>, u32)> {
        let mut stock = self.lock();
        stock.refill_size = stock.refill_size.max(1);
        if stock.ids.len() > stock.refill_size as usize / 2 {
            return None;
        }
        Some((Arc::clone(&self.refill).try_lock_owned().ok()?, stock.refill_size))
    }

    fn add(&self, issued: IssuedIds, requested: u32) {
        let mut stock = self.lock();
        // A stock that outgrew a node's limit would allow a burst beyond that limit.
        if issued.spare.len() < requested as usize {
            stock.refill_size = issued.spare.len() as u32;
        }
        stock.ids.extend(issued.spare);
        stock.latest = Some(ClusterReading {
            timestamp: issued.first.timestamp(),
            arrived: Instant::now(),
            wall_clock: SystemClock.now(),
        });
    }

    fn lock(&self) -> MutexGuard<'_, Stock> {
        self.stock.lock()
    }
}

impl ClusterReading {
    /// The timestamp of a new id. None if the reading is out of date.
    fn extrapolate(self) -> Option<Timestamp> {
        let (age, wall_age) = (self.arrived.elapsed(), SystemClock.now().since(self.wall_clock));
        let is_current = age < LIFETIME && age.abs_diff(wall_age) <= CLOCK_TOLERANCE;
        is_current.then(|| self.timestamp.after(age))
    }
}
