//! The SQL of an operation is pipelined behind its `begin`, and has no effect unless the server confirms that
//! `begin` and the branch's lock.
//!
//! A cancel request can fail a `begin` only within microseconds, so a proxy causes the failure instead.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager as _};
use unanimo_postgres::{Postgres, PostgresOptions};

use crate::support::{Script, World, journal_of, run, take_seat, transaction};

/// The faults of a proxy.
#[derive(Default)]
struct Faults {
    corrupts_begin: AtomicBool,
    /// Passes the next `begin` on, and then closes only the client's side of its connection.
    abandons_begin: AtomicBool,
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
            let begin = bytes.windows(BEGIN.len()).position(|window| window == BEGIN);
            if let Some(at) = begin.filter(|_| faults.corrupts_begin.load(Ordering::Relaxed)) {
                bytes[at] = b'x';
            }
            to_server.write_all(bytes).await?;
            if begin.is_some() && faults.abandons_begin.swap(false, Ordering::Relaxed) {
                return Ok(true);
            }
        }
        io::Result::Ok(false)
    };
    let is_abandoned = tokio::select! {
        forwarded = forwarding => forwarded?,
        copied = copy(&mut replies, &mut to_client) => copied.map(|_| false)?,
    };
    if is_abandoned {
        // The session has the branch's lock once it has replied.
        server.readable().await?;
        drop(client);
        copy(&mut server, &mut tokio::io::sink()).await?;
    }
    Ok(())
}

/// A process without a data folder, with one connection for operations.
async fn start(mut options: PostgresOptions) -> Postgres {
    (options.shares_journal, options.connections) = (true, 1);
    let postgres = Postgres::connect_with(options).await.unwrap().operation(run);
    journal_of(&postgres).await;
    postgres
}

/// A world with the sequence of [`counted`].
async fn counting_world(name: &str) -> World {
    let world = World::new(name).await;
    world.run("create sequence runs").await;
    world
}

/// An operation that the driver sends at once, and whose runs no rollback hides.
fn counted(more: &str) -> Bytes {
    let statements = format!("select nextval('runs'); {more}");
    Script::new(&[&statements]).ignoring_errors().bytes()
}

async fn count_runs(world: &World) -> i64 {
    let count = "select case when is_called then last_value else 0 end from runs";
    world.client.query_one(count, &[]).await.unwrap().get(0)
}

#[tokio::test]
async fn an_operation_has_no_effect_after_a_failed_begin() {
    let world = counting_world("begin_failed").await;
    let (options, faults) = through_proxy(&world).await;
    let service = start(options).await;
    faults.corrupts_begin.store(true, Ordering::Relaxed);
    let error = service.prepare(transaction(1), counted("")).await.unwrap_err();
    assert!(error.to_string().contains("syntax error"), "{error}");
    let ended =
        "select not exists (select from pg_stat_activity where application_name ~ '/begin_failed/.*/')";
    world.wait_until(ended).await;
    assert_eq!(count_runs(&world).await, 0);
}

#[tokio::test]
async fn an_operation_has_no_effect_while_another_process_holds_its_branch() {
    let world = counting_world("begin_held").await;
    let (holder, other) = (start(world.options()).await, start(world.options()).await);
    holder.prepare(transaction(1), take_seat(1)).await.unwrap();
    let litter = Script::new(&["rollback; set search_path = public"]).bytes();
    for operation in [counted(""), litter] {
        let error = other.prepare(transaction(1), operation).await.unwrap_err();
        assert_eq!(error.to_string(), ResourceError::elsewhere().to_string());
    }
    assert_eq!(count_runs(&world).await, 0);
    holder.abort(transaction(1), None).await.unwrap();
    let vote = other.prepare(transaction(1), take_seat(1)).await;
    assert!(matches!(vote, Ok(Preparation::Yes { .. })), "{vote:?}");
}

#[tokio::test]
async fn idle_connections_that_were_reset_fail_no_operation() {
    let world = counting_world("begin_reset").await;
    let (options, faults) = through_proxy(&world).await;
    let service = start(options).await;
    service.prepare(transaction(1), counted("")).await.unwrap();
    service.abort(transaction(1), None).await.unwrap();
    faults.resets.send_replace(());
    let vote = service.prepare(transaction(2), counted("")).await;
    assert!(matches!(vote, Ok(Preparation::Yes { .. })), "{vote:?}");
    assert_eq!(count_runs(&world).await, 2);
}

#[tokio::test]
async fn an_operation_whose_begin_got_no_reply_does_not_block_its_next_run() {
    let world = counting_world("begin_unanswered").await;
    let (options, faults) = through_proxy(&world).await;
    let service = start(options).await;
    service.prepare(transaction(1), take_seat(1)).await.unwrap();
    service.abort(transaction(1), None).await.unwrap();
    faults.abandons_begin.store(true, Ordering::Relaxed);
    let vote = service.prepare(transaction(2), take_seat(2)).await;
    assert!(matches!(vote, Ok(Preparation::Yes { .. })), "{vote:?}");
}
