//! Operations whose connection is lost, and calls that are interrupted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use unanimo_participant::{Bytes, ResourceError, ResourceManager as _};
use unanimo_postgres::{BoxError, HoldId, Reservation, Vote};

use crate::driver::{Connection, Postgres, execute};
use crate::support::{Script, TIMEOUT, World, commit, no, take_seat, transaction, vote, yes};

#[tokio::test]
async fn a_killed_idle_connection_does_not_fail_a_vote() {
    let world = World::new("closed").await;
    let postgres = world.preparing().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    let close = "select pg_terminate_backend(pid, 60000) from pg_stat_activity \
                 where starts_with(application_name, 'unanimo/test/closed/')";
    world.run(close).await;
    yes(&postgres, 2, take_seat(2)).await;
    commit(&postgres, 1, redo).await;
    assert_eq!(world.taken().await, [1]);
}

#[tokio::test]
async fn a_connection_lost_during_an_operation_leaves_no_locks() {
    let world = World::new("lost_connection").await;
    let postgres = world.preparing().await;
    let end_itself = "select pg_terminate_backend(pg_backend_pid())";
    let script = Script::new(&["insert into seats values (1, 'a')", end_itself]).bytes();
    let error = postgres.prepare(transaction(1), script).await.unwrap_err();
    assert!(matches!(error, ResourceError::Unavailable { .. }), "{error}");
    postgres.abort(transaction(1), None).await.unwrap();
    yes(&postgres, 2, take_seat(1)).await;
}

/// Makes `PREPARE TRANSACTION` wait while the lock of [`hold_preparing`] is held.
pub(crate) async fn add_slow_trigger(world: &World) {
    let slow = "create function wait() returns trigger language plpgsql as
                $$ begin
                    perform pg_advisory_lock_shared(hashtext(current_schema::text));
                    perform pg_advisory_unlock_shared(hashtext(current_schema::text));
                    return null;
                end $$;
                create constraint trigger wait after insert on seats deferrable initially deferred
                for each row execute function wait()";
    world.run(slow).await;
}

pub(crate) async fn hold_preparing(world: &World) {
    let lock = "select pg_advisory_lock(hashtext(current_schema::text))";
    world.run(lock).await;
}

pub(crate) async fn resume_preparing(world: &World) {
    let unlock = "select pg_advisory_unlock(hashtext(current_schema::text))";
    world.run(unlock).await;
}

pub(crate) const IS_WAITING: &str = "select count(*) > 0 from pg_stat_activity
    where starts_with(application_name, 'unanimo/test/' || current_schema::text || '/') and wait_event = 'advisory'";

#[tokio::test]
async fn a_restart_kills_an_in_flight_prepare() {
    let world = World::new("preparing").await;
    add_slow_trigger(&world).await;
    hold_preparing(&world).await;
    let mut options = world.options();
    // Disables the server's client check, which would end the statement as soon as the client is gone.
    let never = "-cclient_connection_check_interval%3D0%20-c";
    options.url = options.url.replace("-c", never);
    let postgres = world.preparing_with(options).await;
    let dying = tokio::spawn(async move { vote(&postgres, 1, take_seat(1)).await });
    world.wait_until(IS_WAITING).await;
    dying.abort();
    assert!(dying.await.unwrap_err().is_cancelled());
    // The server still executes the statement, although its client is gone.
    world.wait_until(IS_WAITING).await;
    let postgres = world.preparing().await;
    resume_preparing(&world).await;
    yes(&postgres, 2, take_seat(1)).await;
    assert_eq!(postgres.prepared().await.unwrap(), [transaction(2)]);
}

#[tokio::test]
async fn a_timed_out_operation_is_cancelled_at_the_server() {
    let world = World::new("too_long").await;
    let mut options = world.options();
    options.operation_timeout = Duration::from_millis(300);
    let postgres = world.preparing_with(options).await;
    hold_preparing(&world).await;
    let wait = "select pg_advisory_lock_shared(hashtext(current_schema::text))";
    let operation = Script::new(&[wait]).bytes();
    // On a busy machine the timeout may expire before the operation begins.
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let error = loop {
        let error = postgres
            .prepare(transaction(1), operation.clone())
            .await
            .unwrap_err()
            .to_string();
        postgres.abort(transaction(1), None).await.unwrap();
        if !error.contains("did not begin the SQL transaction") || tokio::time::Instant::now() > deadline {
            break error;
        }
    };
    assert!(error.contains("took longer than 300ms"), "{error}");
    let is_waiting = world.client.query_one(IS_WAITING, &[]).await.unwrap();
    assert!(!is_waiting.get::<_, bool>(0));
}

#[tokio::test]
async fn a_panicking_operation_leaves_no_locks() {
    let world = World::new("panics").await;
    let postgres = world.preparing().await.operation_bytes(
        async |sql: &mut Connection, _: Bytes| -> Result<Vote, BoxError> {
            execute(sql, "insert into seats values (1, 'a')").await?;
            panic!("simulated panic")
        },
    );
    let panicking = postgres.clone();
    let called = tokio::spawn(async move { vote(&panicking, 1, take_seat(1)).await });
    assert!(called.await.unwrap_err().is_panic());
    postgres.abort(transaction(1), None).await.unwrap();
    let none =
        "select count(*) = 0 from pg_locks where relation = 'seats'::regclass and pid <> pg_backend_pid()";
    assert!(world.client.query_one(none, &[]).await.unwrap().get::<_, bool>(0));
}

/// A service that drops the future of a running query, as a timeout does, and refuses.
struct QueryDropper(Arc<World>);

impl Reservation<Connection> for QueryDropper {
    type Operation = ();

    async fn reserve(&self, sql: &mut Connection, (): &()) -> Result<Vote, BoxError> {
        tokio::select! {
            ended = execute(sql, "select pg_advisory_xact_lock(hashtext(current_schema::text))") => panic!("{ended:?}"),
            () = self.0.wait_until(IS_WAITING) => Ok(Vote::no("too slow")),
        }
    }

    async fn confirm(&self, _: &mut Connection, (): &()) -> Result<(), BoxError> {
        unreachable!("nothing is reserved")
    }

    async fn cancel(&self, _: &mut Connection, (): &()) -> Result<(), BoxError> {
        unreachable!("nothing is reserved")
    }
}

#[tokio::test]
async fn a_no_keeps_its_reason_and_ends_an_abandoned_query() {
    let world = Arc::new(World::new("abandoned_query").await);
    hold_preparing(&world).await;
    let postgres = Postgres::connect_with(world.options()).await.unwrap();
    let manager = postgres.reservation(QueryDropper(Arc::clone(&world)));
    manager.prepared().await.unwrap();
    let is_waiting = async || {
        world
            .client
            .query_one(IS_WAITING, &[])
            .await
            .unwrap()
            .get::<_, bool>(0)
    };
    let operation = Bytes::from("null");
    assert_eq!(no(&manager, 1, operation.clone()).await, "too slow");
    assert!(!is_waiting().await);
    let (holds, cart) = (manager.holds().await.unwrap(), HoldId::new("cart").unwrap());
    assert_eq!(
        holds.hold(&cart, operation, TIMEOUT).await.unwrap(),
        Vote::no("too slow")
    );
    assert!(!is_waiting().await);
}

#[tokio::test]
async fn an_abort_does_not_wait_for_an_abandoned_query() {
    const SLOW: &str = "select pg_sleep(603)";
    static ABANDON: Notify = Notify::const_new();
    let world = World::new("aborted_query").await;
    let postgres = world.preparing().await.operation_bytes(
        async |sql: &mut Connection, _: Bytes| -> Result<Vote, BoxError> {
            execute(sql, "set local statement_timeout = 0").await?;
            tokio::select! {
                ended = execute(sql, SLOW) => panic!("{ended:?}"),
                () = ABANDON.notified() => Ok(Vote::Yes),
            }
        },
    );
    let running = |count| format!("select count(*) = {count} from pg_stat_activity where query = '{SLOW}'");
    let abandoning = async {
        world.wait_until(&running(1)).await;
        ABANDON.notify_one();
    };
    let (prepared, ()) = tokio::join!(postgres.prepare(transaction(1), Bytes::new()), abandoning);
    prepared.unwrap();
    let begun = Instant::now();
    postgres.abort(transaction(1), None).await.unwrap();
    world.wait_until(&running(0)).await;
    // Below the library's timeout for a statement, and above a disk stall.
    assert!(begun.elapsed() < Duration::from_secs(25));
}
