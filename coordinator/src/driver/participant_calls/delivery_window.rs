//! Flow control of deliveries per participant: a window of 1,024, and a circuit breaker that probes while the
//! participant is unreachable.
//!
//! While a participant is unreachable, the waiting deliveries take turns as the probe call, so a decision
//! that the participant cannot carry out does not delay other decisions. At most 1,024 deliveries wait in
//! memory. Further decisions are left to the sweep, the leader's periodic pass over unacknowledged decisions,
//! which reads them from the table when the participant is reachable again.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};
use unanimo_core::participant::Backoff;
use unanimo_core::{Members, ParticipantId};

use super::call_backoff;
use crate::metrics::{WaitingDecisions, waiting_decisions};

/// Maximum number of concurrent deliveries to one participant. Large, because concurrent deliveries share the
/// participant's forced writes.
const WINDOW: usize = 1024;
/// Maximum number of deliveries that wait in memory for one unreachable participant. They take a few MiB, and
/// keep the participant busy after its return until the sweep has read the remaining decisions.
const MAX_WAITING: usize = 1024;

/// One window per participant, created on first use.
#[derive(Default)]
pub(crate) struct DeliveryWindows {
    windows: Mutex<BTreeMap<ParticipantId, Arc<DeliveryWindow>>>,
    sweep_due: Arc<Notify>,
}

impl DeliveryWindows {
    pub(super) fn of(&self, participant: &ParticipantId) -> Arc<DeliveryWindow> {
        let mut windows = self.windows.lock();
        if let Some(window) = windows.get(participant) {
            return Arc::clone(window);
        }
        let window = DeliveryWindow::new(waiting_decisions(participant), Arc::clone(&self.sweep_due));
        let window = Arc::new(window);
        windows.insert(participant.clone(), Arc::clone(&window));
        window
    }

    /// Whether the window of any of these members has room. A member whose window is full triggers a sweep
    /// once it is reachable again.
    pub(crate) fn have_room(&self, members: &Members) -> bool {
        // No short circuit: each full window has to record that a delivery was left to the sweep.
        let full = members.iter().filter(|member| self.of(member).is_full());
        full.count() < members.len()
    }

    /// Notified when a participant whose deliveries were left to the sweep is reachable again.
    pub(crate) fn sweep_due(&self) -> Arc<Notify> {
        Arc::clone(&self.sweep_due)
    }
}

pub(super) struct DeliveryWindow {
    state: Mutex<WindowState>,
    /// Exports `WindowState::waiting` as a metric.
    gauge: WaitingDecisions,
    /// Held by the delivery that makes the next probe. Fair, so that all waiting deliveries take turns.
    probing: tokio::sync::Mutex<()>,
    slots: Semaphore,
    /// Notified when the participant is reachable again.
    reachable: Notify,
    sweep_due: Arc<Notify>,
}

#[derive(Default)]
struct WindowState {
    /// Set while the participant is unreachable.
    outage: Option<ProbeSchedule>,
    /// Number of calls with a reply.
    replies: u64,
    /// Number of deliveries that wait for a permit.
    waiting: usize,
    /// A delivery was left to the sweep.
    left_to_sweep: bool,
}

struct ProbeSchedule {
    backoff: Backoff,
    next_probe: Instant,
}

/// Permission to make one call.
pub(super) struct Permit {
    window: Arc<DeliveryWindow>,
    replies_before: u64,
    /// False for a probe, which takes no slot.
    has_slot: bool,
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.has_slot {
            self.window.slots.add_permits(1);
        }
    }
}

/// Drop guard: counts a delivery as waiting until its wait ends or is cancelled.
struct WaitingGuard<'a>(&'a DeliveryWindow);

impl<'a> WaitingGuard<'a> {
    fn at(window: &'a DeliveryWindow) -> Self {
        window.state().waiting += 1;
        window.gauge.increment(1.0);
        Self(window)
    }
}

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.0.state().waiting -= 1;
        self.0.gauge.decrement(1.0);
    }
}

impl DeliveryWindow {
    fn new(gauge: WaitingDecisions, sweep_due: Arc<Notify>) -> Self {
        Self {
            state: Mutex::default(),
            gauge,
            probing: tokio::sync::Mutex::new(()),
            slots: Semaphore::new(WINDOW),
            reachable: Notify::new(),
            sweep_due,
        }
    }

    /// A permit, if one is available immediately.
    pub(super) fn try_acquire(self: &Arc<Self>) -> Option<Permit> {
        let slot = self.slots.try_acquire().ok()?;
        let state = self.state();
        state.outage.is_none().then(|| self.permit(slot, &state))
    }

    fn permit(self: &Arc<Self>, slot: SemaphorePermit<'_>, state: &WindowState) -> Permit {
        slot.forget();
        Permit {
            window: Arc::clone(self),
            replies_before: state.replies,
            has_slot: true,
        }
    }

    /// Waits for a permit. None if too many deliveries wait; the delivery is then left to the sweep. Cancel
    /// safe.
    pub(super) async fn acquire(self: &Arc<Self>) -> Option<Permit> {
        let _waiting = WaitingGuard::at(self);
        loop {
            {
                let mut state = self.state();
                if state.outage.is_some() && state.waiting > MAX_WAITING {
                    state.left_to_sweep = true;
                    return None;
                }
            }
            if !self.is_unreachable() {
                let slot = self.slots.acquire().await.ok()?;
                let state = self.state();
                if state.outage.is_none() {
                    return Some(self.permit(slot, &state));
                }
                continue;
            }
            let _probing = self.probing.lock().await;
            // Enabled before the state is read, so that no notification is missed.
            let mut reachable = pin!(self.reachable.notified());
            reachable.as_mut().enable();
            let Some(at) = self.state().outage.as_ref().map(|outage| outage.next_probe) else {
                continue;
            };
            // Both arms are cancel safe.
            tokio::select! {
                () = sleep_until(at) => {}
                () = reachable => continue,
            }
            let mut state = self.state();
            let replies_before = state.replies;
            let Some(outage) = &mut state.outage else { continue };
            // Counted from the start of this probe, because a call that hangs must not delay the next probe.
            outage.next_probe = Instant::now() + outage.backoff.next_delay();
            return Some(Permit {
                window: Arc::clone(self),
                replies_before,
                has_slot: false,
            });
        }
    }

    pub(super) fn is_unreachable(&self) -> bool {
        self.state().outage.is_some()
    }

    pub(super) fn leave_to_sweep(&self) {
        self.state().left_to_sweep = true;
    }

    fn is_full(&self) -> bool {
        let mut state = self.state();
        let full = state.outage.is_some() && state.waiting >= MAX_WAITING;
        state.left_to_sweep |= full;
        full
    }

    fn state(&self) -> MutexGuard<'_, WindowState> {
        // The state is consistent between any two statements, so a panic elsewhere leaves it usable.
        self.state.lock()
    }
}

impl Permit {
    /// Marks the participant as reachable. Any reply counts, including an error that concerns only this call.
    pub(super) fn note_reply(self) {
        let mut state = self.window.state();
        state.replies += 1;
        if state.outage.take().is_none() {
            return;
        }
        let left_to_sweep = std::mem::take(&mut state.left_to_sweep);
        drop(state);
        self.window.reachable.notify_waiters();
        if left_to_sweep {
            self.window.sweep_due.notify_one();
        }
    }

    /// Records that the call got no reply, or an error that every call would get, such as `STORAGE_FAILED`.
    /// The participant counts as unreachable unless another call has [replied](Self::note_reply) since this
    /// one started.
    pub(super) fn note_no_reply(self) {
        let mut state = self.window.state();
        if state.replies == self.replies_before && state.outage.is_none() {
            let mut backoff = call_backoff();
            let next_probe = Instant::now() + backoff.next_delay();
            state.outage = Some(ProbeSchedule { backoff, next_probe });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
    use std::time::Duration;

    use tokio::task::JoinSet;
    use tokio::time::sleep;

    use super::*;

    #[derive(Default)]
    struct Participant {
        is_reachable: AtomicBool,
        calls: AtomicUsize,
    }

    /// Calls the participant until it replies. False if the delivery was left to the sweep.
    async fn deliver(window: Arc<DeliveryWindow>, participant: Arc<Participant>) -> bool {
        loop {
            let Some(permit) = window.acquire().await else {
                return false;
            };
            participant.calls.fetch_add(1, Ordering::SeqCst);
            sleep(Duration::from_millis(1)).await;
            if participant.is_reachable.load(Ordering::SeqCst) {
                permit.note_reply();
                return true;
            }
            permit.note_no_reply();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_circuit_breaker_bounds_calls_to_an_unreachable_participant() {
        let windows = DeliveryWindows::default();
        let name = ParticipantId::new("a").unwrap();
        let participant = Arc::new(Participant::default());
        let mut deliveries = JoinSet::new();
        for _ in 0..10_000 {
            deliveries.spawn(deliver(windows.of(&name), Arc::clone(&participant)));
        }
        sleep(Duration::from_secs(1)).await;
        // The calls so far are one full window and the first probes.
        let first = participant.calls.swap(0, Ordering::SeqCst);
        assert!((WINDOW..WINDOW + 10).contains(&first), "{first} calls");
        sleep(Duration::from_secs(60)).await;
        let calls = participant.calls.swap(0, Ordering::SeqCst);
        assert!((100..=130).contains(&calls), "{calls} calls in a minute");
        let members = Members::from([name.clone()]);
        assert!(!windows.have_room(&members), "{MAX_WAITING} deliveries wait");
        participant.is_reachable.store(true, Ordering::SeqCst);
        let recovered = Instant::now();
        let mut delivered = 0;
        while let Some(replied) = deliveries.join_next().await {
            delivered += usize::from(replied.unwrap());
        }
        assert_eq!(delivered, MAX_WAITING);
        let took = recovered.elapsed();
        assert!(took < Duration::from_secs(1), "{took:?}");
        windows.sweep_due().notified().await;
        assert!(windows.have_room(&members));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_hangs_delays_no_other_delivery() {
        let windows = DeliveryWindows::default();
        let window = windows.of(&ParticipantId::new("a").unwrap());
        let participant = Arc::new(Participant::default());
        let hanging = tokio::spawn({
            let window = Arc::clone(&window);
            async move {
                for _ in 0..20 {
                    let permit = window.acquire().await.unwrap();
                    sleep(Duration::from_secs(5)).await;
                    permit.note_no_reply();
                }
            }
        });
        participant.is_reachable.store(true, Ordering::SeqCst);
        while !hanging.is_finished() {
            // Longer than a hanging call, so that at least one call times out during the sleep.
            sleep(Duration::from_secs(6)).await;
            let begun = Instant::now();
            assert!(deliver(Arc::clone(&window), Arc::clone(&participant)).await);
            assert!(
                begun.elapsed() < Duration::from_millis(600),
                "{:?}",
                begun.elapsed()
            );
        }
    }
}
