//! All roles as tasks of one test, with a `TestCluster` and private servers.

use serde_json::json;
use unanimo::mariadb::{Connector, mysql_async::prelude::Queryable as _};
use unanimo::messages::{Database as _, PostgresConnector};
use unanimo::{BoxError, TestCluster};
use unanimo_harness::{MariaDbServer, PortBlock, PostgresServer, RedisServer, eventually, fresh_folder};

/// Repeats a request until it has a final answer, as every caller does.
async fn send(request: reqwest::RequestBuilder) -> String {
    let attempt = async || {
        let reply = request.try_clone()?.send().await.ok()?;
        let status = reply.status().as_u16();
        (status != 503).then_some(format!("{status} {}", reply.text().await.ok()?))
    };
    eventually("a final answer", attempt).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_pays_once_and_keeps_its_answer() -> Result<(), BoxError> {
    let postgres = PostgresServer::start(&fresh_folder(), &[("max_prepared_transactions", "64")])?;
    let mariadb = MariaDbServer::start(&fresh_folder(), &[])?;
    let redis = RedisServer::start(&fresh_folder(), &[])?;
    let (wallet, ledger, broker) = (postgres.url("postgres"), mariadb.url("main"), redis.url());
    let sql = PostgresConnector::new(&wallet, None).await?.connect().await?;
    sql.batch_execute(include_str!("../schema/wallet.sql")).await?;
    sql.batch_execute(include_str!("../schema/receipts.sql")).await?;
    let mut entries = Connector::new(&ledger, None, None)?.connect().await?;
    entries.query_drop(include_str!("../schema/ledger.sql")).await?;

    let cluster = TestCluster::start().await?;
    let ports = PortBlock::claim()?;
    let (api, folder) = (ports.address(0), cluster.folder().join("ledger"));
    let folder = folder.display().to_string();
    let roles = async {
        tokio::try_join!(
            payments::api::serve(&cluster, &api),
            payments::services::wallet(&cluster, "127.0.0.1:0", &wallet, &broker),
            payments::services::ledger(&cluster, "127.0.0.1:0", &ledger, &folder),
            payments::services::receipts(&wallet, &broker),
        )
    };

    // Another crate of the workspace turns on reqwest's TLS without a provider.
    #[allow(deprecated, reason = "the workspace enables only this provider")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let http = reqwest::Client::builder().no_proxy().build()?;
    let pay = |key: &str, cents: u32| {
        let payment = json!({"payer": "ann", "payee": "bob", "cents": cents, "reference": key});
        let request = http.post(format!("http://{api}/payments")).json(&payment);
        send(request.header("idempotency-key", key))
    };
    let look_up = |key: &str| send(http.get(format!("http://{api}/payments/{key}")));
    let customer = async {
        let (paid, refused) = (
            r#"201 {"balance":400}"#,
            r#"402 {"refusal":"insufficient_funds"}"#,
        );
        assert_eq!(pay("rent", 600).await, paid);
        assert_eq!(pay("bike", 500).await, refused);

        // The answers stand, although the balance has changed since.
        sql.batch_execute("update accounts set cents = 90000").await?;
        assert_eq!([pay("rent", 600).await, look_up("rent").await], [paid; 2]);
        assert_eq!([pay("bike", 500).await, look_up("bike").await], [refused; 2]);

        let over_limit = r#"402 {"refusal":{"over_limit":{"limit":50000}}}"#;
        assert_eq!(pay("car", 60_000).await, over_limit);
        assert_eq!(pay("rent", 700).await[..3], *"422");
        assert_eq!(look_up("boat").await[..3], *"404");
        let too_long = "k".repeat(129);
        assert_eq!(pay(&too_long, 1).await[..3], *"400");
        assert_eq!(look_up(&too_long).await[..3], *"400");
        assert_eq!(pay("tea", 5).await, r#"201 {"balance":89995}"#);

        let booked: Vec<String> = entries.query("select reference from entries order by id").await?;
        assert_eq!(booked, ["rent", "tea"]);
        // The events of one payer arrive in order, so no other one follows that of the last payment.
        let read = "select array_agg(reference) from receipts having bool_or(reference = 'tea')";
        let row = eventually("the receipts", async || {
            sql.query_opt(read, &[]).await.transpose()
        })
        .await?;
        let mut receipts: Vec<String> = row.get(0);
        receipts.sort();
        assert_eq!(receipts, booked);
        Ok(())
    };
    tokio::select! {
        ended = roles => Err(format!("the roles have ended: {ended:?}").into()),
        checked = customer => checked,
    }
}
