//! Initiators that read right after their commits.

use std::time::{Duration, Instant};

use futures::future::join_all;
use unanimo_client::{Answer, Decision};
use unanimo_core::coordinator::MAX_APPLIED_WAIT;

/// Several initiators, so that commits are batched.
const INITIATORS: usize = 8;
/// A `sync_after` that outlasts the wait of an answer, so that only notices are in time.
pub(crate) const SLOW_SYNC: Duration = Duration::from_secs(3);
/// The answers of one initiator that may name a member after a quick vote, besides a tenth of its reads. A
/// stall causes one a second.
const LATE_ANSWERS: usize = 30;
/// A vote that takes longer shows a saturated machine, on which members are late although their notices work.
const QUICK_VOTE: Duration = Duration::from_millis(300);
/// How long an initiator tries to get one commit that all members have applied in time.
const PATIENCE: Duration = Duration::from_secs(300);

/// Commits transactions with distinct numbers, and requires that `finds` sees each one as soon as it is
/// answered. `UNANIMO_READS` sets the number of reads.
///
/// An answer that names a member, as after a stall, promises nothing and is not followed by a read. It must
/// have waited its full time. A transaction that a stall aborts is replaced by the next one.
pub(crate) async fn read_after_each_commit(
    commit: impl AsyncFn(usize) -> Answer,
    finds: impl AsyncFn(usize) -> bool,
) {
    let reads = std::env::var("UNANIMO_READS").map_or(200, |count| count.parse::<usize>().unwrap());
    let initiator = async |first: usize| {
        let (mut numbers, mut late) = ((first..).step_by(INITIATORS), 0);
        for _ in (first..reads).step_by(INITIATORS) {
            let deadline = Instant::now() + PATIENCE;
            for number in numbers.by_ref() {
                let begun = Instant::now();
                let answer = commit(number).await;
                assert!(begun < deadline, "no commit is applied in time: {answer:?}");
                if let Decision::Abort(reason) = &answer.decision {
                    assert!(reason.may_succeed_later(), "{reason}");
                    continue;
                }
                if answer.unapplied.is_empty() {
                    assert!(finds(number).await, "a read has missed commit {number}");
                    break;
                }
                let waited = begun.elapsed();
                assert!(waited >= MAX_APPLIED_WAIT, "{answer:?}");
                late += usize::from(waited < MAX_APPLIED_WAIT + QUICK_VOTE);
                assert!(
                    late <= LATE_ANSWERS + reads / INITIATORS / 10,
                    "too many answers name a member"
                );
            }
        }
        late
    };
    let late: usize = join_all((0..INITIATORS).map(initiator)).await.into_iter().sum();
    println!("{reads} reads have found their rows; {late} further answers named a member after a quick vote");
}
