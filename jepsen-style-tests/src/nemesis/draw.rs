//! Chooses the faults of a run, so that consecutive runs cover all of them.

use rand::seq::SliceRandom as _;

use super::Fault;
use crate::random::Seed;

/// Average duration of a fault, including the pause before it.
const TURN_SECONDS: u64 = 6;

/// A random choice of faults: as many as fit into `seconds`, in random order.
///
/// Consecutive runs (all `workloads` with one seed, then all with the next) cycle through the faults, so that
/// a few runs suffice to cover all of them. `workload` is the index of this run's workload.
pub fn draw(
    mut faults: Vec<Box<dyn Fault>>,
    seed: Seed,
    (workload, workloads): (usize, usize),
    seconds: u64,
) -> Vec<Box<dyn Fault>> {
    let all = faults.len();
    let count = usize::try_from(seconds / TURN_SECONDS).unwrap_or(usize::MAX);
    let count = count.clamp(1, all.max(1));
    // A round is the number of runs needed to use every fault at least once. Each round shuffles the faults
    // differently.
    let round = all.div_ceil(count).max(1) as u64;
    let run = seed
        .0
        .wrapping_mul(workloads as u64)
        .wrapping_add(workload as u64);
    faults.shuffle(&mut Seed(run / round).stream("turns"));
    let first = usize::try_from(run % round).unwrap_or_default() * count;
    faults.rotate_left(first.min(all));
    faults.truncate(count);
    faults.shuffle(&mut seed.stream("faults"));
    faults
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::nemesis;

    fn names(seed: u64, workload: usize, seconds: u64) -> Vec<&'static str> {
        let drawn = draw(nemesis::all(), Seed(seed), (workload, 5), seconds);
        drawn.iter().map(|fault| fault.name()).collect()
    }

    #[test]
    fn the_choice_depends_on_the_seed() {
        assert_eq!(names(7, 0, 60), names(7, 0, 60));
        assert_ne!(names(7, 0, 60), names(8, 0, 60));
        assert_ne!(names(7, 0, 60), names(7, 1, 60));
        assert_eq!(names(u64::MAX, 4, 60).len(), 10);
        assert_eq!(names(7, 0, 1).len(), 1);
    }

    #[test]
    fn a_long_run_draws_every_fault_exactly_once() {
        let mut drawn = names(7, 2, 100_000);
        drawn.sort_unstable();
        let mut all: Vec<_> = nemesis::all().iter().map(|fault| fault.name()).collect();
        all.sort_unstable();
        assert_eq!(drawn, all);
    }

    #[test]
    fn a_few_seeds_with_every_workload_cover_all_faults() {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for seed in 1..=5 {
            for workload in 0..5 {
                for name in names(seed, workload, 60) {
                    *counts.entry(name).or_default() += 1;
                }
            }
        }
        assert_eq!(counts.len(), nemesis::all().len(), "{counts:?}");
        assert!(counts.values().all(|count| *count >= 2), "{counts:?}");
    }
}
