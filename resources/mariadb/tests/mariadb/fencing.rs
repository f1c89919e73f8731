//! Fencing of processes that stop sending heartbeats, but keep their connections. A process is paused while a
//! test neither polls its calls nor sends its heartbeats.

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use tokio::time::timeout;
use unanimo_participant::ResourceError;
use unanimo_participant::shared_journal::Lookup;

use crate::per_database::fencing::{LIVE, PAUSED, fence_during_confirm, with_heartbeats};
use crate::per_database::reserving_processes::{RECORD, REQUEST, ReservingProcess};
use crate::support::{TIMEOUT, World, transaction};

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

#[tokio::test]
async fn a_process_that_pauses_during_a_confirm_is_fenced() {
    let world = World::new("fenced").await;
    let live = ReservingProcess::start(&world, LIVE).await;
    let _abandoned = add_abandoned_session(&world).await;
    fence_during_confirm(&world, &[live], async |journal, generation| {
        let state = journal.heartbeat(PAUSED).await.unwrap();
        assert_eq!((state.witness.generation, state.is_confirmed), (generation, true));
    })
    .await;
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
    other.promise(1).await;
    other.commit(1).await;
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
        &[&*live.journal],
        world.wait_until("select count(*) = 1 from unanimo_processes"),
    )
    .await;
    paused.promise_held(1).await;
}
