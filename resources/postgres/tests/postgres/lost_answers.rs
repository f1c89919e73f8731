//! Connections that break while a reservation is committed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use unanimo_core::RequestHash;
use unanimo_participant::shared_journal::Lookup;
use unanimo_participant::{Bytes, ResourceManager as _};
use unanimo_postgres::PostgresOptions;

use crate::reservations::take_lamp;
use crate::reserving_processes::{reserve, start_process};
use crate::support::{World, commit, transaction, yes};

/// A proxy that closes the connection instead of forwarding the server's reply to the first commit of a reservation.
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
    loop {
        tokio::select! {
            read = client.read(&mut request) => {
                let Ok(length @ 1..) = read else { return };
                server.write_all(&request[..length]).await.unwrap();
                let statement = String::from_utf8_lossy(&request[..length]);
                let commits = statement.contains("unanimo_reservations") && statement.ends_with("; commit\0");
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
    let world = World::with_stock("lost_answer").await;
    let manager = world.reserving_with(drop_first_commit_reply(&world).await).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    assert_eq!(world.lamps().await, (19, 0));
    commit(&manager, 1, redo).await;
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn a_shared_promise_survives_a_lost_reply() {
    let world = World::with_stock("lost_shared_answer").await;
    let (manager, journal) = start_process(drop_first_commit_reply(&world).await, "127.0.0.1:1").await;
    reserve(&manager, 1, take_lamp()).await;
    let promise = journal.promise(transaction(1), RequestHash::NONE, Bytes::new());
    promise.await.unwrap_err();
    let found = journal.find(transaction(1)).await.unwrap();
    assert!(matches!(found, Lookup::Promised { .. }), "{found:?}");
    manager.commit(transaction(1), Bytes::new()).await.unwrap();
    assert_eq!(world.lamps().await, (19, 1));
}
