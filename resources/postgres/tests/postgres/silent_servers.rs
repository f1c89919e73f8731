//! Servers that neither answer nor close their connections.

use std::net::TcpListener;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::net::TcpSocket;
use tokio::time::{advance, pause};
use unanimo_harness::Proxy;
use unanimo_participant::ResourceManager as _;
use unanimo_postgres::Postgres;

use crate::per_database::silence_for_a_minute;
use crate::support::{TIMEOUT, World, commit, take_seat, transaction, yes};

#[tokio::test]
async fn a_frozen_host_does_not_block_the_next_one() {
    let world = World::new("frozen_host").await;
    // The kernel completes the TCP handshake, although the listener never accepts.
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut options = world.options();
    let url = options
        .url
        .replace('@', &format!("@{},", frozen.local_addr().unwrap()));
    options.url = format!("{url}&target_session_attrs=read-write");
    let postgres = world.preparing_with(options).await;
    commit(&postgres, 1, yes(&postgres, 1, take_seat(1)).await).await;
    assert_eq!(world.taken().await, [1]);
}

#[tokio::test]
async fn an_unreachable_host_does_not_hide_the_error_of_another() {
    let world = World::new("unreachable_host").await;
    // A socket that is bound but does not listen refuses connections.
    let down = TcpSocket::new_v4().unwrap();
    down.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let mut options = world.options();
    let hosts = format!(",{}/misspelled?", down.local_addr().unwrap());
    options.url = options.url.replace("/postgres?", &hosts);
    let error = Postgres::connect_with(options).await.err().unwrap().to_string();
    assert!(error.contains("\"misspelled\" does not exist"), "{error}");
    let port = down.local_addr().unwrap().port();
    assert!(
        error.contains(&format!("127.0.0.1 port {port}: error connecting")),
        "{error}"
    );
}

#[tokio::test]
async fn a_begin_without_a_reply_is_not_reported_as_a_slow_operation() {
    let world = World::new("silent_begin").await;
    let (proxy, url) = Proxy::for_url(&world.url).await;
    let mut options = world.options();
    options.url = url;
    let postgres = world.preparing_with(options).await;
    // Returns a connection to the pool, so that the next operation needs neither a login nor a probe.
    postgres.prepare(transaction(1), take_seat(1)).await.unwrap();
    postgres.abort(transaction(1), None).await.unwrap();
    let mut preparing = Box::pin(postgres.prepare(transaction(2), take_seat(2)));
    assert!(preparing.as_mut().now_or_never().is_none());
    silence_for_a_minute(&proxy).await;
    let error = preparing.await.unwrap_err().to_string();
    assert!(error.contains("did not begin the SQL transaction"), "{error}");
}

/// The login cannot complete, because the test polls it only twice.
#[tokio::test]
async fn the_wait_for_a_connection_and_the_login_share_one_deadline() {
    let world = World::new("one_deadline").await;
    let mut options = world.options();
    options.connections = 1;
    let postgres = world.preparing_with(options).await;
    pause();
    let mut first = Box::pin(postgres.prepare(transaction(1), take_seat(1)));
    let mut second = Box::pin(postgres.prepare(transaction(2), take_seat(2)));
    assert!(first.as_mut().now_or_never().is_none());
    assert!(second.as_mut().now_or_never().is_none());
    advance(TIMEOUT - Duration::from_secs(1)).await;
    // Closes the only connection, so the second operation has to log in.
    drop(first);
    assert!(second.as_mut().now_or_never().is_none());
    advance(Duration::from_secs(2)).await;
    let ended = second.now_or_never().expect("the call must end at its deadline");
    let error = ended.unwrap_err().to_string();
    assert!(error.contains("cannot connect to PostgreSQL within"), "{error}");
}
