//! Keeps the order of a key when partitions are added to its topic.
//!
//! A key's partition is its hash modulo the number of partitions, which this crate calls the *layout*. With a
//! new layout most keys move, also between the old partitions, and a message could overtake an unread one in
//! the key's former partition.
//!
//! So each record has the layout that its publisher has used, and the group's offsets have the layout that
//! each partition has reached. At a record with a larger one the member *holds* the partition, until the
//! group has committed all older records of the other partitions. Holds cannot wait for each other in a
//! circle, because each waits only for older records.
//!
//! That one wait is enough if no record of the old layout follows one of the new layout. Therefore a
//! publisher reads the layout again after [`LEASE`], and when it finds a larger one, it pauses until the
//! leases of the other publishers have expired.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};
use unanimo_messages::broker::{Failure, Session, TopicLinks};

/// How long a publisher uses a layout that it has read.
const LEASE: Duration = Duration::from_secs(5);

/// The layouts of a publisher's topics.
#[derive(Debug, Default)]
pub(crate) struct Layouts {
    leases: TopicLinks<Lease>,
    latest: Mutex<HashMap<String, i32>>,
}

#[derive(Clone, Debug)]
struct Lease {
    partitions: i32,
    expires: Instant,
}

impl Session for Lease {
    fn is_open(&self) -> bool {
        Instant::now() < self.expires
    }
}

impl Layouts {
    /// The number of partitions for the next record of a topic. `read` asks a broker.
    pub(crate) async fn get(
        &self,
        topic: &str,
        read: impl Future<Output = Result<i32, Failure>> + Send,
    ) -> Result<i32, Failure> {
        let renew = async {
            let partitions = read.await?;
            let expires = Instant::now() + LEASE;
            let has_grown = self
                .latest()
                .get(topic)
                .is_some_and(|latest| *latest < partitions);
            if has_grown {
                sleep(LEASE).await;
            }
            self.latest().insert(topic.to_owned(), partitions);
            Ok(Lease { partitions, expires })
        };
        Ok(self.leases.session(topic, renew).await?.partitions)
    }

    /// Ends the lease of a topic that may have been replaced.
    pub(crate) fn forget(&self, topic: &str) {
        self.leases.forget(topic);
    }

    fn latest(&self) -> MutexGuard<'_, HashMap<String, i32>> {
        self.latest.lock()
    }
}
