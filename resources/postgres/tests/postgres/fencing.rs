//! Fencing of processes that stop sending heartbeats, but keep their connections. A process is paused while a
//! test neither polls its calls nor sends its heartbeats.

use tokio::time::timeout;
use unanimo_core::RequestHash;
use unanimo_harness::{AbsentStandby, PostgresServer, fresh_folder};
use unanimo_participant::shared_journal::{Promise, SharedJournal};
use unanimo_participant::{Bytes, ResourceError, ResourceManager as _};

use crate::per_database::fencing::{LIVE, PAUSED, fence_during_confirm, with_heartbeats};
use crate::per_database::reserving_processes::ReservingProcess;
use crate::pooler::Pooler;
use crate::reserving_processes::{reserve, start_process};
use crate::support::{Script, TIMEOUT, World, plan, take_lamp, transaction};

/// Backdates the paused process's heartbeat, so that the process counts as dead without a wait of five
/// seconds.
const AGE_HEARTBEAT: &str =
    "update unanimo_processes set seen = seen - interval '1 hour' where address = '127.0.0.1:1'";

const IS_EVICTED: &str = "select not exists (select from unanimo_processes where address = 'dead:1')";

async fn promise(journal: &dyn SharedJournal, number: u64) {
    let promised = journal.promise(
        transaction(number),
        RequestHash::NONE,
        Bytes::from_static(b"record"),
    );
    assert!(matches!(promised.await.unwrap(), Promise::Yes(_)));
}

#[tokio::test]
async fn a_process_that_pauses_during_a_confirm_is_fenced() {
    let direct = World::new("fenced").await;
    let (_pooler, pooled) = Pooler::start("fenced_pooled", "transaction").await;
    let fence = async |world: &World| {
        let live = ReservingProcess::start(world, LIVE).await;
        let bystander = ReservingProcess::start(world, LIVE).await;
        fence_during_confirm(world, &[live, bystander], async |journal, _| {
            // Retries, because fencing does not wait for the end of the heartbeat's session.
            let heartbeats = async {
                while let Err(error) = journal.heartbeat(PAUSED).await {
                    assert!(matches!(error, ResourceError::Unavailable { .. }), "{error}");
                }
            };
            timeout(TIMEOUT, heartbeats).await.unwrap();
            let is_listed = "select exists (select from unanimo_processes where address = '127.0.0.1:1')";
            world.wait_until(is_listed).await;
        })
        .await;
    };
    tokio::join!(fence(&direct), fence(&pooled));
}

#[tokio::test]
async fn a_process_without_timely_heartbeats_fences_no_other() {
    let world = World::new("not_fenced").await;
    let (late, journal) = start_process(world.options(), PAUSED).await;
    reserve(&late, 1, take_lamp()).await;
    world.run(AGE_HEARTBEAT).await;
    start_process(world.options(), LIVE).await;
    promise(&*journal, 1).await;
}

#[tokio::test]
async fn fencing_spares_a_commit_that_waits_for_a_standby() {
    let server = PostgresServer::start(&fresh_folder(), &[]).unwrap();
    let world = World::at(&server.url("postgres"), "fenced_standby").await;
    let (paused, journal) = start_process(world.options(), PAUSED).await;
    let (_live, live_journal) = start_process(world.options(), LIVE).await;
    reserve(&paused, 1, take_lamp()).await;
    reserve(&paused, 2, plan([&["lock table seats"], &[], &[]])).await;
    world.run(AGE_HEARTBEAT).await;
    let standby = AbsentStandby::require(&world.url).await;
    let fencing = async {
        world
            .wait_until("select exists (select from pg_stat_activity where wait_event = 'SyncRep')")
            .await;
        let unlocked =
            world.wait_until("select not exists (select from pg_locks where relation = 'seats'::regclass)");
        with_heartbeats(&[&*live_journal], unlocked).await;
        assert_eq!(world.lamps().await, (20, 0));
        standby.remove().await;
    };
    tokio::join!(promise(&*journal, 1), fencing);
}

#[tokio::test]
async fn a_process_whose_heartbeat_is_being_written_is_not_fenced() {
    let world = World::new("blocked_heartbeat").await;
    let (blocked, journal) = start_process(world.options(), PAUSED).await;
    let (_live, live_journal) = start_process(world.options(), LIVE).await;
    reserve(&blocked, 1, take_lamp()).await;
    let add_dead =
        "insert into unanimo_processes values ('test/blocked_heartbeat', '00000001', 'dead:1', 'epoch')";
    for statements in [add_dead, AGE_HEARTBEAT, "begin", AGE_HEARTBEAT] {
        world.run(statements).await;
    }
    with_heartbeats(&[&*live_journal], world.wait_until(IS_EVICTED)).await;
    promise(&*journal, 1).await;
}

#[tokio::test]
async fn a_dead_process_is_evicted_after_the_clock_has_stepped_back() {
    let world = World::new("future_heartbeat").await;
    let (_live, journal) = start_process(world.options(), LIVE).await;
    let add_dead = "insert into unanimo_processes values ('test/future_heartbeat', '00000001', 'dead:1', now() + interval '3 hours')";
    world.run(add_dead).await;
    with_heartbeats(&[&*journal], world.wait_until(IS_EVICTED)).await;
}

/// A process that resumes may read the server's last error as the reply to its next statement.
#[tokio::test]
async fn an_idle_timeout_is_no_final_refusal() {
    let world = World::new("idle_error").await;
    let script = Script::new(&["do $$ begin raise idle_in_transaction_session_timeout; end $$"]);
    let prepared = world
        .preparing()
        .await
        .prepare(transaction(1), script.bytes())
        .await;
    assert!(
        matches!(prepared, Err(ResourceError::Unavailable { .. })),
        "{prepared:?}"
    );
}
