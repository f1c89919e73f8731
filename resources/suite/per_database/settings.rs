//! Options at the ends of their ranges.

use std::time::Duration;

use crate::admin::Database;
use crate::dialect::Options;
use crate::suite::support::{World, commit, take_lamp, yes};

/// Commits a prepared transaction, and then a reservation.
async fn commit_both_kinds(world: &World, options: Options) {
    let preparing = world.preparing_with(options.clone()).await;
    commit(&preparing, 1, yes(&preparing, 1, take_lamp()).await).await;
    let reserving = world.reserving_with(options).await;
    commit(&reserving, 2, yes(&reserving, 2, take_lamp()).await).await;
    assert_eq!(world.lamps().await, (18, 1));
}

#[tokio::test]
async fn timeouts_may_be_unlimited() {
    let world = World::new("unlimited").await;
    let mut participant = world.participant();
    participant.joined_for_at_most = Duration::MAX;
    let mut options = Options::new(&world.url, &participant);
    (options.operation_timeout, options.lock_timeout) = (Duration::MAX, Duration::MAX);
    commit_both_kinds(&world, options).await;
}

#[tokio::test]
async fn an_empty_pool_gets_a_connection_and_an_unlimited_one_is_refused() {
    let world = World::new("pool_sizes").await;
    let mut options = world.options();
    (options.connections, options.finishing_connections) = (usize::MAX, usize::MAX);
    let error = Database::connect_with(options.clone()).await.err().unwrap();
    assert!(error.to_string().contains("max_connections"), "{error}");
    (options.connections, options.finishing_connections) = (0, 0);
    commit_both_kinds(&world, options).await;
}
