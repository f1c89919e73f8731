//! External services: a payment provider and a mail service. Like most real ones, they accept an idempotency
//! key and deduplicate requests.

use std::error::Error;

use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use serde::Deserialize;
use tokio::net::TcpListener;
use unanimo::http_keys::{
    BoxError, Caller, Database as _, Idempotency, PostgresConnection, PostgresConnector, Transaction,
    create_tables,
};
use unanimo_core::error_chain;

const CHARGES: &str = "create table if not exists charges (customer text not null, cents bigint not null)";
const MAILS: &str = "create table if not exists mails (customer text not null, content text not null)";

/// The settings of an external service.
#[derive(Debug, clap::Args)]
pub struct ExternalServiceSettings {
    /// The service's PostgreSQL database.
    #[arg(long)]
    database: String,
    /// The address for HTTP.
    #[arg(long)]
    http: String,
}

#[derive(Deserialize)]
struct Charge {
    customer: String,
    cents: i64,
}

#[derive(Deserialize)]
struct Mail {
    customer: String,
    content: String,
}

/// Runs the payment provider until it fails.
pub async fn run_payment_provider(settings: ExternalServiceSettings) -> Result<(), BoxError> {
    run(settings, CHARGES, Router::new().route("/charges", post(charge))).await
}

/// Runs the mail service until it fails.
pub async fn run_mail_service(settings: ExternalServiceSettings) -> Result<(), BoxError> {
    run(settings, MAILS, Router::new().route("/mails", post(send))).await
}

async fn run(settings: ExternalServiceSettings, table: &str, router: Router) -> Result<(), BoxError> {
    let database = PostgresConnector::new(&settings.database, None).await?;
    let mut sql = database.connect().await?;
    sql.batch_execute(table).await?;
    create_tables(&mut sql).await?;
    let listener = TcpListener::bind(&settings.http).await?;
    let router = router.layer(Idempotency::new(database, Caller::anonymous()));
    Ok(axum::serve(listener, router).await?)
}

/// Records a charge. The idempotency layer commits it together with the response and the key.
async fn charge(sql: Transaction<PostgresConnection>, Json(charge): Json<Charge>) -> StatusCode {
    let insert = "insert into charges (customer, cents) values ($1, $2)";
    status(sql.execute(insert, &[&charge.customer, &charge.cents]).await)
}

/// Simulates sending a mail by inserting a row into `mails`.
async fn send(sql: Transaction<PostgresConnection>, Json(mail): Json<Mail>) -> StatusCode {
    let insert = "insert into mails (customer, content) values ($1, $2)";
    status(sql.execute(insert, &[&mail.customer, &mail.content]).await)
}

fn status(written: Result<u64, impl Error>) -> StatusCode {
    match written {
        Ok(_) => StatusCode::CREATED,
        Err(error) => {
            let error = error_chain(&error);
            tracing::warn!(error, "request not stored; the caller retries");
            StatusCode::SERVICE_UNAVAILABLE
        }
    }
}
