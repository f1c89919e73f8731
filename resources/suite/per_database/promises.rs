//! Prepared transactions: commit, abort and recovery.

use unanimo_participant::ResourceManager as _;

use crate::admin::LEFT_PROMISES;
use crate::dialect::{LOCK_TIMEOUT, SHORTEST_LOCK_TIMEOUT};
use crate::suite::support::{
    World, abort, commit, connect_preparing, connect_reserving, no, take_lamp, transaction, yes,
};

#[tokio::test]
async fn commit_is_idempotent_across_restarts() {
    let world = World::new("commits_again").await;
    let manager = world.preparing().await;
    let redo = yes(&manager, 1, take_lamp()).await;
    assert_eq!(world.lamps().await, (20, 0));
    let again = world.preparing().await;
    assert_eq!(again.prepared().await.unwrap(), [transaction(1)]);
    for manager in [&again, &again, &world.preparing().await] {
        commit(manager, 1, redo.clone()).await;
        assert_eq!(world.lamps().await, (19, 0));
    }
}

#[tokio::test]
async fn abort_releases_locks_and_is_idempotent() {
    let world = World::new("aborts").await;
    let mut options = world.options();
    options.lock_timeout = SHORTEST_LOCK_TIMEOUT;
    let manager = world.preparing_with(options).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    assert_eq!(world.count_prepared().await, 1);
    let reason = no(&manager, 2, take_lamp()).await;
    assert!(
        reason.starts_with("busy:") && reason.contains(LOCK_TIMEOUT),
        "{reason}"
    );
    for redo in [Some(redo), None] {
        abort(&manager, 1, redo).await;
        assert_eq!(world.count_prepared().await, 0);
        assert_eq!(manager.prepared().await.unwrap(), []);
    }
    yes(&manager, 3, take_lamp()).await;
    // Aborts a transaction that was prepared before a restart, and whose redo never reached the journal.
    let manager = world.preparing().await;
    abort(&manager, 3, None).await;
    assert_eq!(world.count_prepared().await, 0);
    assert_eq!(manager.prepared().await.unwrap(), []);
    yes(&manager, 4, take_lamp()).await;
}

#[tokio::test]
async fn a_service_cannot_change_its_kind_of_promise_while_one_is_open() {
    let world = World::new("changes_kind").await;
    let [left_prepared, left_reservations] = LEFT_PROMISES;
    let redo = yes(&world.preparing().await, 1, take_lamp()).await;
    let error = connect_reserving(world.options())
        .await
        .prepared()
        .await
        .unwrap_err();
    assert!(error.to_string().contains(left_prepared), "{error}");
    commit(&world.preparing().await, 1, redo).await;

    let redo = yes(&world.reserving().await, 2, take_lamp()).await;
    let error = connect_preparing(world.options())
        .await
        .prepared()
        .await
        .unwrap_err();
    assert!(error.to_string().contains(left_reservations), "{error}");
    commit(&world.reserving().await, 2, redo).await;
    yes(&world.preparing().await, 3, take_lamp()).await;
}
