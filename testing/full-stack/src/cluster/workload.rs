//! The life of an application: transfers of all kinds during the faults, and afterwards the proof that the
//! cluster has recovered.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use super::history::Answer;
use super::initiator::{Initiator, TIMEOUT_AFTER_HEALING};
use super::interactive;
use super::key_ledger::KeyLedger;
use super::keyed::KeyedTransfers;
use super::one_shot::{self, OneShotTransfers};
use super::reply::Reply;
use crate::draw::SeededRng;
use crate::plan::Plan;

/// Signals between the run and its initiators.
#[derive(Clone, Default)]
pub(crate) struct Signals {
    /// Set when the faults are over.
    pub(crate) healed: Arc<AtomicBool>,
    /// Number of initiators that have finished.
    pub(crate) done: Arc<AtomicU64>,
}

/// Runs transfers until the faults are over, then retries most of those with an unknown outcome, and runs new
/// ones until they commit.
pub(crate) async fn work(
    name: String,
    plan: Arc<Plan>,
    keys: KeyLedger,
    signals: Signals,
) -> Result<(), Box<dyn Error>> {
    let rng = &mut SeededRng::new(plan.seed, &name);
    let initiator = &Initiator::new(name, plan, keys, rng)?;
    let (mut one_shot, mut keyed) = (OneShotTransfers::default(), KeyedTransfers::default());
    while initiator.notes.now() < initiator.plan.fault_phase {
        let think = rng.between(0, initiator.plan.think.as_millis() as u64);
        sleep(Duration::from_millis(think)).await;
        match rng.between(0, 99) {
            0..20 => drop(interactive::transact(initiator, rng).await),
            20..50 => keyed.transact(initiator, rng).await,
            _ => one_shot.transact(initiator, rng).await,
        }
    }
    while !signals.healed.load(Ordering::Relaxed) {
        sleep(Duration::from_millis(20)).await;
    }
    one_shot.resolve_unknown(initiator, rng).await;
    keyed.resolve(initiator, rng).await;
    commit_new_transactions(initiator, rng).await;
    signals.done.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// Runs new transactions until a one-shot and an interactive one have committed, because a cluster that
/// finishes all earlier transactions may still be unable to commit a new one. Some may abort, because an
/// account may lack funds and the timeouts may be short, but each one-shot transaction needs an outcome.
async fn commit_new_transactions(initiator: &Initiator, rng: &mut SeededRng) {
    let notes = &initiator.notes;
    let until = notes.now() + TIMEOUT_AFTER_HEALING;
    for is_interactive in [false, true] {
        loop {
            let (answer, may_retry) = match is_interactive {
                true => (interactive::transact(initiator, rng).await, true),
                false => {
                    let reply = one_shot::submit_new(initiator, rng).await;
                    // A short window may pass while the nodes elect a leader.
                    (
                        reply.answer(),
                        matches!(reply, Reply::Decided(_) | Reply::Expired),
                    )
                }
            };
            if answer == Answer::Committed {
                break;
            }
            if notes.now() >= until || !may_retry {
                let what = format!("no new commit after the faults; the last answer is {answer:?}");
                return notes.record_violation("unavailable_after_healing", what);
            }
            sleep(Duration::from_millis(rng.between(20, 100))).await;
        }
    }
}
