//! The service `orders`. It initiates each order, and takes part in it with a joined branch of its own.

use std::env::var;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::post;
use unanimo::participant::JoinError;
use unanimo::postgres::{Postgres, Sql};
use unanimo::{BoxError, Client, Cluster, Enlistment, JoinLayer, Outcome, Participant, Vote};

#[derive(Clone)]
struct Shop {
    client: Client,
    http: reqwest::Client,
    /// The URLs to call for each order.
    steps: Vec<String>,
}

/// Runs an order under its number as the key, so a repeated request gets the first one's outcome.
async fn order(State(shop): State<Shop>, Path(order): Path<u64>) -> (StatusCode, String) {
    let transaction = shop.client.transaction(format!("order-{order}"));
    let (http, steps) = (shop.http, shop.steps);
    let outcome = transaction.interact(async move |transaction| {
        for step in &steps {
            transaction
                .send(http.post(format!("{step}/{order}")))
                .await?
                .error_for_status()?;
        }
        Ok(Vote::Yes)
    });
    match outcome.await {
        Ok(Outcome::Committed(_)) => (StatusCode::OK, String::new()),
        Ok(Outcome::Refused(refused)) => (StatusCode::CONFLICT, refused.to_string()),
        Ok(Outcome::Failed(failure)) => (StatusCode::SERVICE_UNAVAILABLE, failure.to_string()),
        Err(unknown) => (StatusCode::SERVICE_UNAVAILABLE, unknown.to_string()),
    }
}

async fn record(
    State(postgres): State<Postgres>,
    Path(order): Path<i64>,
    call: Enlistment,
) -> Result<(), JoinError> {
    let recorded = postgres.join(&call, async move |sql: &mut Sql| {
        sql.execute("insert into orders values ($1)", &[&order]).await?;
        Ok(())
    });
    recorded.await
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    // Another crate of the workspace turns on reqwest's TLS without a provider.
    #[allow(deprecated, reason = "the workspace enables only this provider")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cluster = Cluster::from_env()?;
    let options = cluster.participant("orders", var("PARTICIPANT_ADDRESS")?)?;
    let postgres = Postgres::connect(var("DATABASE")?, &options).await?;
    let participant = Participant::spawn(options, postgres.clone()).await?;
    let shop = Shop {
        client: cluster.client()?,
        http: reqwest::Client::builder().no_proxy().build()?,
        steps: var("STEPS")?.split(',').map(str::to_owned).collect(),
    };
    let joined = Router::new().route("/records/{order}", post(record));
    let joined = joined
        .layer(JoinLayer::new(participant.participant()))
        .with_state(postgres);
    let routes = Router::new()
        .route("/orders/{order}", post(order))
        .with_state(shop);
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", var("PORT")?.parse()?)).await?;
    Ok(axum::serve(listener, routes.merge(joined)).await?)
}
