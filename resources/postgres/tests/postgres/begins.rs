//! An operation runs only after the server has confirmed its `begin` and its branch's lock.
//!
//! A cancel request can fail a `begin` only within microseconds, so a proxy causes the failure instead.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use unanimo_participant::{Preparation, ResourceError, ResourceManager as _};
use unanimo_postgres::{Postgres, PostgresOptions, Sql};

use crate::support::{Script, World, journal_of, run, take_seat, transaction};

/// The faults of a proxy.
#[derive(Default)]
struct Faults {
    corrupts_begin: AtomicBool,
    /// After a change, each open connection is closed at its next request.
    resets: watch::Sender<()>,
}

/// Options that connect through a proxy.
async fn through_proxy(world: &World) -> (PostgresOptions, Arc<Faults>) {
    let server = world.url.split(['@', '/']).nth(3).unwrap().to_owned();
    let (proxy, mut options) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), world.options());
    options.url = world
        .url
        .replace(&server, &proxy.local_addr().unwrap().to_string());
    let faults = Arc::<Faults>::default();
    let shared = Arc::clone(&faults);
    tokio::spawn(async move {
        while let Ok((client, _)) = proxy.accept().await {
            tokio::spawn(forward(client, server.clone(), Arc::clone(&shared)));
        }
    });
    (options, faults)
}

async fn forward(mut client: TcpStream, server: String, faults: Arc<Faults>) -> io::Result<()> {
    const BEGIN: &[u8] = b"begin read write; execute unanimo_lock";
    let resets = faults.resets.subscribe();
    let mut server = TcpStream::connect(server).await?;
    let ((mut requests, mut to_client), (mut replies, mut to_server)) = (client.split(), server.split());
    let forwarding = async {
        let mut buffer = vec![0; 64 * 1024];
        while let length @ 1.. = requests.read(&mut buffer).await? {
            if resets.has_changed().unwrap() {
                break;
            }
            let bytes = &mut buffer[..length];
            if faults.corrupts_begin.load(Ordering::Relaxed)
                && let Some(at) = bytes.windows(BEGIN.len()).position(|window| window == BEGIN)
            {
                bytes[at] = b'x';
            }
            to_server.write_all(bytes).await?;
        }
        Ok(())
    };
    tokio::select! {
        forwarded = forwarding => forwarded,
        copied = copy(&mut replies, &mut to_client) => copied.map(drop),
    }
}

/// A process without a data folder, with one connection for operations, and the number of operations that it
/// has started.
async fn start(mut options: PostgresOptions) -> (Postgres, Arc<AtomicU32>) {
    (options.shares_journal, options.connections) = (true, 1);
    let (runs, postgres) = (Arc::<AtomicU32>::default(), Postgres::connect_with(options).await);
    let counted = Arc::clone(&runs);
    let postgres = postgres
        .unwrap()
        .operation(async move |sql: &mut Sql, script: Script| {
            counted.fetch_add(1, Ordering::Relaxed);
            run(sql, script).await
        });
    journal_of(&postgres).await;
    (postgres, runs)
}

#[tokio::test]
async fn no_operation_starts_after_a_failed_begin() {
    let world = World::new("begin_failed").await;
    let (options, faults) = through_proxy(&world).await;
    let (service, runs) = start(options).await;
    faults.corrupts_begin.store(true, Ordering::Relaxed);
    let error = service.prepare(transaction(1), take_seat(1)).await.unwrap_err();
    assert!(error.to_string().contains("syntax error"), "{error}");
    assert_eq!(runs.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn no_operation_starts_while_another_process_holds_its_branch() {
    let world = World::new("begin_held").await;
    let ((holder, _), (other, runs)) = (start(world.options()).await, start(world.options()).await);
    holder.prepare(transaction(1), take_seat(1)).await.unwrap();
    let error = other.prepare(transaction(1), take_seat(1)).await.unwrap_err();
    assert_eq!(error.to_string(), ResourceError::elsewhere().to_string());
    assert_eq!(runs.load(Ordering::Relaxed), 0);
    holder.abort(transaction(1), None).await.unwrap();
    let vote = other.prepare(transaction(1), take_seat(1)).await;
    assert!(matches!(vote, Ok(Preparation::Yes { .. })), "{vote:?}");
}

#[tokio::test]
async fn idle_connections_that_were_reset_fail_no_operation() {
    let world = World::new("begin_reset").await;
    let (options, faults) = through_proxy(&world).await;
    let (service, runs) = start(options).await;
    service.prepare(transaction(1), take_seat(1)).await.unwrap();
    service.abort(transaction(1), None).await.unwrap();
    faults.resets.send_replace(());
    let vote = service.prepare(transaction(2), take_seat(2)).await;
    assert!(matches!(vote, Ok(Preparation::Yes { .. })), "{vote:?}");
    assert_eq!(runs.load(Ordering::Relaxed), 2);
}
