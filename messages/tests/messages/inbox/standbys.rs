//! Sagas and connection pools while PostgreSQL's synchronous standby is down.

use tokio::select;
use tokio::task::block_in_place;
use unanimo_harness::{AbsentStandby, PostgresServer};
use unanimo_messages::saga::{CallKeys, Progress, Saga, Step, create_saga_tables};
use unanimo_messages::{BoxError, Connection as _, Database, Dialect, Outbox, Sql as _};
use unanimo_service_database::servers::folder;
use unanimo_service_database::world::World;
use unanimo_sql::DatabasePool;

use super::sagas::{Checkout, Order};

async fn start(name: &str) -> (PostgresServer, World) {
    let server = block_in_place(|| PostgresServer::start(&folder(name), &[])).unwrap();
    let world = World::at(server.url("postgres"), Dialect::Postgres).await;
    (server, world)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_duplicate_begin_does_not_confirm_a_saga_that_the_standby_lacks() {
    let (_server, world) = start("saga-standby").await;
    create_saga_tables(&mut world.connect().await).await.unwrap();
    for statement in Outbox::migration(Dialect::Postgres) {
        world.run(statement).await;
    }
    let charge = async |_: CallKeys, _: &mut Order| -> Result<Progress, BoxError> { Ok(Progress::Done) };
    let saga: Checkout = Saga::new("orders").step(Step::call("charge", charge));
    let begin = async || {
        let mut sql = world.connect().await;
        sql.begin().await.unwrap();
        let is_new = saga.begin(&mut sql, "42", &Order::default()).await.unwrap();
        (is_new, sql.commit().await.is_ok())
    };
    let standby = AbsentStandby::require(&world.url).await;
    for is_new in [true, false] {
        assert_eq!(standby.cancel_waits(begin()).await, (is_new, false));
    }
    standby.remove().await;
    assert_eq!(begin().await, (false, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_commits_do_not_use_up_the_connections_of_the_server() {
    let (_server, world) = start("pool-standby").await;
    // The default role of `service` cannot see the wait events of its own sessions.
    let schema = "create table orders (); create role clerk; grant all on orders to clerk; \
                  create role service login in role clerk; alter role service set role clerk";
    world.run(schema).await;
    abandon_commits(&world, world.database.clone()).await;
    let url = world.url.replace("postgres@", "service@");
    abandon_commits(&world, sqlx::PgPool::connect(&url).await.unwrap()).await;
}

async fn abandon_commits(world: &World, database: impl Database) {
    const STALLED: &str = "select count(*) from pg_stat_activity \
                           where wait_event = 'SyncRep' and query_start < now() - interval '1 second'";
    let pool = DatabasePool::new(database, 2, "");
    // Opens and closes both connections, so that the pool treats each later connection as a replacement, and
    // checks the standbys.
    drop((pool.take().await.unwrap(), pool.take().await.unwrap()));
    let standby = AbsentStandby::require(&world.url).await;
    for stalled in 1..=2 {
        let mut lease = pool.take().await.unwrap();
        lease.connection.begin().await.unwrap();
        lease
            .connection
            .execute("insert into orders default values", &[])
            .await
            .unwrap();
        select! {
            committed = lease.connection.commit() => panic!("{committed:?}"),
            () = world.wait_for(stalled, STALLED) => {}
        }
    }
    let error = pool.take().await.err().unwrap().to_string();
    assert!(error.contains("waiting for a synchronous standby"), "{error}");
    standby.remove().await;
    world.wait_for(0, STALLED).await;
    pool.take().await.unwrap();
}
