//! Transfers under idempotency keys (R12).
//!
//! The application repeats a request as one does that has crashed, or that runs in several processes: at
//! once, at the same time, or much later, and through either way to the cluster. Sometimes it sends another
//! request under the same key. The [`KeyLedger`](super::key_ledger::KeyLedger) checks all replies.

use std::time::Duration;

use unanimo_core::{IdempotencyKey, TransactionId};

use super::api::{Api, of_answer, operations};
use super::bank::Branches;
use super::initiator::{Initiator, TIMEOUT_AFTER_HEALING, draw_timeout};
use super::interactive;
use super::key_ledger::CallKind;
use super::reply::Reply;
use crate::draw::SeededRng;

/// The number of keys with a known outcome that an application repeats after the faults.
const REPEATED_AFTER_HEALING: usize = 4;

#[derive(Clone)]
struct Transfer {
    key: IdempotencyKey,
    branches: Branches,
    is_interactive: bool,
}

/// How one call runs its request.
#[derive(Clone, Copy)]
enum Style<'a> {
    /// Attempts follow each other while the cause of their abort may pass.
    Attempts(Api<'a>),
    /// The call binds a free key for one attempt, whose abort is final.
    SingleAttempt,
    /// Each attempt calls the banks, as this seed draws it.
    Interactive(u64),
}

/// The transfers of one application.
#[derive(Default)]
pub(super) struct KeyedTransfers {
    past: Vec<Transfer>,
    /// Those whose outcome the application wants to learn after the faults.
    unknown: Vec<Transfer>,
}

impl KeyedTransfers {
    pub(super) async fn transact(&mut self, initiator: &Initiator, rng: &mut SeededRng) {
        let key = IdempotencyKey::new(&format!("{}-{}", initiator.name, self.past.len()));
        let transfer = Transfer {
            key: key.expect("a host's name and a number make a key"),
            branches: initiator.generate_transfer(rng),
            is_interactive: rng.with_probability(15),
        };
        self.past.push(transfer.clone());
        let (style, other_style) = (transfer.style(initiator, rng), transfer.style(initiator, rng));
        let (timeout, pattern) = (draw_timeout(rng), rng.between(0, 99));
        let first = transfer.run(initiator, style, None, timeout);
        let reply = if pattern < 20 {
            initiator.notes.count("key_used_concurrently");
            futures::join!(first, transfer.run(initiator, other_style, None, timeout)).0
        } else {
            first.await
        };
        let after = match &reply {
            Reply::Decided(outcome) if !outcome.is_final => Some(outcome.transaction),
            _ => None,
        };
        // The key of an earlier transfer may be free again.
        let earlier = rng.pick(&self.past);
        match pattern {
            20..32 if !transfer.is_interactive => {
                let other = Transfer {
                    branches: initiator.generate_transfer(rng),
                    ..transfer.clone()
                };
                other.run(initiator, other_style, after, timeout).await;
            }
            _ if after.is_some() || (32..45).contains(&pattern) => {
                transfer.run(initiator, other_style, after, timeout).await;
            }
            45..55 => transfer.look_up(initiator, initiator.api(rng), timeout).await,
            55..65 => earlier.look_up(initiator, initiator.api(rng), timeout).await,
            65..80 => drop(
                earlier
                    .run(initiator, earlier.style(initiator, rng), None, timeout)
                    .await,
            ),
            _ => {}
        }
        if matches!(reply, Reply::Unknown(_)) && rng.with_probability(60) {
            self.unknown.push(transfer);
        }
    }

    /// After the faults, repeats the requests with an unknown outcome and a few others. Each has to be answered
    /// (R13).
    pub(super) async fn resolve(mut self, initiator: &Initiator, rng: &mut SeededRng) {
        for _ in 0..REPEATED_AFTER_HEALING.min(self.past.len()) {
            self.unknown.push(rng.pick(&self.past).clone());
        }
        for transfer in self.unknown {
            initiator.notes.count("key_retried");
            let style = transfer.style(initiator, rng);
            let reply = transfer.run(initiator, style, None, TIMEOUT_AFTER_HEALING).await;
            if let Reply::Unknown(error) = reply {
                let what = format!(
                    "no outcome under the key {} after the faults: {error}",
                    transfer.key
                );
                initiator.notes.record_violation("no_answer_after_healing", what);
            }
        }
    }
}

impl Transfer {
    fn style<'a>(&self, initiator: &'a Initiator, rng: &mut SeededRng) -> Style<'a> {
        if self.is_interactive {
            Style::Interactive(rng.number())
        } else if rng.with_probability(15) {
            Style::SingleAttempt
        } else {
            Style::Attempts(initiator.api(rng))
        }
    }

    async fn run(
        &self,
        initiator: &Initiator,
        style: Style<'_>,
        after: Option<TransactionId>,
        timeout: Duration,
    ) -> Reply {
        let Self { key, branches, .. } = self;
        let kind = match style {
            Style::Attempts(Api::Client(_)) | Style::SingleAttempt => CallKind::Client,
            Style::Attempts(Api::Gateway(_)) => CallKind::Gateway,
            Style::Interactive(_) => CallKind::Interactive,
        };
        let call = initiator.keys.begin(&initiator.name, key, Some((kind, branches)));
        let reply = match style {
            Style::Attempts(api) => api.run(key.as_str(), after, branches, timeout).await,
            Style::SingleAttempt => {
                let client = &initiator.client;
                of_answer(
                    client
                        .submit_with_key_for_answer(key, operations(branches), timeout)
                        .await,
                )
            }
            Style::Interactive(seed) => {
                interactive::run_under_key(initiator, key, branches, seed, timeout).await
            }
        };
        initiator.keys.end(call, &reply);
        reply
    }

    async fn look_up(&self, initiator: &Initiator, api: Api<'_>, timeout: Duration) {
        let call = initiator.keys.begin(&initiator.name, &self.key, None);
        let reply = api.look_up(self.key.as_str(), timeout).await;
        initiator.keys.end(call, &reply);
    }
}
