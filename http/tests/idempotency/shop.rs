//! A service that takes orders over HTTP, and fails on demand.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::BodyExt as _;
use mysql_async::prelude::Queryable as _;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tower::ServiceExt as _;
use unanimo_http::{
    Caller, Dialect, Idempotency, IdempotencyKey, IdempotencyOptions, Transaction, create_tables,
};
use unanimo_service_database::session::{Service, Session};
use unanimo_service_database::world::World;
use uuid::Uuid;

/// The size of the response with the plan `flood`.
pub(crate) const FLOOD: usize = 100_000;

/// The service, with its database. Each of its routers simulates a process.
pub(crate) struct Shop {
    pub(crate) world: World,
    /// The orders whose handler has run before.
    seen: Mutex<HashSet<i64>>,
    /// A handler adds a permit when it has made its change and starts to wait.
    pub(crate) waiting: Semaphore,
    /// Lets waiting handlers continue.
    pub(crate) resume: Semaphore,
}

/// A response with all headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) content: Bytes,
}

/// Long timeouts for slow disks, and no limit on requests in progress. The wait for a duplicate request is
/// shorter than a handler's timeout.
pub(crate) fn long_timeouts() -> IdempotencyOptions {
    IdempotencyOptions {
        in_flight: usize::MAX,
        wait: Duration::from_secs(30),
        time_limit: Duration::from_secs(60),
        ..IdempotencyOptions::default()
    }
}

impl Shop {
    /// A shop on each of the two servers.
    pub(crate) async fn both(name: &'static str) -> [Arc<Self>; 2] {
        let [postgres, mariadb] = World::both(name).await;
        [Self::new(postgres).await, Self::new(mariadb).await]
    }

    pub(crate) async fn new(world: World) -> Arc<Self> {
        create_tables(&mut world.connect().await).await.unwrap();
        world.run("create table orders (number bigint not null)").await;
        Self::of(world)
    }

    /// A shop on a database that has the tables already.
    pub(crate) fn of(world: World) -> Arc<Self> {
        Arc::new(Self {
            world,
            seen: Mutex::default(),
            waiting: Semaphore::new(0),
            resume: Semaphore::new(0),
        })
    }

    pub(crate) fn layer(&self, options: IdempotencyOptions) -> Idempotency<Service> {
        let caller = Caller::new(|request| Some(request.headers.get("x-user")?.to_str().ok()?.to_owned()));
        Idempotency::with_options(self.world.database.clone(), caller, options)
    }

    pub(crate) fn start(self: &Arc<Self>, options: IdempotencyOptions) -> Router {
        self.start_with(self.layer(options))
    }

    pub(crate) fn start_with(self: &Arc<Self>, layer: Idempotency<Service>) -> Router {
        let orders = Router::new()
            .route("/{number}/{plan}", post(place))
            .route("/count", get(count))
            .with_state(Arc::clone(self))
            .layer(layer);
        Router::new()
            .nest("/orders", orders.clone())
            .nest("/gifts", orders)
    }

    /// The number of orders, and the number of distinct orders.
    pub(crate) async fn orders(&self) -> Vec<i64> {
        let query = "select count(*), count(distinct number) from orders";
        self.world.integers(query).await
    }
}

async fn count(State(shop): State<Arc<Shop>>) -> String {
    format!("{:?}", shop.orders().await)
}

/// Places an order. `plan` selects how the first attempt behaves or fails. Later attempts succeed, except
/// with the plan `once`.
async fn place(
    State(shop): State<Arc<Shop>>,
    mut sql: Transaction<Session>,
    Extension(key): Extension<IdempotencyKey>,
    Path((number, plan)): Path<(i64, String)>,
) -> Response {
    let is_first = shop.seen.lock().unwrap().insert(number);
    if plan == "once" && !is_first {
        return (StatusCode::INTERNAL_SERVER_ERROR, "the handler ran twice").into_response();
    }
    let plan = if is_first { &*plan } else { "succeed" };
    if plan == "reject" {
        return (StatusCode::BAD_REQUEST, "malformed").into_response();
    }
    let insert = format!("insert into orders values ({number})");
    sql.run(&insert).await.unwrap();
    if ["ignore", "ignore-and-wait"].contains(&plan) {
        // Continues after an error for which the server has rolled back.
        match shop.world.dialect {
            Dialect::Postgres => assert!(sql.run("select nothing").await.is_err()),
            Dialect::MariaDb => {
                sql.run("rollback").await.unwrap();
                assert!(sql.run(&insert).await.is_err());
            }
        }
    }
    match plan {
        "panic" => panic!("made up"),
        "fail" => return StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        "begin" => {
            sql.run("start transaction").await.unwrap();
            return StatusCode::INTERNAL_SERVER_ERROR.into_response();
        }
        "autocommit" => sql.run("set autocommit = 1").await.unwrap(),
        "refuse" => return (StatusCode::CONFLICT, "sold out").into_response(),
        "grow" => return "x".repeat(5000).into_response(),
        "flood" => return vec![0_u8; FLOOD].into_response(),
        "convert" => sql
            .run("set collation_connection = latin1_swedish_ci")
            .await
            .unwrap(),
        "hang" => {
            let an_hour = match shop.world.dialect {
                Dialect::Postgres => "select pg_sleep(3600)",
                Dialect::MariaDb => "do sleep(3600)",
            };
            shop.waiting.add_permits(1);
            sql.run(an_hour).await.unwrap();
        }
        "lock" => {
            let update = match shop.world.dialect {
                Dialect::Postgres => "update stock set number = 0",
                Dialect::MariaDb => "set innodb_lock_wait_timeout = 3600; update stock set number = 0",
            };
            sql.run(update).await.unwrap();
        }
        "abandon" => tokio::select! {
            ended = sql.run("select pg_advisory_xact_lock(1)") => panic!("{ended:?}"),
            _ = shop.resume.acquire() => return StatusCode::GATEWAY_TIMEOUT.into_response(),
        },
        "cut" | "cut-and-continue" => {
            // Cancels a statement before its reply arrives. On a busy machine the reply may arrive before the
            // timeout is checked; then the statement is retried.
            let insert = "insert into orders values (1000 + sleep(1))";
            while let Ok(inserted) = timeout(Duration::from_millis(50), sql.run(insert)).await {
                inserted.unwrap();
            }
            if plan == "cut-and-continue" {
                sql.run("do 0").await.unwrap();
            }
        }
        "leave-unread" => {
            let Session::MariaDb(connection) = &mut *sql else {
                unreachable!("the plan is for MariaDB");
            };
            connection.query_iter("do 0; call missing()").await.unwrap();
        }
        "wait" | "ignore-and-wait" => {
            shop.waiting.add_permits(1);
            shop.resume.acquire().await.unwrap().forget();
        }
        _ => {}
    }
    let location = format!("/orders/{number}");
    // Each run of the handler returns different content. It is not ASCII, to detect a conversion of the
    // character set by the server.
    let content = format!("{key} {} 安", Uuid::now_v7());
    (StatusCode::CREATED, [("location", location)], content).into_response()
}

/// An order with its number as the key.
pub(crate) fn order(number: i64, plan: &str) -> Request<Body> {
    let request = Request::post(format!("/orders/{number}/{plan}")).header("x-user", "ann");
    let request = request.header("idempotency-key", format!("\"{number}\""));
    request.body(Body::empty()).unwrap()
}

pub(crate) async fn send(service: &Router, request: Request<Body>) -> Answer {
    let response = service.clone().oneshot(request).await.unwrap();
    let (parts, body) = response.into_parts();
    Answer {
        status: parts.status.as_u16(),
        headers: parts.headers,
        content: body.collect().await.unwrap().to_bytes(),
    }
}
