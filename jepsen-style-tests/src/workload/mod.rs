//! What the clients of a run do.
//!
//! A [`Workload`] chooses operations so that a certain kind of bug leaves a trace: `bank` and `booking` keep
//! a total constant, `append` reveals the order of transactions, `register` races queries against a decision,
//! `keys` repeats requests, and `hot-rows` and `overload` make transactions wait. All of them work on the cells
//! of the [store](crate::store).
//!
//! A workload does no IO. Each client has a [`Work`], which returns the next [`Request`] and is told the
//! answer. The [`Executor`] sends the request through the client library, and records it in the
//! [history](crate::history). It alone decides whether an error means "had no effect" or "unknown", and the
//! checkers rely on that.

mod append;
mod attempts;
mod bank;
mod booking;
mod contention;
mod executor;
mod interactive;
mod keys;
mod money;
mod register;
mod request;
mod sdk;
#[cfg(test)]
mod tests;

use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::cluster::Layout;
use crate::history::{Answer, Call, Step};

pub use executor::{Executor, ExecutorError};
pub use request::{ClientCrash, ClientRequest, Request};

/// A kind of load.
pub trait Workload: Send + Sync {
    /// Its name on the command line: `bank`.
    fn name(&self) -> &'static str;

    /// The state before the history starts. Written by one transaction at each participant.
    fn opening(&self, layout: Layout) -> Vec<Step>;

    /// Creates the operation generator of one client. Its operations depend on the random stream and the
    /// answers; in `append` also on the other clients' appends, and in `register` on the clock.
    fn client(&self, layout: Layout, number: usize, random: StdRng) -> Box<dyn Work>;

    /// A call that is retried after all clients have stopped, until it commits. It ensures one committed
    /// audit, because while clients run, every audit may time out waiting for their locks.
    fn final_call(&self, layout: Layout) -> Option<Call> {
        let _ = layout;
        None
    }
}

/// The operations of one client.
pub trait Work: Send {
    /// The next operation.
    fn next(&mut self) -> Request;

    /// Receives the result of an operation. `call` has the values read. `answer` is `None` if the operation
    /// was refused, or if its outcome is unknown.
    fn completed(&mut self, call: &Call, answer: Option<&Answer>) {
        let _ = (call, answer);
    }
}

/// All workloads.
pub fn all() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(append::AppendWorkload::default()),
        Box::new(bank::Bank),
        Box::new(booking::Booking),
        Box::new(contention::HOT_ROWS),
        Box::new(keys::KeysWorkload),
        Box::new(contention::OVERLOAD),
        Box::new(register::RegisterWorkload::default()),
    ]
}

/// The workloads that do not run with agents, each with the reason.
pub const NOT_WITH_AGENTS: [(&str, &str); 2] = [
    (
        "overload",
        "its bursts would wait for the service's connections, and never reach the leader",
    ),
    (
        "register",
        "it chooses the ids of its transactions, which only one-shot transactions allow",
    ),
];

/// The workloads for runs with agents.
pub fn with_agents() -> Vec<Box<dyn Workload>> {
    let mut workloads = all();
    workloads.retain(|workload| NOT_WITH_AGENTS.iter().all(|(name, _)| *name != workload.name()));
    workloads
}

/// A random choice among kinds of operations, in percent.
struct PercentChoice(Option<u32>);

impl PercentChoice {
    fn draw(random: &mut StdRng) -> Self {
        Self(Some(random.random_range(0..100)))
    }

    /// Whether the drawn number falls into the next range, of width `percent`. The ranges do not overlap, so
    /// at most one call returns true.
    fn is(&mut self, percent: u32) -> bool {
        let Some(drawn) = self.0 else { return false };
        self.0 = drawn.checked_sub(percent);
        self.0.is_none()
    }
}

/// A random index below `count`, skewed towards low ones.
fn skewed_index(random: &mut StdRng, count: u64) -> u64 {
    let [one, other] = [0, 1].map(|_| random.random_range(0..count));
    one.min(other)
}
