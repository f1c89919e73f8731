//! Temporary outages and crashes of the database.

use http::header::RETRY_AFTER;
use tokio::task::block_in_place;
use unanimo_harness::{AbsentStandby, MariaDbServer, PostgresServer, Proxy};
use unanimo_http::Dialect;
use unanimo_service_database::servers::folder;
use unanimo_service_database::session::Service;
use unanimo_service_database::world::World;

use crate::shop::{Shop, long_timeouts, order, send};

#[tokio::test(flavor = "multi_thread")]
async fn without_its_database_a_service_asks_for_a_retry() {
    for mut world in World::both("outage").await {
        let (network, url) = Proxy::for_url(&world.url).await;
        world.database = Service::new(&url).await;
        let shop = Shop::new(world).await;
        let process = shop.start(long_timeouts());
        let before = send(&process, order(1, "succeed")).await;
        assert_eq!(before.status, 201, "{before:?}");

        let service = process.clone();
        let interrupted = tokio::spawn(async move { send(&service, order(2, "wait")).await });
        shop.waiting.acquire().await.unwrap().forget();
        network.set_up(false);
        shop.resume.add_permits(1);
        for answer in [
            interrupted.await.unwrap(),
            send(&process, order(2, "wait")).await,
            send(&process, order(1, "succeed")).await,
        ] {
            assert_eq!(answer.status, 503, "{answer:?}");
            assert_eq!(answer.headers[RETRY_AFTER], "1");
        }

        network.set_up(true);
        assert_eq!(send(&process, order(1, "succeed")).await, before);
        assert_eq!(send(&process, order(2, "wait")).await.status, 201);
        assert_eq!(shop.orders().await, [2, 2]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replayed_response_survives_a_database_crash() {
    let start =
        || MariaDbServer::start_without_background_flush(env!("CARGO_TARGET_TMPDIR").as_ref(), "repeated");
    let mut server = block_in_place(start).unwrap();
    let shop = Shop::new(World::at(server.url("main"), Dialect::MariaDb).await).await;
    let one_connection = unanimo_http::IdempotencyOptions {
        connections: 1,
        ..long_timeouts()
    };
    let processes = [shop.start(one_connection), shop.start(long_timeouts())];
    // Simulates a commit that is visible, but not durable. The connection is open by then, because a login
    // would refuse the setting.
    assert_eq!(send(&processes[0], order(0, "reject")).await.status, 400);
    let set = "set global innodb_flush_log_at_trx_commit =";
    shop.world.run(&format!("{set} 0")).await;
    let first = send(&processes[0], order(1, "succeed")).await;
    shop.world.run(&format!("{set} 1")).await;
    assert_eq!(send(&processes[1], order(1, "succeed")).await, first);

    block_in_place(|| server.restart()).unwrap();
    assert_eq!(send(&processes[1], order(1, "succeed")).await, first);
    assert_eq!(shop.orders().await, [1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_survives_a_crash_despite_asynchronous_commits() {
    let settings = [("synchronous_commit", "off"), ("wal_writer_delay", "10s")];
    let mut server = block_in_place(|| PostgresServer::start(&folder("asynchronous"), &settings)).unwrap();
    let shop = Shop::new(World::at(server.url("postgres"), Dialect::Postgres).await).await;
    shop.world.run("checkpoint").await;
    let process = shop.start(long_timeouts());
    let mut answers = Vec::new();
    // Sends several orders, because the first commit wakes the server's WAL writer, which may flush even an
    // asynchronous commit.
    for number in 0..5 {
        answers.push(send(&process, order(number, "succeed")).await);
    }
    block_in_place(|| server.restart()).unwrap();
    for (number, answer) in (0..).zip(answers) {
        assert_eq!(send(&process, order(number, "succeed")).await, answer);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_replaces_a_connection_that_has_become_read_only() {
    let server = block_in_place(|| PostgresServer::start(&folder("demoted"), &[])).unwrap();
    let shop = Shop::new(World::at(server.url("postgres"), Dialect::Postgres).await).await;
    let process = shop.start(long_timeouts());
    assert_eq!(send(&process, order(1, "succeed")).await.status, 201);
    let mut admin = shop.world.connect().await;
    admin
        .run("set default_transaction_read_only = off")
        .await
        .unwrap();
    let is_demoted =
        "select count(*) from pg_settings where name = 'default_transaction_read_only' and setting = 'on'";
    // The old primary of a switchover must not even replay its responses, which are stale.
    for (setting, demoted, statuses) in [("on", 1, [503, 503]), ("off", 0, [201, 201])] {
        admin
            .run(&format!(
                "alter system set default_transaction_read_only = {setting}"
            ))
            .await
            .unwrap();
        admin.run("select pg_reload_conf()").await.unwrap();
        shop.world.wait_for(demoted, is_demoted).await;
        for (number, status) in (1..).zip(statuses) {
            assert_eq!(send(&process, order(number, "succeed")).await.status, status);
        }
    }
    assert_eq!(shop.orders().await, [2, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_the_synchronous_standby_lacks_is_not_sent() {
    let server = block_in_place(|| PostgresServer::start(&folder("standby"), &[])).unwrap();
    let shop = Shop::new(World::at(server.url("postgres"), Dialect::Postgres).await).await;
    let process = shop.start(long_timeouts());
    let standby = AbsentStandby::require(&server.url("postgres")).await;
    for _ in 0..2 {
        let answer = standby.cancel_waits(send(&process, order(1, "succeed"))).await;
        assert_eq!(answer.status, 503, "{answer:?}");
    }
    standby.remove().await;
    assert_eq!(send(&process, order(1, "succeed")).await.status, 201);
    assert_eq!(shop.orders().await, [1, 1]);
}
