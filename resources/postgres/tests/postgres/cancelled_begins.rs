//! A cancel request can fail a `begin` before it takes effect. The operation must then not run, because its SQL would autocommit.
//!
//! The window for such a request lasts microseconds, so a proxy causes the failure instead.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use unanimo_core::RequestHash;
use unanimo_participant::ResourceManager as _;

use crate::support::{World, journal_of, take_seat, transaction};

/// The start of a branch's SQL transaction.
const BEGIN: &[u8] = b"begin; execute unanimo_";

/// Forwards a connection, and turns the `begin` of each branch into a syntax error.
async fn forward(mut client: TcpStream, server: String) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    let ((mut requests, mut to_client), (mut replies, mut to_server)) = (client.split(), server.split());
    let forwarding = async {
        let mut buffer = vec![0; 64 * 1024];
        while let length @ 1.. = requests.read(&mut buffer).await? {
            if let Some(at) = buffer[..length]
                .windows(BEGIN.len())
                .position(|text| text == BEGIN)
            {
                buffer[at] = b'x';
            }
            to_server.write_all(&buffer[..length]).await?;
        }
        to_server.shutdown().await
    };
    tokio::try_join!(forwarding, copy(&mut replies, &mut to_client)).map(drop)
}

#[tokio::test]
async fn an_operation_has_no_effect_if_its_begin_fails() {
    let world = World::new("cancelled_begins").await;
    let server = world.url.split(['@', '/']).nth(3).unwrap().to_owned();
    let (proxy, mut options) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), world.options());
    options.url = world
        .url
        .replace(&server, &proxy.local_addr().unwrap().to_string());
    options.shares_journal = true;
    tokio::spawn(async move {
        while let Ok((client, _)) = proxy.accept().await {
            tokio::spawn(forward(client, server.clone()));
        }
    });
    let postgres = world.start_with(options).await;
    let journal = journal_of(&postgres).await;
    // Only the second branch tries to write an early record.
    journal.announce(transaction(2), RequestHash::NONE, &|| "record".into());
    for (number, seat) in [(1, 1), (2, 2)] {
        let error = postgres
            .prepare(transaction(number), take_seat(seat))
            .await
            .unwrap_err();
        assert!(error.to_string().contains("syntax error"), "{error}");
        assert_eq!(world.taken().await, [0; 0]);
    }
}
