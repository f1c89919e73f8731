//! The load generator: closed loop (a fixed number in flight) or open loop (a fixed rate).

mod calls;
mod direct;
mod payer;

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

#[cfg(test)]
pub(crate) use calls::empty_histogram;
pub(crate) use calls::{Call, Calls, PaymentResult};
pub(crate) use direct::DirectCalls;
pub use payer::PaymentMode;
pub(crate) use payer::{AccountRange, PayError, Payer, TIMEOUT};

/// Closed or open loop.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// Closed loop: each reply starts the next payment.
    InFlight(usize),
    /// Open loop: payments a second, independent of latency.
    PerSecond(f64),
}

impl Pace {
    /// Starts payments until `until`, and returns when all have been answered.
    pub(crate) async fn pay(
        self,
        payer: &Payer,
        mode: PaymentMode,
        until: Instant,
    ) -> Result<Calls, PayError> {
        match self {
            Self::InFlight(in_flight) => closed_loop(payer, mode, in_flight, until).await,
            Self::PerSecond(per_second) => open_loop(payer, mode, per_second, until).await,
        }
    }
}

async fn closed_loop(
    payer: &Payer,
    mode: PaymentMode,
    in_flight: usize,
    until: Instant,
) -> Result<Calls, PayError> {
    let mut workers = JoinSet::new();
    for _ in 0..in_flight {
        let payer = payer.clone();
        workers.spawn(async move {
            let mut calls = Calls::default();
            let mut began = Instant::now();
            while began < until {
                let paid = payer.pay(mode).await?;
                let ended = Instant::now();
                calls.record(paid, Call { began, ended });
                began = ended;
            }
            Ok(calls)
        });
    }
    gather(workers).await
}

/// Latency counts from the scheduled time, so queueing is included (no coordinated omission).
async fn open_loop(
    payer: &Payer,
    mode: PaymentMode,
    per_second: f64,
    until: Instant,
) -> Result<Calls, PayError> {
    let mut payments = JoinSet::new();
    let started = Instant::now();
    for index in 0_u32.. {
        let due = started + Duration::from_secs_f64(f64::from(index) / per_second);
        if due >= until {
            break;
        }
        sleep_until(due).await;
        let payer = payer.clone();
        payments.spawn(async move {
            let mut calls = Calls::default();
            let paid = payer.pay(mode).await?;
            let ended = Instant::now();
            calls.record(paid, Call { began: due, ended });
            Ok(calls)
        });
    }
    gather(payments).await
}

async fn gather(mut tasks: JoinSet<Result<Calls, PayError>>) -> Result<Calls, PayError> {
    let mut all = Calls::default();
    while let Some(ended) = tasks.join_next().await {
        match ended {
            Ok(calls) => all.add(calls?),
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }
    Ok(all)
}
