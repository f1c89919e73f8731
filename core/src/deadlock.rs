//! Finds deadlocks between transactions in the leader's wait-for graph.
//!
//! [Admission](crate::admission) orders the locks of one-shot transactions. An interactive transaction takes
//! them in the order of its application's calls, so two of them may wait for each other at two participants,
//! and neither database sees the cycle. Each participant therefore reports to the leader for whose locks its
//! slow operations wait, and hears which of these operations have to give up.
//!
//! The *victim* of a cycle is its youngest transaction. All participants get the same answer, so one
//! transaction aborts. The victim's branch has not promised, and ends with its own No, so R2 and R3 are
//! untouched, and a wrong report costs at most such a No.
//!
//! Reports are from different moments, and waiters for a hot row overtake each other, so the graph may show a
//! cycle that never existed. A deadlock stays, so a victim has to be found in two reports in a row.
//!
//! Times are durations since any fixed instant of a monotonic clock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::mutants::{self, Mutant};
use crate::{ParticipantId, Reason, TransactionId};

/// How long an operation runs before it is reported, and the interval of further reports.
pub const REPORT_INTERVAL: Duration = Duration::from_millis(40);
/// The most waits in one report, and the most holders in one wait (R14).
pub const MAX_WAITS: usize = 256;
/// See [`MAX_WAITS`].
pub const MAX_HOLDERS: usize = 16;
/// How long a report counts if its process sends no other.
const LIFETIME: Duration = Duration::from_millis(500);
/// Beyond this number of waits, further ones are left to the lock timeout (R14).
const MAX_KNOWN: usize = 16_384;
/// How many other waits the search from one wait follows, the nearest first. Without this limit a report
/// would cost the leader the product of its own size and the graph's. The lock timeout ends a deadlock beyond
/// it (R14).
const MAX_FOLLOWED: usize = MAX_WAITS;

/// The lower, random half of a transaction's id, which is all that a database shows of a transaction in
/// another process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tag(pub u64);

impl From<TransactionId> for Tag {
    fn from(transaction: TransactionId) -> Self {
        Self(transaction.as_u128() as u64)
    }
}

/// An operation that waits for locks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LockWait {
    /// The transaction of the operation.
    pub waiter: TransactionId,
    /// The transactions that hold the locks, or are ahead in their queues.
    pub holders: Vec<Tag>,
}

impl LockWait {
    /// The reason for the No of a victim.
    pub fn reason(&self) -> Reason {
        match self.holders.contains(&self.waiter.into()) {
            true => Reason::failed(
                "this operation waits for a lock that another member of the same transaction holds, so it can never succeed: let one \
                 participant change the row",
            ),
            false => {
                Reason::busy("deadlock with an older transaction that takes the same locks in another order")
            }
        }
    }
}

/// A participant, and a number that tells its processes apart.
pub type Reporter = (ParticipantId, u64);

/// The latest report of each process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WaitGraph {
    reports: BTreeMap<Reporter, Report>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Report {
    at: Duration,
    waits: Vec<LockWait>,
    /// The waiters that looked like victims.
    suspects: Vec<TransactionId>,
}

impl WaitGraph {
    /// Replaces the report of one process, and returns those of its waiters that are victims.
    pub fn report(
        &mut self,
        reporter: Reporter,
        mut waits: Vec<LockWait>,
        now: Duration,
    ) -> Vec<TransactionId> {
        let mut victims = self
            .reports
            .remove(&reporter)
            .map_or_default(|report| report.suspects);
        self.reports
            .retain(|_, report| now.saturating_sub(report.at) < LIFETIME);
        let known = || self.reports.values().flat_map(|report| &report.waits);
        waits.truncate(MAX_KNOWN.saturating_sub(known().count()));
        // A transaction may wait at several participants.
        let mut by_waiter = BTreeMap::<Tag, Vec<&LockWait>>::new();
        for wait in known().chain(&waits) {
            by_waiter.entry(wait.waiter.into()).or_default().push(wait);
        }
        let suspects = waits.iter().filter(|wait| closes_cycle(wait, &by_waiter));
        let suspects: Vec<_> = suspects.map(|wait| wait.waiter).collect();
        victims.retain(|victim| suspects.contains(victim));
        if !waits.is_empty() {
            self.reports.insert(
                reporter,
                Report {
                    at: now,
                    waits,
                    suspects,
                },
            );
        }
        victims
    }
}

/// Whether this wait leads back to its waiter through older transactions only.
fn closes_cycle(wait: &LockWait, by_waiter: &BTreeMap<Tag, Vec<&LockWait>>) -> bool {
    let (mut open, mut seen) = (VecDeque::from([wait]), BTreeSet::new());
    let mut budget = MAX_FOLLOWED;
    while let Some(next) = open.pop_front() {
        if next.holders.contains(&wait.waiter.into()) {
            return true;
        }
        for holder in &next.holders {
            if budget == 0 || !seen.insert(*holder) {
                continue;
            }
            for other in by_waiter.get(holder).into_iter().flatten().take(budget) {
                budget -= 1;
                if other.waiter < wait.waiter || mutants::is_on(Mutant::M52) {
                    open.push_back(other);
                }
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cause, Timestamp};

    const NOW: Duration = Duration::ZERO;

    /// Larger numbers are younger. Their tags have the opposite order.
    fn id(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(number), (100 - number).into())
    }

    fn wait(waiter: u64, holder: u64) -> LockWait {
        LockWait {
            waiter: id(waiter),
            holders: vec![id(holder).into()],
        }
    }

    fn process(number: u64) -> Reporter {
        (ParticipantId::new("bank").unwrap(), number)
    }

    /// The victims if each wait is in a process of its own, and all report until nothing changes.
    fn victims(waits: &[(u64, u64)]) -> Vec<TransactionId> {
        let mut graph = WaitGraph::default();
        let mut round = || -> Vec<_> {
            let reports = waits.iter().zip(0..);
            let reports = reports.map(|((waiter, holder), at)| (process(at), vec![wait(*waiter, *holder)]));
            reports
                .flat_map(|(process, waits)| graph.report(process, waits, NOW))
                .collect()
        };
        round();
        round();
        round()
    }

    #[test]
    fn only_the_youngest_of_each_cycle_is_a_victim() {
        assert_eq!(victims(&[(1, 2), (2, 3), (4, 3)]), []);
        assert_eq!(victims(&[(1, 2), (2, 1)]), [id(2)]);
        assert_eq!(victims(&[(3, 1), (1, 2), (2, 3), (9, 3)]), [id(3)]);
        assert_eq!(victims(&[(1, 2), (2, 1), (3, 4), (4, 3), (4, 1)]), [id(2), id(4)]);
    }

    #[test]
    fn a_search_follows_only_the_nearest_waits() {
        let id = |number: usize| TransactionId::new(Timestamp::from_unix_ms(number as u64), number as u128);
        let wait = |waiter, holders: &[usize]| LockWait {
            waiter: id(waiter),
            holders: holders.iter().map(|holder| id(*holder).into()).collect(),
        };
        // Each transaction waits for the one before it, and the first for the last.
        let is_found = |last: usize, holders: &[usize]| {
            let (mut graph, youngest) = (WaitGraph::default(), vec![wait(last, holders)]);
            let others = (1..last).map(|waiter| wait(waiter, &[waiter - 1]));
            graph.report(process(0), others.chain([wait(0, &[last])]).collect(), NOW);
            graph.report(process(1), youngest.clone(), NOW);
            graph.report(process(1), youngest, NOW) == [id(last)]
        };
        assert!(is_found(256, &[255]));
        assert!(!is_found(257, &[256]));
        assert!(is_found(5000, &[4999, 1, 4000]));
    }

    #[test]
    fn a_waiter_that_overtakes_another_is_no_deadlock() {
        let mut graph = WaitGraph::default();
        graph.report(process(0), vec![wait(1, 2)], NOW);
        assert_eq!(graph.report(process(1), vec![wait(2, 1)], NOW), []);
        graph.report(process(0), Vec::new(), NOW);
        assert_eq!(graph.report(process(1), vec![wait(2, 1)], NOW), []);
    }

    #[test]
    fn the_report_of_a_dead_process_expires() {
        let mut graph = WaitGraph::default();
        graph.report(process(0), vec![wait(1, 2)], NOW);
        graph.report(process(1), vec![wait(2, 1)], NOW);
        assert_eq!(graph.report(process(1), vec![wait(2, 1)], LIFETIME / 2), [id(2)]);
        assert_eq!(graph.report(process(1), vec![wait(2, 1)], LIFETIME), []);
    }

    #[test]
    fn a_transaction_that_waits_for_itself_has_failed() {
        assert_eq!(victims(&[(1, 1)]), [id(1)]);
        assert_eq!(wait(1, 1).reason().cause(), Cause::Failed);
        assert_eq!(wait(2, 1).reason().cause(), Cause::Busy);
    }
}
