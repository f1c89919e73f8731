//! Restarted participants: each start is a generation, and the coordinator refuses a generation whose journal
//! lacks records of an earlier one (R11).

use unanimo_core::{Decision, Vote};
use unanimo_harness::eventually;
use unanimo_proto::{ErrorReason, reason_of};

use crate::cluster::{ReceivedMessage, TestCluster, TestParticipant, new_transaction, no};

#[tokio::test(flavor = "multi_thread")]
async fn a_participant_with_a_stale_journal_is_refused() {
    let cluster = TestCluster::start(3).await;
    let a = TestParticipant::start_unregistered("a").await;
    a.register(&cluster, 5, 100).await.unwrap();
    a.register(&cluster, 5, 100).await.unwrap();
    a.register(&cluster, 6, 101).await.unwrap();
    for (generation, position) in [(5, 101), (7, 100)] {
        let error = a.register(&cluster, generation, position).await.unwrap_err();
        assert_eq!(reason_of(&error), Some(ErrorReason::Outdated), "{error}");
        assert!(error.message().contains("old copy"), "{error}");
    }
    // A vote also reports the participant's journal position, here 7.
    let b = TestParticipant::start(&cluster, "b").await;
    assert_eq!(
        cluster
            .submit_at(0, new_transaction(), &[(&b, "")])
            .await
            .unwrap(),
        Decision::Commit
    );
    let error = b.register(&cluster, 2, 6).await.unwrap_err();
    assert_eq!(reason_of(&error), Some(ErrorReason::Outdated), "{error}");
}

/// Restarts north between its vote and the decision. Returns the decision, and whether the coordinator asked
/// north for its vote again. That flag is false if the restart overtakes the vote, because north then gets a
/// full Prepare again.
async fn restart_between_vote_and_decision(
    cluster: &TestCluster,
    (north, south): (&TestParticipant, &TestParticipant),
    generation: u64,
) -> (Decision, bool) {
    // The coordinator processes votes once all members have replied. South's refusal counts as a reply, so
    // the coordinator processes north's vote when it arrives.
    south.change(|south| south.refuses = Some(ErrorReason::Overloaded));
    let transaction = new_transaction();
    let branches = [(north, "debit"), (south, "credit")];
    let submitting = cluster.submit_at(0, transaction, &branches);
    let restarting = async {
        south
            .until_received(&ReceivedMessage::prepare(transaction, Some("credit")))
            .await;
        north
            .until_received(&ReceivedMessage::prepare(transaction, Some("debit")))
            .await;
        north.register(cluster, generation, 100).await.unwrap();
        north.change(|north| north.generation = generation);
        south.change(|south| south.refuses = None);
    };
    let (outcome, ()) = tokio::join!(submitting, restarting);
    (
        outcome.unwrap(),
        north
            .received()
            .contains(&ReceivedMessage::prepare(transaction, None)),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_participant_that_restarts_before_the_decision_votes_again() {
    let cluster = TestCluster::start(1).await;
    let north = TestParticipant::start(&cluster, "north").await;
    let south = TestParticipant::start(&cluster, "south").await;
    let mut generations = 2..;
    for has_branch in [true, false] {
        let vote_again = if has_branch { Vote::Yes } else { no("never saw it") };
        north.change(|north| north.vote_again = Some(vote_again));
        let outcome = eventually("a vote that is processed before the restart", async || {
            let generation = generations.next()?;
            let (outcome, asked_again) =
                restart_between_vote_and_decision(&cluster, (&north, &south), generation).await;
            asked_again.then_some(outcome)
        })
        .await;
        assert_eq!(outcome.is_commit(), has_branch, "{outcome}");
    }
}
