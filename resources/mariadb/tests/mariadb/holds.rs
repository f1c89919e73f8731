//! The locks and sessions of holds on MariaDB and MySQL. The suite has the rules for all databases.

use futures::future::join_all;
use mysql_async::prelude::Queryable as _;
use unanimo_mariadb::Vote;

use crate::suite::holds::{HOUR, id, try_hold};
use crate::support::{HANG, Script, World, yes};

/// `reserve` may rely on gap locks, which read committed does not take.
#[tokio::test]
async fn a_hold_is_reserved_at_the_isolation_level_of_operations() {
    let world = World::new("hold_isolation").await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let script = Script::new(&[
        "insert into sold values (/*M! @@tx_isolation */ /*!80000 @@transaction_isolation */)",
    ])
    .bytes();
    yes(&manager, 1, script.clone()).await;
    for hold in [id("a"), id("b")] {
        assert_eq!(holds.hold(&hold, script.clone(), HOUR).await.unwrap(), Vote::Yes);
        assert!(holds.release(&hold).await.unwrap());
    }
    assert_eq!(
        world.rows::<String>("select item from sold").await,
        ["REPEATABLE-READ"; 3]
    );
}

#[tokio::test]
async fn the_release_of_a_hold_locks_no_gap() {
    let world = World::new("hold_gaps").await;
    let holds = world.reserving().await.holds().await.unwrap();
    let cancel = [
        "select * from stock for update",
        "do get_lock('hold_gaps', 0)",
        HANG,
    ];
    let script = Script {
        cancel: cancel.map(str::to_owned).into(),
        ..Script::default()
    };
    let hold = id("a");
    assert_eq!(holds.hold(&hold, script.bytes(), HOUR).await.unwrap(), Vote::Yes);
    let insert = async {
        world
            .wait_until("select is_used_lock('hold_gaps') is not null")
            .await;
        world
            .run("set innodb_lock_wait_timeout = 0; insert into stock values ('mat', 1)")
            .await;
    };
    tokio::select! {
        ended = holds.release(&hold) => panic!("{ended:?}"),
        () = insert => {}
    }
}

#[tokio::test]
async fn a_cancelled_call_leaves_no_session_waiting_at_the_server() {
    let world = World::new("cancelled_holds").await;
    let holds = world.reserving().await.holds().await.unwrap();
    let update = "set innodb_lock_wait_timeout = 3600; update stock set free = free where item = 'lamp'";
    let script = Script {
        cancel: vec![update.to_owned()],
        ..Script::new(&[update])
    };
    let (held, other) = (id("held"), id("other"));
    assert_eq!(holds.hold(&held, script.bytes(), HOUR).await.unwrap(), Vote::Yes);
    let mut rival = world.connect().await;
    rival
        .query_drop("begin; select * from stock for update")
        .await
        .unwrap();
    let waiting = |count| {
        format!(
            "select count(*) = {count} from information_schema.processlist where db = database() and info like 'update stock%'"
        )
    };
    let (both, none) = (waiting(2), waiting(0));
    tokio::select! {
        ended = holds.hold(&other, script.bytes(), HOUR) => panic!("{ended:?}"),
        ended = holds.release(&held) => panic!("{ended:?}"),
        () = world.wait_until(&both) => {}
    }
    world.wait_until(&none).await;
}

#[tokio::test]
async fn a_hold_that_is_being_taken_blocks_its_duplicates_but_no_other_hold() {
    let world = World::new("hold_key_lock").await;
    let holds = world.reserving().await.holds().await.unwrap();
    let mut gate = world.connect().await;
    gate.query_drop("do get_lock('hold_key_lock', 0)").await.unwrap();
    let wait = "do get_lock('hold_key_lock', 600), release_lock('hold_key_lock')";
    let (cart, script) = (
        id("cart-5"),
        Script::new(&[wait, "update stock set free = free - 1 where item = 'lamp'"]),
    );
    let duplicate = async |_| loop {
        match holds.hold(&cart, script.bytes(), HOUR).await.unwrap() {
            Vote::No { reason } => assert!(
                reason.contains("1205"),
                "only a stall may refuse a duplicate: {reason}"
            ),
            vote => break vote,
        }
    };
    let others = async {
        let all_wait = "select count(*) = 3 and sum(state = 'User lock') = 1 from information_schema.processlist \
                        where db = 'hold_key_lock' and (state = 'User lock' or info like 'insert%')";
        world.wait_until(all_wait).await;
        for neighbour in ["cart-4", "cart-6"] {
            assert!(try_hold(&holds, &id(neighbour), "sofa", HOUR).await);
        }
        gate.query_drop("do release_all_locks()").await.unwrap();
    };
    let (votes, ()) = tokio::join!(join_all((0..3).map(duplicate)), others);
    assert_eq!((votes, world.lamps().await), (vec![Vote::Yes; 3], (19, 0)));
}
