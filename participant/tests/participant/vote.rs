//! The resource manager's vote: after the last operation of a transaction, and before its promise is
//! recorded.

use std::time::Duration;

use tonic::Status;
use unanimo_core::{Cause, TransactionId, Vote};
use unanimo_harness::wait_until;
use unanimo_participant::Participant;

use crate::crash::in_a_process;
use crate::join;
use crate::support::{Call, Peer, World, transaction};

/// How operations reach the participant.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    /// Operations arrive with the vote request.
    OneShot,
    /// Operations arrive before the vote request.
    Interactive,
}

const KINDS: [Kind; 2] = [Kind::OneShot, Kind::Interactive];

/// A participant, and transactions of one kind.
struct VotingService {
    world: World,
    participant: Participant,
    peer: Peer,
    kind: Kind,
}

impl VotingService {
    async fn start(kind: Kind) -> Self {
        Self::start_in(World::new(), kind).await
    }

    async fn start_in(world: World, kind: Kind) -> Self {
        let (participant, peer) = world.start().await;
        Self {
            world,
            participant,
            peer,
            kind,
        }
    }

    /// Cuts the power, and starts again.
    async fn restart(self) -> Self {
        let Self {
            world,
            participant,
            peer,
            kind,
        } = self;
        drop((participant, peer));
        world.crash(0);
        Self::start_in(world, kind).await
    }

    /// Runs the operation and requests the vote.
    async fn vote(&self, tx: TransactionId, operation: &'static str) -> Vote {
        if self.kind == Kind::Interactive {
            let joined = join::join(&self.world, &self.participant, tx, operation).await;
            joined.unwrap();
            assert_eq!(self.world.recorder.count(Call::Vote, tx), 0);
        }
        self.request_vote(tx, operation).await
    }

    async fn request_vote(&self, tx: TransactionId, operation: &str) -> Vote {
        match self.kind {
            Kind::OneShot => self.peer.prepare(tx, operation).await.unwrap().vote,
            Kind::Interactive => join::vote(&self.peer, tx).await,
        }
    }

    async fn commit(&self, tx: TransactionId) -> Result<(), Status> {
        match self.kind {
            Kind::OneShot => self.peer.commit(tx).await,
            Kind::Interactive => self.peer.commit_wire(join::commit(tx)).await,
        }
    }

    /// Checks that nothing is held, and that no call broke the contract.
    async fn assert_clean(&self) {
        let what = format!("nothing is left of a transaction, {:?}", self.kind);
        wait_until(&what, async || {
            self.world.recorder.holds().is_empty() && self.participant.statistics().in_flight == 0
        })
        .await;
        assert_eq!(
            self.world.recorder.violations(),
            [] as [&str; 0],
            "{:?}",
            self.kind
        );
    }
}

#[tokio::test]
async fn the_redo_of_the_vote_replaces_the_earlier_one() {
    const GROWN: &[u8] = b"vote grown and voted on";
    for kind in KINDS {
        let service = VotingService::start(kind).await;
        let [committed, aborted, kept, undone] = [1, 2, 3, 4].map(transaction);
        for tx in [committed, aborted, kept, undone] {
            assert_eq!(service.vote(tx, "vote grown").await, Vote::Yes);
            // A duplicate request gets the same answer, without another call.
            assert_eq!(service.request_vote(tx, "vote grown").await, Vote::Yes);
            assert_eq!(service.world.recorder.redo(tx).unwrap(), GROWN);
        }
        service.peer.abort(aborted).await.unwrap();
        // The forced write of this commit also makes the earlier abort record durable.
        service.commit(committed).await.unwrap();

        let service = service.restart().await;
        assert_eq!(service.world.recorder.holds(), [kept, undone]);
        for tx in [kept, undone] {
            assert_eq!(service.world.recorder.redo(tx).unwrap(), GROWN);
        }
        service.commit(kept).await.unwrap();
        service.peer.abort(undone).await.unwrap();
        let applied = [committed, aborted, kept, undone].map(|tx| service.world.recorder.applied(tx));
        assert_eq!(applied, [1, 0, 1, 0]);
        for tx in [committed, aborted, kept, undone] {
            assert_eq!(service.world.recorder.count(Call::Vote, tx), 1);
        }
        service.assert_clean().await;
    }
}

#[tokio::test]
async fn a_branch_without_changes_votes_read_only_and_skips_phase_two() {
    for kind in KINDS {
        let service = VotingService::start(kind).await;
        let tx = transaction(1);
        assert_eq!(service.vote(tx, "vote read").await, Vote::ReadOnly);
        assert_eq!(service.request_vote(tx, "vote read").await, Vote::ReadOnly);
        service.commit(tx).await.unwrap();
        let calls = [Call::Prepare, Call::Vote].map(|call| (call, tx));
        assert_eq!(service.world.recorder.calls(), calls);
        service.assert_clean().await;
    }
}

#[tokio::test]
async fn a_refusal_and_a_failure_of_the_vote_release_all_holds() {
    let refusals = [
        ("vote no funds", "funds"),
        ("vote unavailable", "busy:"),
        ("vote panic", "simulated panic"),
        ("vote large 2000", "2000 bytes"),
    ];
    for kind in KINDS {
        let service = VotingService::start(kind).await;
        for (n, (operation, expected)) in (1..).zip(refusals) {
            let tx = transaction(n);
            let vote = service.vote(tx, operation).await;
            assert!(
                matches!(&vote, Vote::No { reason } if reason.contains(expected)),
                "{kind:?}, {operation}: {vote}"
            );
            service.assert_clean().await;
            // A retry does not call the resource manager.
            assert!(matches!(
                service.request_vote(tx, operation).await,
                Vote::No { .. }
            ));
            let calls = [Call::Prepare, Call::Vote, Call::Abort].map(|call| (call, tx));
            assert!(service.world.recorder.calls().ends_with(&calls), "{operation}");
        }
        assert_eq!(service.participant.statistics().voted_no, refusals.len() as u64);
    }
}

#[tokio::test]
async fn an_abort_waits_for_a_running_vote() {
    for kind in KINDS {
        for operation in ["vote grown", "vote no funds", "vote read", "vote panic"] {
            let service = VotingService::start(kind).await;
            let (tx, recorder) = (transaction(1), &service.world.recorder);
            recorder.hold(Call::Vote);
            let aborting = async {
                wait_until("voting", async || recorder.count(Call::Vote, tx) == 1).await;
                service.peer.abort(tx).await.unwrap();
            };
            let voting = async {
                let vote = service.vote(tx, operation).await;
                // The participant votes No without waiting for the resource manager, whose running call may
                // still acquire holds.
                assert!(matches!(vote, Vote::No { .. }), "{vote}");
                assert!(recorder.is_running(tx));
                assert_eq!(recorder.count(Call::Abort, tx), 0);
                recorder.release(Call::Vote);
            };
            tokio::join!(aborting, voting);
            service.assert_clean().await;
            let aborts = usize::from(operation != "vote read");
            assert_eq!(recorder.count(Call::Abort, tx), aborts, "{kind:?}, {operation}");
        }
    }
}

#[tokio::test]
async fn a_vote_that_ends_after_the_deadline_is_a_no() {
    for kind in KINDS {
        let service = VotingService::start(kind).await;
        let (tx, recorder) = (transaction(1), &service.world.recorder);
        recorder.hold(Call::Vote);
        let passing = async {
            wait_until("voting", async || recorder.count(Call::Vote, tx) == 1).await;
            service.world.clock.advance(Duration::from_secs(3600));
            assert_eq!(recorder.holds(), [tx]);
            recorder.release(Call::Vote);
        };
        let (vote, ()) = tokio::join!(service.vote(tx, "vote grown"), passing);
        assert!(
            matches!(&vote, Vote::No { reason } if reason.contains("deadline")),
            "{vote}"
        );
        service.assert_clean().await;
        assert_eq!(recorder.count(Call::Abort, tx), 1);
    }
}

#[test]
fn a_crash_during_the_vote_leaves_no_promise() {
    for kind in KINDS {
        let (world, tx) = (World::new(), transaction(1));
        in_a_process(async {
            let service = VotingService::start_in(world.clone(), kind).await;
            world.recorder.hold(Call::Vote);
            tokio::select! {
                vote = service.vote(tx, "vote grown") => panic!("voted {vote} without the resource manager"),
                () = wait_until("voting", async || world.recorder.count(Call::Vote, tx) == 1) => {}
            }
        });
        world.crash(0);
        in_a_process(async {
            let service = VotingService::start_in(world.clone(), kind).await;
            assert!(world.recorder.holds().is_empty());
            let vote = service.peer.prepare_again(tx).await.unwrap().vote;
            assert!(matches!(vote, Vote::No { .. }), "{vote}");
        });
    }
}

#[tokio::test]
async fn operations_share_one_vote_and_reads_need_none() {
    let service = VotingService::start(Kind::Interactive).await;
    let (changing, reading) = (transaction(1), transaction(2));
    for (tx, operation) in [
        (changing, "read"),
        (changing, "yes"),
        (changing, "vote grown"),
        (changing, "read"),
        (reading, "read"),
        (reading, "read"),
    ] {
        let joined = join::join(&service.world, &service.participant, tx, operation).await;
        joined.unwrap();
    }
    assert_eq!(join::vote(&service.peer, changing).await, Vote::Yes);
    assert_eq!(join::vote(&service.peer, reading).await, Vote::ReadOnly);
    let redo = service.world.recorder.redo(changing).unwrap();
    assert_eq!(redo, &b"yes, vote grown and voted on"[..]);
    let votes = [changing, reading].map(|tx| service.world.recorder.count(Call::Vote, tx));
    assert_eq!(votes, [1, 0]);
    service.commit(changing).await.unwrap();
    service.assert_clean().await;
}

#[tokio::test]
async fn a_result_without_a_promise_is_a_failure() {
    let service = VotingService::start(Kind::OneShot).await;
    let voted = service.peer.prepare(transaction(1), "result 42, vote read").await;
    let Vote::No { reason } = voted.unwrap().vote else {
        panic!("the result is promised, or dropped");
    };
    assert_eq!(reason.cause(), Cause::Failed, "{reason}");
    assert_eq!(service.world.recorder.holds(), []);
}
