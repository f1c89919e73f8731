//! Requests whose clients time out or disconnect.

use std::time::{Duration, Instant};

use http::header::RETRY_AFTER;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::block_in_place;
use unanimo_harness::MariaDbServer;
use unanimo_http::{Dialect, IdempotencyOptions};
use unanimo_service_database::servers::folder;
use unanimo_service_database::world::World;

use crate::guarantees::drop_at_each_await;
use crate::kills::{kill_while_serving, serve_as_child};
use crate::shop::{Shop, long_timeouts, order, send};

#[tokio::test(flavor = "multi_thread")]
async fn a_duplicate_is_refused_while_the_original_is_in_flight() {
    let dirty_reads = [("transaction-isolation", "read-uncommitted")];
    let server = block_in_place(|| MariaDbServer::start(&folder("dirty_reads"), &dirty_reads)).unwrap();
    let dirty = Shop::new(World::at(server.url("main"), Dialect::MariaDb).await).await;
    for shop in Shop::both("in_progress").await.into_iter().chain([dirty]) {
        for (number, wait) in [(1, Duration::ZERO), (2, Duration::from_secs(1))] {
            let options = IdempotencyOptions {
                wait,
                ..long_timeouts()
            };
            let processes = [shop.start(options.clone()), shop.start(options)];
            let process = processes[0].clone();
            let first = tokio::spawn(async move { send(&process, order(number, "wait")).await });
            shop.waiting.acquire().await.unwrap().forget();
            for process in &processes {
                let begun = Instant::now();
                let refused = send(process, order(number, "wait")).await;
                assert!(begun.elapsed() >= wait / 2, "{wait:?}: {refused:?}");
                assert_eq!(refused.status, 409, "{refused:?}");
                assert_eq!(refused.headers[RETRY_AFTER], "1");
            }
            shop.resume.add_permits(1);
            let first = first.await.unwrap();
            assert_eq!(first.status, 201);
            for process in &processes {
                assert_eq!(send(process, order(number, "wait")).await, first);
            }
            assert_eq!(shop.orders().await, [number, number]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_can_be_dropped_at_each_await() {
    for shop in Shop::both("dropped").await {
        drop_at_each_await(&shop, 100).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_process_can_be_killed_while_it_serves() {
    serve_as_child().await;
    let again = [
        "--exact",
        "interruptions::the_process_can_be_killed_while_it_serves",
    ];
    for shop in Shop::both("killed").await {
        kill_while_serving(&shop, 8, &again).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_disconnect_cancels_its_request() {
    for shop in Shop::both("hang_up").await {
        let process = shop.start(long_timeouts());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let served = process.clone();
        tokio::spawn(async move { axum::serve(listener, served).await });
        let mut client = TcpStream::connect(address).await.unwrap();
        let request = "POST /orders/1/wait HTTP/1.1\r\nhost: shop\r\nx-user: ann\r\nidempotency-key: \"1\"\r\ncontent-length: 0\r\n\r\n";
        client.write_all(request.as_bytes()).await.unwrap();
        shop.waiting.acquire().await.unwrap().forget();
        drop(client);
        let again = send(&process, order(1, "wait")).await;
        assert_eq!(again.status, 201, "{again:?}");
        assert_eq!(shop.orders().await, [1, 1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_request_leaves_no_session_behind() {
    for shop in Shop::both("abandoned").await {
        let world = &shop.world;
        world.run("create table stock (number bigint)").await;
        world.run("insert into stock values (1)").await;
        let mut holder = world.connect().await;
        holder.run("start transaction").await.unwrap();
        holder.run("update stock set number = 2").await.unwrap();
        let waiting = match world.dialect {
            Dialect::Postgres => {
                "select count(*) from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
            }
            Dialect::MariaDb => {
                "select count(*) from information_schema.processlist where db = database() and info like 'update stock%'"
            }
        };
        let process = shop.start(IdempotencyOptions {
            time_limit: Duration::from_secs(3600),
            ..long_timeouts()
        });
        let request = tokio::spawn(async move { send(&process, order(1, "lock")).await });
        world.wait_for(1, waiting).await;
        request.abort();
        world.wait_for(0, waiting).await;
        assert_eq!(shop.orders().await, [0, 0]);
    }
}
