//! A start reads little of the journal: the records that the branch table does not cover, and the Prepared
//! records of branches in doubt.

use unanimo_core::Vote;
use unanimo_harness::wait_until;
use unanimo_journal::{Disk as _, FrameKind, OpenError, inspect};
use unanimo_participant::{Participant, ParticipantOptions, StartError};
use unanimo_table::{Batch, MemoryTable, Table as _};

use crate::support::{Call, Peer, World, transaction};

fn options(world: &World) -> ParticipantOptions {
    let mut options = world.options();
    options.segment_bytes = 16 * 1024;
    options
}

/// A participant that has finished many branches, and has two open promises, in the third segment of its
/// journal and in the last.
async fn world_with_history() -> World {
    let world = World::new();
    let (participant, peer) = world.start_with(options(&world)).await;
    for n in 1..=150 {
        let voted = peer.prepare(transaction(n), "large 900").await.unwrap();
        assert_eq!(voted.vote, Vote::Yes);
        if n != 30 && n != 149 {
            peer.commit(transaction(n)).await.unwrap();
        }
    }
    participant.shutdown().await;
    world.crash(0);
    assert!(world.disk.list().unwrap().len() > 9);
    world
}

/// Damages a record in the middle of this segment.
fn damage(world: &World, file: usize) {
    let segment = &inspect(&world.disk).unwrap().segments[file];
    let mut records = segment
        .frames
        .iter()
        .filter(|frame| frame.kind == Some(FrameKind::Record));
    world
        .disk
        .flip_bit(&segment.file, records.nth(5).unwrap().offset + 40, 0);
}

async fn check_all_branches(world: &World, peer: &Peer) {
    assert_eq!(world.recorder.holds(), [transaction(30), transaction(149)]);
    for n in 1..=150 {
        peer.commit(transaction(n)).await.unwrap();
        assert_eq!(world.recorder.applied(transaction(n)), 1);
        assert_eq!(world.recorder.count(Call::Commit, transaction(n)), 1);
    }
}

#[tokio::test]
async fn damage_in_an_unneeded_part_raises_an_alarm_and_does_not_block_a_start() {
    let mut world = world_with_history().await;
    damage(&world, 5);
    let (participant, peer) = world.start_with(options(&world)).await;
    wait_until("the damage is found", async || {
        participant.statistics().journal_damages == 1
    })
    .await;
    check_all_branches(&world, &peer).await;
    participant.shutdown().await;
    world.crash(0);

    // Without the branch table, replay needs the damaged record, so the start fails.
    world.table = MemoryTable::new();
    let error = world.try_start(options(&world)).await.err().unwrap();
    assert!(
        matches!(error, StartError::Journal(OpenError::Damaged { .. })),
        "{error}"
    );
}

#[tokio::test]
async fn damage_in_the_segment_of_an_open_promise_fails_the_start() {
    let world = world_with_history().await;
    let segments = inspect(&world.disk).unwrap().segments;
    let has_promise = |frame: &unanimo_journal::InspectedFrame| frame.sequence.get() == 2 * 30 + 1;
    let file = segments
        .iter()
        .position(|segment| segment.frames.iter().any(has_promise));
    damage(&world, file.unwrap());
    let error = world.try_start(options(&world)).await.err().unwrap();
    assert!(
        matches!(error, StartError::Journal(OpenError::Damaged { .. })),
        "{error}"
    );
}

#[tokio::test]
async fn a_missing_bookmark_causes_one_full_replay() {
    let world = world_with_history().await;
    let mut batch = Batch::new();
    batch.remove("\0bookmark");
    world.table.apply(batch).unwrap();
    let (participant, _) = world.start_with(options(&world)).await;
    assert_eq!(participant.statistics().recovered_in_doubt, 2);
    participant.shutdown().await;
    world.crash(0);
    // The previous start has stored a new bookmark, so the next start skips the damaged record.
    damage(&world, 5);
    let (_participant, peer) = world.start_with(options(&world)).await;
    check_all_branches(&world, &peer).await;
}

#[tokio::test]
async fn an_invalid_address_is_refused_before_anything_is_written() {
    let world = World::new();
    for address in ["127.0.0.1", "127.0.0.1:0", "https://stock:7200"] {
        let mut options = world.options();
        options.address = address.to_owned();
        let started = Participant::start_with(options, world.parts(), world.recorder.clone()).await;
        let error = started.err().unwrap().to_string();
        assert!(
            error.contains(&format!("{address:?} is not an address")),
            "{error}"
        );
    }
    assert!(world.disk.list().unwrap().is_empty());
}
