//! Participants in one database whose names are prefixes of each other, or differ in a digit, own nothing of
//! each other.

use unanimo_core::Vote;
use unanimo_participant::{Preparation, ResourceManager as _};

use super::holds::{HOUR, id, order, take};
use super::support::{TIMEOUT, World, commit, no, operation, transaction, yes};
use crate::dialect::Options;

/// Clusters and participants. The last two are too long for the name of a session, a lock or an XA id.
const NAMES: [(&str, &str); 9] = [
    ("similar", "shard1"),
    ("similar", "shard2"),
    ("similar", "shard10"),
    ("similar", "shard"),
    ("similar", "shard-1"),
    ("similar1", "shard1"),
    ("simila", "rshard1"),
    (
        "similar",
        "a-name-that-is-too-long-for-the-names-of-sessions-and-locks-1",
    ),
    (
        "similar",
        "a-name-that-is-too-long-for-the-names-of-sessions-and-locks-2",
    ),
];

/// The options of each participant, with the number of its transaction.
fn participants(world: &World) -> Vec<(u64, Options)> {
    let options = NAMES.into_iter().map(|(cluster, name)| {
        let mut participant = world.participant();
        participant.cluster = format!("{}-{cluster}", world.name).parse().unwrap();
        participant.name = name.parse().unwrap();
        let mut options = Options::new(world.options().url, &participant);
        (options.operation_timeout, options.lock_timeout) = (TIMEOUT, TIMEOUT);
        (options.connections, options.finishing_connections) = (2, 1);
        options
    });
    (1..).zip(options).collect()
}

#[tokio::test]
async fn a_start_takes_over_only_its_own_sessions_and_prepared_transactions() {
    let world = World::new("near").await;
    let mut open = Vec::new();
    for (number, options) in participants(&world) {
        let manager = world.preparing_with(options).await;
        let sale = operation(&["insert into sold values ('lamp')"]);
        let Preparation::Yes { redo } = manager.prepare(transaction(number), sale).await.unwrap() else {
            panic!("{number} is refused");
        };
        open.push((number, manager, redo));
    }
    // The later starts have ended no session of the earlier participants.
    let mut redos = Vec::new();
    for (number, manager, redo) in open {
        match manager.vote(transaction(number), redo).await.unwrap() {
            Preparation::Yes { redo } => redos.push(redo),
            other => panic!("{number}: {other:?}"),
        }
    }
    for ((number, options), redo) in participants(&world).into_iter().zip(redos) {
        let manager = world.preparing_with(options).await;
        assert_eq!(manager.prepared().await.unwrap(), [transaction(number)]);
        manager.abort(transaction(number + 1), None).await.unwrap();
        commit(&manager, number, redo).await;
    }
    assert_eq!(world.lamps().await, (20, 9));
}

#[tokio::test]
async fn reservations_and_holds_belong_to_one_name() {
    let world = World::new("alike").await;
    let (cart, mut redos) = (id("cart"), Vec::new());
    for (number, options) in participants(&world) {
        let manager = world.reserving_with(options).await;
        let holds = manager.holds().await.unwrap();
        // The carts of the earlier participants can be neither ordered nor released.
        no(&manager, 100, order(&cart)).await;
        assert!(holds.release(&cart).await.unwrap());
        assert_eq!(holds.hold(&cart, take("lamp"), HOUR).await.unwrap(), Vote::Yes);
        redos.push(yes(&manager, number, take("lamp")).await);
    }
    assert_eq!(world.lamps().await, (2, 0));
    for ((number, options), redo) in participants(&world).into_iter().zip(redos) {
        let manager = world.reserving_with(options).await;
        assert_eq!(manager.prepared().await.unwrap(), [transaction(number)]);
        manager.abort(transaction(number + 1), None).await.unwrap();
        commit(&manager, number, redo).await;
    }
    assert_eq!(world.lamps().await, (2, 9));
}
