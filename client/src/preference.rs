//! The preferred node, shared by all calls of a client. Failovers and leader hints change it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use unanimo_proto::v1;

/// How long the client ignores leader hints that name a node it could not reach. Other nodes may still reach
/// that leader and forward calls to it.
const UNREACHABLE_COOLDOWN: Duration = Duration::from_secs(2);
/// How long the client ignores leader hints that name a node with which it had a TLS or certificate failure.
const TLS_FAILURE_COOLDOWN: Duration = Duration::from_secs(60);

/// The node to try first.
#[derive(Clone)]
pub(crate) struct Preference {
    addresses: Arc<[String]>,
    preferred: Arc<AtomicUsize>,
    /// For each node, the time until which leader hints that name it are ignored.
    avoided: Arc<Mutex<BTreeMap<usize, Instant>>>,
}

impl Preference {
    pub(crate) fn new(addresses: Arc<[String]>) -> Self {
        Self {
            addresses,
            preferred: Arc::default(),
            avoided: Arc::default(),
        }
    }

    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// The index of the node to try.
    pub(crate) fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed) % self.addresses.len()
    }

    /// Fails over to the next node, unless another call has done so.
    pub(crate) fn avoid(&self, index: usize) {
        self.avoid_for(index, UNREACHABLE_COOLDOWN);
    }

    /// As [`avoid`](Self::avoid), after a TLS or certificate failure on either side.
    pub(crate) fn avoid_refused(&self, index: usize) {
        self.avoid_for(index, TLS_FAILURE_COOLDOWN);
    }

    fn avoid_for(&self, index: usize, time: Duration) {
        let until = Instant::now() + time;
        self.avoided()
            .entry(index)
            .and_modify(|known| *known = until.max(*known))
            .or_insert(until);
        let next = (index + 1) % self.addresses.len();
        // Has no effect if another call has already failed over.
        let _ = self
            .preferred
            .compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Follows the leader hint in a node's answers, unless the hinted node is in its cooldown.
    pub(crate) fn follow(&self, answers: &v1::InitiatorAnswers) {
        let leader = &answers.leader_address;
        // This client may know the leader under a different address. Then the hint is ignored, and followers
        // forward the calls.
        let Some(leader) = self.addresses.iter().position(|known| known == leader) else {
            return;
        };
        let until = self.avoided().get(&leader).copied();
        if until.is_none_or(|until| until < Instant::now()) {
            self.preferred.store(leader, Ordering::Relaxed);
        }
    }

    fn avoided(&self) -> MutexGuard<'_, BTreeMap<usize, Instant>> {
        self.avoided.lock()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_refuses_the_client_is_not_followed_for_a_minute() {
        let addresses = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let preference = Preference::new(Arc::from(addresses));
        let hint = v1::InitiatorAnswers {
            leader_address: "a:1".to_owned(),
            ..Default::default()
        };
        preference.avoid_refused(0);
        preference.avoid(0);
        advance(TLS_FAILURE_COOLDOWN - UNREACHABLE_COOLDOWN).await;
        preference.follow(&hint);
        assert_eq!(preference.preferred(), 1);
        advance(UNREACHABLE_COOLDOWN * 2).await;
        preference.follow(&hint);
        assert_eq!(preference.preferred(), 0);
        preference.avoid(0);
        advance(UNREACHABLE_COOLDOWN * 2).await;
        preference.follow(&hint);
        assert_eq!(preference.preferred(), 0);
    }
}
