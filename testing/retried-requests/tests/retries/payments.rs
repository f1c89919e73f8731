//! The payments example: a wallet on PostgreSQL, a ledger on MariaDB, and a consumer of the wallet's events.

use std::collections::HashMap;

use redis::Value;
use unanimo::mariadb::Connector;
use unanimo::mariadb::mysql_async::{Row, prelude::Queryable as _};
use unanimo_harness::{MariaDbServer, Process, RedisServer, fresh_folder};

use crate::audit::{audit, rows};
use crate::deployment::{Deployment, connect};
use crate::kills::run_with_kills;
use crate::load::Load;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_has_one_answer_one_effect_and_one_event_despite_kills() {
    let mariadb = MariaDbServer::start(&fresh_folder(), &[]).unwrap();
    let redis = RedisServer::start(&fresh_folder(), &[]).unwrap();
    let mut deployment = Deployment::new("payments");
    let (wallet, ledger) = (deployment.wallet().await, mariadb.url("main"));
    let schema = include_str!("../../../../examples/payments/schema/receipts.sql");
    let receipts = deployment.database("receipts", schema).await;
    let connector = Connector::new(&ledger, None, None).unwrap();
    let schema = include_str!("../../../../examples/payments/schema/ledger.sql");
    connector
        .connect()
        .await
        .unwrap()
        .query_drop(schema)
        .await
        .unwrap();

    let [api, wallet_address, ledger_address] = [(); 3].map(|()| deployment.address());
    let folder = deployment.cluster.data(Process::Service("ledger"));
    deployment.start("api", &[&api]);
    deployment.start("wallet", &[&wallet_address, &wallet, &redis.url()]);
    deployment.start("ledger", &[&ledger_address, &ledger, folder.to_str().unwrap()]);
    deployment.start("receipts", &[&receipts, &redis.url()]);

    let load = Load::new(&api);
    run_with_kills(&mut deployment, &load, &["wallet", "ledger"], &["receipts"]).await;
    for (mut payment, answer) in load.answers().into_iter().step_by(5) {
        payment.cents += 1;
        assert_eq!(load.post(&payment).await.0, 422, "{payment:?} under a used key");
        assert_eq!(load.look_up(&payment.reference).await, answer, "{payment:?}");
    }

    deployment.wait_until_settled().await;
    let mut entries = connector.connect().await.unwrap();
    let is_settled = async || entries.query::<Row, _>("xa recover").await.unwrap().is_empty();
    deployment.wait_until("MariaDB holds no branch", is_settled).await;
    wait_for_events(&mut deployment, &wallet, &redis.url()).await;
    let entries = entries
        .query("select reference, cents from entries")
        .await
        .unwrap();
    let receipts = rows(&receipts, "select reference, cents from receipts").await;
    audit(
        &load,
        &wallet,
        &[("the ledger", entries), ("the receipts", receipts)],
    )
    .await;
}

/// Waits until no event is on its way, so that the audit would also see the effect of a copy.
async fn wait_for_events(deployment: &mut Deployment, wallet: &str, redis: &str) {
    let (sql, outbox) = (connect(wallet).await, "select from unanimo_outbox limit 1");
    let is_empty = async || sql.query(outbox, &[]).await.unwrap().is_empty();
    deployment.wait_until("the outbox is empty", is_empty).await;

    let redis = redis::Client::open(redis).unwrap();
    let mut redis = redis.get_connection().unwrap();
    let is_consumed = async || {
        let groups = redis::cmd("XINFO").arg(&["GROUPS", "payments"]).query(&mut redis);
        let groups: Vec<HashMap<String, Value>> = groups.unwrap();
        matches!(&groups[..], [group] if group["lag"] == Value::Int(0) && group["pending"] == Value::Int(0))
    };
    deployment
        .wait_until("all events are acknowledged", is_consumed)
        .await;
}
