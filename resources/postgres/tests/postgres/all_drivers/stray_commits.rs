//! Operations, and methods of a reservation, that try to run their own commit.

use unanimo_core::RequestHash;
use unanimo_harness::mistakes::{EFFECT, Ending, MOVES, endings};
use unanimo_participant::shared_journal::Promise;
use unanimo_participant::{ResourceError, ResourceManager as _};
use unanimo_postgres::Vote;
use unanimo_sql::Dialect;

use crate::suite::holds::{HOUR, id, order};
use crate::support::{SELL, Script, World, journal_of, no, operation, transaction, yes};

const REFUSED: &str = "the service tried to commit its SQL transaction";

#[tokio::test]
async fn the_server_refuses_a_commit_by_any_method_of_a_reservation() {
    let world = World::new("stray_decision").await;
    let manager = world.reserving().await;
    let reason = no(&manager, 9, operation(&["commit"])).await;
    assert!(reason.contains(REFUSED), "{reason}");
    let scripts: [&[&str]; 3] = [
        &["begin", SELL, "commit"],
        &[SELL, "commit and chain", SELL],
        &["savepoint inner_work", "rollback to inner_work", SELL, "end"],
    ];
    for (number, script) in (1..).zip(scripts) {
        let redo = yes(
            &manager,
            number,
            Script::of_methods([&[], script, script]).bytes(),
        )
        .await;
        let confirmed = manager.commit(transaction(number), redo).await.map(drop);
        let cancelled = manager.abort(transaction(number), None).await;
        assert_eq!(world.lamps().await, (20, 0), "{script:?}");
        for error in [confirmed.unwrap_err(), cancelled.unwrap_err()] {
            assert!(matches!(error, ResourceError::Unavailable { .. }), "{error}");
            assert!(error.to_string().contains(REFUSED), "{error}");
        }
    }
    assert_eq!(manager.prepared().await.unwrap().len(), 3);
}

#[tokio::test]
async fn the_server_refuses_a_commit_by_any_method_of_a_hold() {
    let world = World::new("stray_hold").await;
    let manager = world.reserving().await;
    let (holds, cart) = (manager.holds().await.unwrap(), id("cart"));
    let script: &[&str] = &[SELL, "commit", "select 1/0"];
    let vote = holds
        .hold(&cart, Script::of_methods([script, &[], &[]]).bytes(), HOUR)
        .await
        .unwrap();
    assert!(
        matches!(&vote, Vote::No { reason } if reason.contains(REFUSED)),
        "{vote:?}"
    );

    let vote = holds
        .hold(&cart, Script::of_methods([&[], script, script]).bytes(), HOUR)
        .await;
    assert_eq!(vote.unwrap(), Vote::Yes);
    let released = holds.release(&cart).await.unwrap_err();
    let redo = yes(&manager, 1, order(&cart)).await;
    for error in [released, manager.commit(transaction(1), redo).await.unwrap_err()] {
        assert!(error.to_string().contains(REFUSED), "{error}");
    }
    assert_eq!(world.lamps().await, (20, 0));
}

/// The helper's errors are ignored, so that all its statements reach the server.
#[tokio::test]
async fn nothing_commits_in_or_after_a_helper_with_its_own_transaction() {
    let (world, stock) = (
        World::new("stray_operation").await,
        World::new("stray_reserve").await,
    );
    let mut options = world.options();
    options.participant = "stray_shared".parse().unwrap();
    options.shares_journal = true;
    let (postgres, shared) = (world.preparing().await, world.preparing_with(options).await);
    let (journal, manager) = (journal_of(&shared).await, stock.reserving().await);
    let holds = manager.holds().await.unwrap();
    for world in [&world, &stock] {
        world.run("create table moves (amount bigint)").await;
    }
    for Ending { statements, .. } in endings(Dialect::Postgres) {
        let script = Script::new(&[&[EFFECT], statements].concat()).ignoring_errors();
        no(&postgres, 1, script.bytes()).await;
        no(&manager, 1, script.bytes()).await;
        let held = holds.hold(&id("cart"), script.bytes(), HOUR).await.unwrap();
        assert!(matches!(held, Vote::No { .. }), "{held:?}");
        shared.prepare(transaction(1), script.bytes()).await.unwrap();
        let promised = journal
            .promise(transaction(1), RequestHash::NONE, "record".into())
            .await;
        assert!(matches!(promised, Ok(Promise::No { .. })), "{promised:?}");
        for world in [&world, &stock] {
            let moves: i64 = world.client.query_one(MOVES, &[]).await.unwrap().get(0);
            assert_eq!(moves, 0, "{statements:?}");
        }
    }
}

#[tokio::test]
async fn a_hold_that_ignores_an_error_is_a_no() {
    let holds = World::new("swallowing_hold")
        .await
        .reserving()
        .await
        .holds()
        .await
        .unwrap();
    for statement in ["commit", "select 1/0"] {
        let plan = Script::new(&[statement]).ignoring_errors();
        let refused = holds.hold(&id("cart"), plan.bytes(), HOUR).await.unwrap();
        assert!(matches!(refused, Vote::No { .. }), "{statement}");
    }
}
