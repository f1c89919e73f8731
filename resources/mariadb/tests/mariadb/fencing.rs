//! Fencing of processes that stop sending heartbeats, but keep their connections. A process is paused while a
//! test neither polls its calls nor sends its heartbeats.

use std::pin::pin;
use std::time::Duration;

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use tokio::time::{interval, timeout};
use unanimo_participant::shared_journal::{Lookup, Promise};
use unanimo_participant::{Bytes, ResourceError, ResourceManager as _};

use crate::reserving_processes::{RECORD, REQUEST, ReservingProcess};
use crate::support::{Script, TIMEOUT, World, by_flavor, commit, transaction};

const PAUSED: &str = "127.0.0.1:1";
const LIVE: &str = "127.0.0.1:2";

/// An expression for the name of the liveness lock of a row of `unanimo_processes`.
fn liveness_lock(world: &World) -> String {
    format!("concat('unanimo/test/{0}/{0}/', session)", world.name)
}

/// Gives the only process a second heartbeat connection, like one that it has abandoned after a network
/// failure.
async fn add_abandoned_session(world: &World) -> Conn {
    let mut connection = world.connect().await;
    let add = format!(
        "insert into unanimo_processes select participant, concat(left(session, 9), '00000000'), address, generation \
         from unanimo_processes; select get_lock({}, 0) from unanimo_processes",
        liveness_lock(world)
    );
    connection.query_drop(add).await.unwrap();
    connection
}

/// Sends heartbeats until `work` ends. Never cancels a heartbeat, because that would release the liveness
/// lock.
async fn with_heartbeats(process: &ReservingProcess, work: impl Future<Output = ()>) {
    let (mut work, mut ticks) = (pin!(timeout(TIMEOUT, work)), interval(Duration::from_millis(100)));
    loop {
        tokio::select! {
            done = &mut work => return done.expect("the paused process still has its locks"),
            _ = ticks.tick() => process.send_heartbeat(LIVE).await,
        }
    }
}

#[tokio::test]
async fn a_process_that_pauses_during_a_confirm_is_fenced() {
    let world = World::new("fenced").await;
    let live = ReservingProcess::start(&world, LIVE).await;
    let _abandoned = add_abandoned_session(&world).await;
    let paused = ReservingProcess::start(&world, PAUSED).await;
    // Without the idle timeout only fencing can release the locks.
    let confirm = [
        by_flavor("set idle_transaction_timeout = 0", "set wait_timeout = 3600"),
        "insert into sold values ('lamp')",
    ]
    .map(str::to_owned)
    .into();
    let script = Script {
        confirm,
        ..Script::default()
    };
    let Promise::Yes(promised) = paused.promise_operation(1, script.bytes()).await else {
        panic!("expected a promise")
    };
    live.hold(2).await;

    let mut blocker = world.connect().await;
    blocker.query_drop("lock tables sold write").await.unwrap();
    let is_blocked = "select count(*) from information_schema.processlist where db = database() and info like 'insert into sold%'";
    let mut confirming = pin!(paused.manager.commit(transaction(1), Bytes::new()));
    tokio::select! {
        confirmed = &mut confirming => panic!("{confirmed:?}"),
        () = world.wait_until(is_blocked) => {}
    }
    blocker.query_drop("unlock tables").await.unwrap();
    with_heartbeats(&live, commit(&live.manager, 1, Bytes::new())).await;
    // The live process has kept its open SQL transaction.
    let promise = live.journal.promise(transaction(2), REQUEST, RECORD.into());
    assert!(matches!(promise.await.unwrap(), Promise::Yes(_)));

    let resumed = confirming.await;
    assert!(
        matches!(resumed, Err(ResourceError::Unavailable { .. })),
        "{resumed:?}"
    );
    let state = paused.journal.heartbeat(PAUSED).await.unwrap();
    assert_eq!(
        (state.witness.generation, state.is_confirmed),
        (promised.generation, true)
    );
    commit(&paused.manager, 1, Bytes::new()).await;
    assert_eq!(world.lamps().await, (19, 1));
}

/// After a stall of the server all heartbeats are late.
#[tokio::test]
async fn without_timely_heartbeats_only_a_lookup_ends_the_branch_of_a_paused_process() {
    let world = World::new("suspended").await;
    let paused = ReservingProcess::start(&world, PAUSED).await;
    let other = ReservingProcess::start(&world, LIVE).await;
    paused.hold(1).await;
    let are_late = format!(
        "select min(time) > 5 from unanimo_processes join information_schema.processlist on id = is_used_lock({})",
        liveness_lock(&world)
    );
    world.wait_until(&are_late).await;
    assert_eq!(other.journal.heartbeat(LIVE).await.unwrap().addresses, [LIVE]);
    assert_eq!(other.find(1).await, Lookup::Held { by: None });
    let released = timeout(TIMEOUT, async { while other.find(1).await != Lookup::Nothing {} });
    released.await.expect("the paused process is still connected");
    assert!(matches!(other.promise(1).await, Promise::Yes(_)));
    other.manager.commit(transaction(1), Bytes::new()).await.unwrap();
    let late = paused.journal.promise(transaction(1), REQUEST, RECORD.into());
    assert!(matches!(late.await, Err(ResourceError::Unavailable { .. })));
    assert_eq!(paused.find(1).await, Lookup::Committed { request: REQUEST });
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn a_refused_kill_fails_no_heartbeat() {
    let world = World::new("refused_kill").await;
    let paused = ReservingProcess::start(&world, PAUSED).await;
    paused.hold(1).await;
    let user = "create user refused_kill; grant all on refused_kill.* to refused_kill; grant process on *.* to refused_kill";
    world.run(user).await;
    let mut options = world.options();
    options.url = format!("mariadb://refused_kill@{}", world.url.split_once('@').unwrap().1);
    let live = ReservingProcess::start_with(options, LIVE).await;
    with_heartbeats(
        &live,
        world.wait_until("select count(*) = 1 from unanimo_processes"),
    )
    .await;
    let promise = paused.journal.promise(transaction(1), REQUEST, RECORD.into());
    assert!(matches!(promise.await.unwrap(), Promise::Yes(_)));
}
