//! Raft's random timeouts in a simulation, reproducible from a seed.
//!
//! openraft's own seeded runtime keeps the seed in each task, and panics in tasks spawned by the gRPC server.
//! This module keeps it in the thread: a simulation runs all nodes on one thread in a reproducible order.
//! Threads without a seed use the operating system's randomness.

use std::cell::Cell;

use futures::FutureExt as _;
use openraft::AsyncRuntime;
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;

type SeededRuntime = DeterministicRng<TokioRuntime>;

pub(super) type Generator = <SeededRuntime as AsyncRuntime>::ThreadLocalRng;

thread_local! {
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Seeds the random timeouts of all Raft nodes on this thread.
pub fn seed_raft(seed: u64) {
    SEED.set(Some(seed));
}

fn next_seed() -> u64 {
    match SEED.get() {
        Some(seed) => {
            SEED.set(Some(seed.wrapping_add(0x9e37_79b9_7f4a_7c15)));
            seed
        }
        None => rand::random(),
    }
}

/// A new generator, seeded with the next seed of this thread.
pub(super) fn generator() -> Generator {
    match SeededRuntime::scope(next_seed(), async { SeededRuntime::thread_rng() }).now_or_never() {
        Some(generator) => generator,
        None => unreachable!("creating a generator never suspends"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_seed_reproduces_the_draws() {
        let draw = |seed: Option<u64>| {
            SEED.set(seed);
            format!("{:?}", [generator(), generator()])
        };
        assert_eq!(draw(Some(1)), draw(Some(1)));
        assert_ne!(draw(Some(1)), draw(Some(2)));
        assert_ne!(draw(None), draw(None));
    }
}
