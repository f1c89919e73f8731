//! Commits and promises whose reply is lost or misleading.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use unanimo_core::RequestHash;
use unanimo_harness::{PostgresServer, fresh_folder};
use unanimo_participant::shared_journal::Lookup;
use unanimo_participant::{Bytes, ResourceManager};
use unanimo_postgres::PostgresOptions;

use crate::cancelled_waits::try_vote;
use crate::reserving_processes::{reserve, start_process};
use crate::support::{World, commit, take_lamp, take_seat, transaction, yes};

/// A proxy that closes the connection instead of forwarding the server's reply to the first commit of a
/// reservation.
async fn drop_first_commit_reply(world: &World) -> PostgresOptions {
    let mut options = world.options();
    let config: tokio_postgres::Config = options.url.parse().unwrap();
    let server = config.get_ports()[0];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    options.url = options.url.replace(&format!(":{server}/"), &format!(":{port}/"));
    let has_lost = Arc::new(AtomicBool::new(false));
    tokio::spawn(async move {
        loop {
            let (client, _) = listener.accept().await.unwrap();
            let server = TcpStream::connect(("127.0.0.1", server)).await.unwrap();
            tokio::spawn(forward(client, server, Arc::clone(&has_lost)));
        }
    });
    options
}

async fn forward(mut client: TcpStream, mut server: TcpStream, has_lost: Arc<AtomicBool>) {
    let (mut request, mut answer) = ([0; 4096], [0; 4096]);
    let mut has_reserved = false;
    loop {
        tokio::select! {
            read = client.read(&mut request) => {
                let Ok(length @ 1..) = read else { return };
                server.write_all(&request[..length]).await.unwrap();
                let statement = String::from_utf8_lossy(&request[..length]);
                has_reserved |= statement.contains("execute unanimo_reserve (");
                let commits = has_reserved && statement.ends_with("commit\0");
                if commits && !has_lost.swap(true, Ordering::Relaxed) {
                    // The server replies only after the commit.
                    server.read_exact(&mut answer[..1]).await.unwrap();
                    return;
                }
            }
            read = server.read(&mut answer) => {
                let Ok(length @ 1..) = read else { return };
                if client.write_all(&answer[..length]).await.is_err() {
                    return;
                }
            }
        }
    }
}

#[tokio::test]
async fn a_reservation_is_looked_up_after_a_lost_reply() {
    let world = World::new("lost_answer").await;
    let manager = world.reserving_with(drop_first_commit_reply(&world).await).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    assert_eq!(world.lamps().await, (19, 0));
    commit(&manager, 1, redo).await;
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn a_shared_promise_survives_a_lost_reply() {
    let world = World::new("lost_shared_answer").await;
    let (manager, journal) = start_process(drop_first_commit_reply(&world).await, "127.0.0.1:1").await;
    reserve(&manager, 1, take_lamp()).await;
    let promise = journal.promise(transaction(1), RequestHash::NONE, Bytes::new());
    promise.await.unwrap_err();
    let found = journal.find(transaction(1)).await.unwrap();
    assert!(matches!(found, Lookup::Promised { .. }), "{found:?}");
    manager.commit(transaction(1), Bytes::new()).await.unwrap();
    assert_eq!(world.lamps().await, (19, 1));
}

/// The server defers a cancellation during a commit, and reports it after the commit, when it logs the
/// statement's duration.
#[tokio::test]
async fn a_cancelled_commit_leaves_nothing_after_an_abort() {
    async fn vote_and_abort(world: &World, manager: impl ResourceManager, operation: Bytes) {
        let cancel = "select count(pg_cancel_backend(pid)) > 0 from pg_stat_activity where state = 'active' and pid <> pg_backend_pid() \
                      and query ~ 'prepare transaction|execute unanimo_reserve ' and clock_timestamp() > query_start + '30 ms'";
        let mut cancelled = 0;
        // Repeated, because a cancellation may come too early or too late.
        for number in 1.. {
            let mut voting = std::pin::pin!(try_vote(&manager, number, operation.clone()));
            let redo = tokio::select! {
                redo = &mut voting => redo,
                () = world.wait_until(cancel) => {
                    cancelled += 1;
                    voting.await
                }
            };
            while manager.abort(transaction(number), redo.clone()).await.is_err() {}
            assert_eq!((world.count_prepared().await, world.lamps().await), (0, (20, 0)));
            assert!(number < 200, "no commit was cancelled");
            if cancelled == 3 {
                return;
            }
        }
    }
    let settings = [
        ("max_prepared_transactions", "400"),
        ("log_min_duration_statement", "0"),
        ("commit_delay", "100000"),
        ("commit_siblings", "0"),
    ];
    let server = PostgresServer::start(&fresh_folder(), &settings).unwrap();
    let world = World::at(&server.url("postgres"), "cancelled_commit").await;
    vote_and_abort(&world, world.preparing().await, take_seat(1)).await;
    vote_and_abort(&world, world.reserving().await, take_lamp()).await;
}
