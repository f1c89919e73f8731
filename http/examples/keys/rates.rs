//! Compares the throughput with keys to that of the same handler without them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::post;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use unanimo_broker_suite::rates::quartiles;
use unanimo_http::{BoxError, Connection as _, Dialect, IdempotencyOptions, Transaction};
use unanimo_messages::{Sql as _, Value};
use unanimo_service_database::session::{Service, Session};
use unanimo_sql::DatabasePool;

use crate::TrialResult;
use crate::client::Client;
use crate::shop::Shop;

/// The numbers of concurrent clients.
const CLIENTS: [i64; 2] = [1, 16];

/// Pool size of the service without keys. It equals the layer's default.
const CONNECTIONS: usize = 32;

type Answer = Result<(StatusCode, String), (StatusCode, String)>;

/// Measures both services alternately, because the speed of the machine may change.
pub(crate) async fn measure(shop: &Shop, turns: usize, duration: Duration) -> TrialResult {
    let pool = DatabasePool::new(shop.world.database.clone(), CONNECTIONS, "set autocommit = 1");
    let router = Router::new()
        .route("/with/{number}", post(with_key))
        .layer(shop.layer(IdempotencyOptions::default()))
        .route("/without/{number}", post(without_key))
        .with_state(Arc::new(pool));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { axum::serve(listener, router).await });

    let (mut text, mut figures) = (String::new(), Vec::new());
    let mut next = 0;
    for clients in CLIENTS {
        let (mut with, mut without, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
        // The first turn is a warm-up, which opens connections.
        for turn in 0..=turns {
            let mut rates = [0.0; 2];
            for way in [turn % 2, (turn + 1) % 2] {
                rates[way] =
                    measure_rate(&address, ["/with", "/without"][way], clients, &mut next, duration).await;
            }
            if turn > 0 {
                with.push(rates[0]);
                without.push(rates[1]);
                ratios.push(rates[0] / rates[1]);
            }
        }
        let (with, without) = (quartiles(with)[1], quartiles(without)[1]);
        let [low, ratio, high] = quartiles(ratios);
        text += &format!(
            "\n{clients:>4} clients: {with:.0} requests a second, {without:.0} without keys: {ratio:.2} ({low:.2}-{high:.2})"
        );
        figures.push(json!({
            "clients": clients,
            "with_keys": with,
            "without_keys": without,
            "ratio": ratio,
            "middle_half": [low, high],
        }));
    }
    TrialResult {
        holds: true,
        text,
        figures: json!(figures),
    }
}

/// Sends orders with this many clients, and returns the rate in orders a second.
async fn measure_rate(
    address: &str,
    way: &'static str,
    clients: i64,
    next: &mut i64,
    duration: Duration,
) -> f64 {
    let (begun, first) = (Instant::now(), *next);
    let mut running = JoinSet::new();
    for client in 0..clients {
        let address = address.to_owned();
        running.spawn(async move {
            let (mut connection, mut orders) = (Client::connect(&address).await, 0);
            while begun.elapsed() < duration {
                let number = first + client + orders * clients;
                let placed = connection.post(&format!("{way}/{number}"), number).await;
                placed.unwrap();
                orders += 1;
            }
            orders
        });
    }
    let orders = running.join_all().await;
    let seconds = begun.elapsed().as_secs_f64();
    *next += orders.iter().max().unwrap() * clients;
    orders.iter().sum::<i64>() as f64 / seconds
}

async fn with_key(mut sql: Transaction<Session>, Path(number): Path<i64>) -> Answer {
    place(&mut sql, number).await.map_err(server_error)
}

async fn without_key(State(pool): State<Arc<DatabasePool<Service>>>, Path(number): Path<i64>) -> Answer {
    let placed = async {
        let mut lease = pool.take().await?;
        lease.connection.begin().await?;
        let placed = place(&mut lease.connection, number).await?;
        lease.connection.commit().await?;
        lease.release();
        Ok::<_, BoxError>(placed)
    };
    placed.await.map_err(server_error)
}

/// The common handler of both services.
async fn place(sql: &mut Session, number: i64) -> Result<(StatusCode, String), BoxError> {
    let insert = match sql.dialect() {
        Dialect::Postgres => "insert into orders values ($1)",
        Dialect::MariaDb => "insert into orders values (?)",
    };
    sql.execute(insert, &[Value::Integer(number)]).await?;
    Ok((StatusCode::CREATED, json!({ "order": number }).to_string()))
}

fn server_error(error: BoxError) -> (StatusCode, String) {
    (StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}
