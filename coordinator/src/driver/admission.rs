//! Runs the rules of [`unanimo_core::admission`]: wakes the transactions that are admitted, and probes
//! participants.
//!
//! A one-shot request takes a [`Place`] before anything is recorded for it. If a member has no room, the
//! request waits briefly, and is then refused with a retry hint. If a member is silent, the transaction starts
//! with its place still in the queue, and asks nobody. It commits if the member returns in time, and otherwise
//! gets a definite abort that names the member.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use unanimo_core::admission::{Admission, AdmissionEffect, Pass, QueueNumber};
use unanimo_core::participant::Backoff;
use unanimo_core::{Members, ParticipantId, Vote};

use super::DriverError;
use super::participant_calls::call_backoff;
use super::tasks::DriverTasks;

/// The longest wait for room, unless a twentieth of the voting timeout is less.
const PATIENCE: Duration = Duration::from_millis(500);
/// The timeout of a probe grows, so that a participant that is merely slow gets its answer in.
const FIRST_PROBE: Duration = Duration::from_secs(1);
const LONGEST_PROBE: Duration = Duration::from_secs(4);

/// The gate of the term in which this node leads.
#[derive(Default)]
pub(super) struct CurrentGate(Mutex<Option<Arc<Gate>>>);

/// Calls a participant with a timeout. Yields whether it has work that waits for locks, or None if it does
/// not answer.
pub(super) type Probe =
    Box<dyn Fn(ParticipantId, Duration) -> BoxFuture<'static, Option<bool>> + Send + Sync>;

struct Gate {
    admission: Mutex<Admission<oneshot::Sender<Pass>>>,
    origin: Instant,
    probe: Probe,
    tasks: DriverTasks,
}

impl CurrentGate {
    pub(super) fn open(&self, probe: Probe, tasks: DriverTasks) {
        *self.lock() = Some(Arc::new(Gate {
            admission: Mutex::default(),
            origin: Instant::now(),
            probe,
            tasks,
        }));
    }

    /// Places of the ended term keep their gate until they are dropped.
    pub(super) fn close(&self) {
        *self.lock() = None;
    }

    pub(super) fn enter(&self, members: &Members) -> Result<Place, DriverError> {
        let gate = self.lock().clone().ok_or(DriverError::NotLeader)?;
        let mut admitted = None;
        let waiter = || {
            let (sender, receiver) = oneshot::channel();
            admitted = Some(receiver);
            sender
        };
        let entered = gate.change(|admission, now| admission.enter(members, waiter, now));
        let stage = match (entered, admitted) {
            (Ok(pass), _) => Stage::Admitted(pass),
            (Err(number), Some(admitted)) => Stage::Queued(number, admitted),
            (Err(_), None) => unreachable!("a queued transaction has a waiter"),
        };
        Ok(Place {
            has_waited: matches!(stage, Stage::Queued(..)),
            members: members.clone(),
            gate,
            stage,
        })
    }

    pub(super) fn note_failed_call(&self, participant: &ParticipantId, is_overloaded: bool) {
        let gate = self.lock().clone();
        if let Some(gate) = gate {
            gate.change(|admission, _| match is_overloaded {
                true => admission.note_overload(participant),
                false => admission.note_failed_call(participant),
            });
        }
    }

    pub(super) fn note_registration(&self, participant: &ParticipantId) {
        let gate = self.lock().clone();
        if let Some(gate) = gate {
            gate.change(|admission, now| admission.note_registration(participant, now));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Arc<Gate>>> {
        self.0.lock()
    }
}

impl Gate {
    /// Applies a change at the current time, and executes its effects.
    fn change<T>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Admission<oneshot::Sender<Pass>>, Duration) -> T,
    ) -> T {
        let mut admission = self.lock();
        let now = self.origin.elapsed();
        let result = change(&mut admission, now);
        for effect in admission.take_effects() {
            match effect {
                // Sent under the lock, so that a place has either its number in the queue or its pass.
                AdmissionEffect::Admit(waiter, pass) => drop(waiter.send(pass)),
                AdmissionEffect::Probe(participant) => {
                    let probing = Arc::clone(self).probe(participant);
                    self.tasks.spawn(self.tasks.until_cancelled(probing));
                }
            }
        }
        result
    }

    /// Probes a participant until it answers, or no transaction waits for it.
    async fn probe(self: Arc<Self>, participant: ParticipantId) {
        let (mut backoff, mut timeouts) = (call_backoff(), Backoff::new(FIRST_PROBE, LONGEST_PROBE));
        loop {
            if let Some(waits_for_locks) = (self.probe)(participant.clone(), timeouts.next_delay()).await {
                return self
                    .change(|admission, now| admission.note_answer(&participant, waits_for_locks, now));
            }
            // Before the report, so that a stream of transactions cannot start probes without a pause.
            sleep(backoff.next_delay()).await;
            if !self.lock().note_failed_probe(&participant) {
                return;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Admission<oneshot::Sender<Pass>>> {
        self.admission.lock()
    }
}

/// The place of a one-shot transaction at its members, or in their queue. Released on drop.
pub(crate) struct Place {
    gate: Arc<Gate>,
    members: Members,
    stage: Stage,
    has_waited: bool,
}

enum Stage {
    Queued(QueueNumber, oneshot::Receiver<Pass>),
    Admitted(Pass),
    Released,
}

impl Place {
    pub(super) fn is_admitted(&self) -> bool {
        matches!(self.stage, Stage::Admitted(_))
    }

    pub(super) fn has_waited(&self) -> bool {
        self.has_waited
    }

    /// The members to ask one after the other. None while the transaction is queued.
    pub(super) fn in_turn(&self) -> Option<Members> {
        match &self.stage {
            Stage::Admitted(pass) => Some(pass.in_turn()),
            Stage::Queued(..) | Stage::Released => None,
        }
    }

    /// The members for which a queued transaction waits.
    pub(super) fn awaited(&self) -> Members {
        match self.stage {
            Stage::Queued(..) => self.gate.lock().awaited(&self.members),
            Stage::Admitted(_) | Stage::Released => Members::new(),
        }
    }

    /// Resolves when the transaction is admitted. Cancel safe.
    pub(super) async fn admitted(&mut self) {
        if let Stage::Queued(_, admitted) = &mut self.stage {
            match admitted.await {
                Ok(pass) => self.stage = Stage::Admitted(pass),
                Err(_) => unreachable!("only this place takes its waiter out of the queue"),
            }
        }
    }

    /// Waits briefly for the admission, and takes that time off the voting timeout. Afterwards the
    /// transaction may still be queued, for another reason than an overload.
    pub(super) async fn wait_or_refuse(
        &mut self,
        voting_timeout: &mut Duration,
        longest_queue: usize,
    ) -> Result<(), DriverError> {
        let began = Instant::now();
        let may_wait = self.gate.lock().waiting(&self.members) <= longest_queue;
        let patience = PATIENCE.min(*voting_timeout / 20);
        if !may_wait || timeout(patience, self.admitted()).await.is_err() {
            let bottleneck = self.gate.lock().bottleneck(&self.members).cloned();
            if let Some(participant) = bottleneck {
                return Err(DriverError::ParticipantOverloaded { participant });
            }
        }
        *voting_timeout -= began.elapsed().min(patience);
        Ok(())
    }

    pub(super) fn note_vote(&mut self, voter: &ParticipantId, vote: &Vote) {
        if let Stage::Admitted(pass) = &mut self.stage {
            self.gate
                .change(|admission, now| admission.note_vote(pass, voter, vote, now));
        }
    }

    pub(super) fn note_late(&mut self) {
        if let Stage::Admitted(pass) = &mut self.stage {
            self.gate.change(|admission, now| admission.note_late(pass, now));
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let stage = std::mem::replace(&mut self.stage, Stage::Released);
        self.gate.change(|admission, now| match stage {
            Stage::Queued(number, mut admitted) => match admitted.try_recv() {
                Ok(pass) => admission.leave(pass, now),
                Err(_) => admission.cancel(&self.members, number),
            },
            Stage::Admitted(pass) => admission.leave(pass, now),
            Stage::Released => {}
        });
    }
}
