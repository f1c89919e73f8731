//! Branches in doubt inquire until they have their decision (R5).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use unanimo_core::participant::MAX_INQUIRIES;
use unanimo_harness::wait_until;
use unanimo_proto::encode_names;

use crate::support::{Call, World, transaction};

#[tokio::test]
async fn a_branch_in_doubt_inquires_and_acts_on_the_answer() {
    let world = World::new();
    let mut options = world.options();
    options.inquiry_after = Duration::from_millis(50);
    let (participant, peer) = world.start_with(options).await;
    let (committed, aborted, undecided) = (transaction(1), transaction(2), transaction(3));
    for tx in [committed, aborted, undecided] {
        peer.yes(tx).await;
    }
    wait_until("two inquiries for each branch", async || {
        let mut asked: BTreeMap<String, usize> = BTreeMap::new();
        for inquiry in world
            .coordinator
            .inquiries()
            .iter()
            .flat_map(|call| &call.inquiries)
        {
            *asked.entry(inquiry.transaction.clone()).or_default() += 1;
        }
        asked.len() == 3 && asked.values().all(|times| *times >= 2)
    })
    .await;
    assert_eq!(world.recorder.holds(), [committed, aborted, undecided]);
    let call = &world.coordinator.inquiries()[0];
    assert_eq!(
        (call.cluster.as_str(), call.participant.as_str()),
        ("test", "stock")
    );
    assert_eq!(call.inquiries[0].members, Some(encode_names(["other", "stock"])));

    world.coordinator.commit(committed);
    world.coordinator.abort(aborted);
    wait_until("one branch is in doubt", async || {
        participant.statistics().in_doubt == 1
    })
    .await;
    wait_until("done", async || world.recorder.holds() == [undecided]).await;
    assert_eq!(world.recorder.applied(committed), 1);
    assert_eq!(world.recorder.applied(aborted), 0);
    // A late decision from a coordinator agrees with the answer.
    peer.commit(committed).await.unwrap();
    peer.abort(aborted).await.unwrap();
    assert_eq!(participant.statistics().violations, 0);
}

#[tokio::test]
async fn inquiries_of_a_thousand_branches_in_doubt_are_batched() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    for n in 1..=1000 {
        peer.yes(transaction(n)).await;
        world.coordinator.commit(transaction(n));
    }
    participant.shutdown().await;
    world.crash(0);
    let started = Instant::now();
    // After a restart branches inquire immediately, and not after `inquiry_after`, which is an hour here.
    let (participant, _peer) = world.start().await;
    wait_until("all are committed", async || {
        participant.statistics().committed == 1000
    })
    .await;
    let calls = world.coordinator.inquiries();
    // Four calls are needed. A slow machine adds retries, each after a timeout of one second.
    let most = 8 + started.elapsed().as_secs();
    assert!(calls.len() as u64 <= most, "{} calls", calls.len());
    assert!(calls.iter().all(|call| call.inquiries.len() <= 256));
    let statistics = participant.statistics();
    assert!(statistics.inquiries >= 1000 && statistics.inquiry_calls <= most);
    for n in 1..=1000 {
        assert_eq!(world.recorder.applied(transaction(n)), 1);
    }
}

/// A coordinator refuses a call with more than `MAX_INQUIRIES` inquiries.
#[tokio::test]
async fn no_call_has_more_inquiries_than_the_limit() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    for n in 1..=MAX_INQUIRIES as u128 + 1 {
        peer.yes(transaction(n)).await;
        world.coordinator.commit(transaction(n));
    }
    participant.shutdown().await;
    world.crash(0);
    let mut options = world.options();
    options.inquiry_batch = usize::MAX;
    let (participant, _peer) = world.start_with(options).await;
    wait_until("all are committed", async || {
        participant.statistics().committed == MAX_INQUIRIES as u64 + 1
    })
    .await;
    let calls = world.coordinator.inquiries();
    assert!(calls.iter().all(|call| call.inquiries.len() <= MAX_INQUIRIES));
}

#[tokio::test]
async fn an_outage_costs_one_call_at_a_time_however_many_branches_are_in_doubt() {
    const FAILURES: u32 = 20;
    let world = World::new();
    let (participant, peer) = world.start().await;
    for n in 1..=1000 {
        peer.yes(transaction(n)).await;
        world.coordinator.commit(transaction(n));
    }
    participant.shutdown().await;
    world.crash(0);
    world.coordinator.fail_inquiries(FAILURES);
    let started = Instant::now();
    let (participant, _peer) = world.start().await;
    wait_until("all are committed", async || {
        participant.statistics().committed == 1000
    })
    .await;
    // During the outage each round sends only its first batch. After the outage, four calls fetch the
    // decisions. Each call that times out takes a second.
    let calls = world.coordinator.inquiries().len() as u64;
    let most = u64::from(FAILURES) + 8 + started.elapsed().as_secs();
    assert!(calls <= most, "{calls} calls");
    // Both the client and the participant retry with exponential backoff.
    assert!(
        started.elapsed() >= Duration::from_millis(1500),
        "{FAILURES} calls failed within {:?}",
        started.elapsed()
    );
}

#[tokio::test]
async fn inquiries_are_retried_until_there_is_a_leader() {
    let world = World::new();
    let mut options = world.options();
    options.inquiry_after = Duration::from_millis(20);
    options.inquiry_pause_max = Duration::from_millis(50);
    let (participant, peer) = world.start_with(options).await;
    world.coordinator.fail_inquiries(5);
    peer.yes(transaction(1)).await;
    world.coordinator.commit(transaction(1));
    wait_until("committed", async || participant.statistics().committed == 1).await;
    assert!(world.coordinator.inquiries().len() >= 6);
    assert_eq!(world.recorder.count(Call::Commit, transaction(1)), 1);
}

#[tokio::test]
async fn a_batch_that_is_always_refused_does_not_starve_the_others() {
    let world = World::new();
    let mut options = world.options();
    options.inquiry_after = Duration::from_millis(20);
    options.inquiry_pause_max = Duration::from_millis(20);
    options.inquiry_batch = 1;
    world.coordinator.refuse_inquiries_about(transaction(1));
    for n in 2..=4 {
        world.coordinator.commit(transaction(n));
    }
    let (participant, peer) = world.start_with(options).await;
    for n in 1..=4 {
        peer.yes(transaction(n)).await;
    }
    wait_until("the other branches are committed", async || {
        participant.statistics().committed == 3
    })
    .await;
    assert_eq!(world.recorder.holds(), [transaction(1)]);
}

#[tokio::test]
async fn a_refused_inquiry_backs_off_without_slowing_others() {
    let world = World::new();
    let mut options = world.options();
    options.inquiry_after = Duration::from_millis(20);
    options.inquiry_pause_max = Duration::from_millis(20);
    let (participant, peer) = world.start_with(options).await;
    let refused = transaction(1);
    world.coordinator.refuse_to_answer_about(Some(refused));
    let started = Instant::now();
    for n in 1..=4 {
        world.coordinator.commit(transaction(n));
        peer.yes(transaction(n)).await;
    }
    wait_until("the other branches are committed", async || {
        participant.statistics().committed == 3
    })
    .await;
    wait_until("another inquiry", async || {
        participant.statistics().inquiries_refused >= 4
    })
    .await;
    // The backoff is 100, 200 and 400 ms.
    assert!(
        started.elapsed() >= Duration::from_millis(700),
        "{:?}",
        started.elapsed()
    );
    assert_eq!(world.recorder.holds(), [refused]);
    world.coordinator.refuse_to_answer_about(None);
    wait_until("the last branch is committed", async || {
        participant.statistics().committed == 4
    })
    .await;
    assert_eq!(participant.statistics().violations, 0);
}

#[tokio::test]
async fn an_abort_during_the_commit_is_counted_as_a_violation_and_changes_nothing() {
    let world = World::new();
    let mut options = world.options();
    options.inquiry_after = Duration::from_millis(30);
    let (participant, peer) = world.start_with(options).await;
    let tx = transaction(1);
    peer.yes(tx).await;
    world.recorder.hold(Call::Commit);
    let committing = tokio::spawn({
        let peer = peer.clone();
        async move { peer.commit(tx).await }
    });
    wait_until("committing", async || world.recorder.count(Call::Commit, tx) == 1).await;
    assert!(peer.abort(tx).await.is_err());
    world.recorder.release(Call::Commit);
    committing.await.unwrap().unwrap();
    assert_eq!(participant.statistics().violations, 1);
    assert_eq!(world.recorder.applied(tx), 1);
    assert_eq!(world.recorder.count(Call::Abort, tx), 0);
}
