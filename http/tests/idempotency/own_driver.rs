//! The layer with a service's own driver: the layer sees only the text of its errors, and cannot detect
//! whether a pooler is in use.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::routing::post;
use unanimo_http::{
    BoxError, Caller, Connection, Database, Dialect, Idempotency, IdempotencyOptions, Transaction,
};
use unanimo_messages::{Row, Sql, Value};
use unanimo_service_database::session::{Service, Session};
use unanimo_service_database::world::World;
use unanimo_values::error_chain;

use crate::shop::{Shop, long_timeouts, order, send};

struct OwnDriver(Service);

struct OwnConnection(Session);

impl Database for OwnDriver {
    type Connection = OwnConnection;

    async fn connect(&self) -> Result<OwnConnection, BoxError> {
        Ok(OwnConnection(self.0.connect().await?))
    }
}

impl Sql for OwnConnection {
    fn dialect(&self) -> Dialect {
        self.0.dialect()
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        let done = self.0.execute(statement, values).await;
        done.map_err(|error| error_chain(&*error).into())
    }
}

impl Connection for OwnConnection {
    async fn query(&mut self, query: &'static str, values: &[Value<'_>]) -> Result<Vec<Row>, BoxError> {
        self.0.query(query, values).await
    }

    async fn begin(&mut self) -> Result<(), BoxError> {
        self.0.begin().await
    }

    async fn commit(&mut self) -> Result<(), BoxError> {
        self.0.commit().await
    }
}

/// A handler that waits until the test resumes it, and returns the server's idle transaction timeout in
/// seconds.
async fn wait(State(shop): State<Arc<Shop>>, mut sql: Transaction<OwnConnection>) -> String {
    let limit = match shop.world.dialect {
        Dialect::Postgres => {
            "select extract(epoch from current_setting('idle_in_transaction_session_timeout')::interval)::bigint"
        }
        Dialect::MariaDb => "select /*M! @@idle_transaction_timeout */ /*!80000 @@wait_timeout */",
    };
    let rows = sql.query(limit, &[]).await.unwrap();
    shop.waiting.add_permits(1);
    shop.resume.acquire().await.unwrap().forget();
    rows[0].integer(0).to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn any_driver_has_the_same_locks_and_limits() {
    for shop in Shop::both("own_driver").await {
        let start = || -> Router {
            let options = IdempotencyOptions {
                wait: Duration::ZERO,
                ..long_timeouts()
            };
            let database = OwnDriver(shop.world.database.clone());
            Router::new()
                .route("/orders/{number}/{plan}", post(wait))
                .with_state(Arc::clone(&shop))
                .layer(Idempotency::with_options(database, Caller::anonymous(), options))
        };
        let processes = [start(), start()];
        let process = processes[0].clone();
        let first = tokio::spawn(async move { send(&process, order(1, "wait")).await });
        shop.waiting.acquire().await.unwrap().forget();
        for process in &processes {
            let refused = send(process, order(1, "wait")).await;
            assert_eq!(refused.status, 409, "{refused:?}");
        }
        shop.resume.add_permits(1);
        let first = first.await.unwrap();
        // One second above the handler's time limit.
        assert_eq!((first.status, &*first.content), (200, &b"61"[..]));
        for process in &processes {
            assert_eq!(send(process, order(1, "wait")).await, first);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_violated_deferred_constraint_is_final_with_any_driver() {
    async fn insert(mut sql: Transaction<OwnConnection>) {
        sql.execute("insert into orders values (1), (1)", &[])
            .await
            .unwrap();
    }
    let shop = Shop::new(World::new(Dialect::Postgres, "deferred_own_driver").await).await;
    shop.world
        .run("alter table orders add unique (number) initially deferred")
        .await;
    let database = OwnDriver(shop.world.database.clone());
    let process = Router::new()
        .route("/orders/{number}/{plan}", post(insert))
        .layer(Idempotency::with_options(
            database,
            Caller::anonymous(),
            long_timeouts(),
        ));
    assert_eq!(send(&process, order(1, "insert")).await.status, 422);
}
