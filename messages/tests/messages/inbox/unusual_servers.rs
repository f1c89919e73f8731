//! Consumers, sagas and the outbox on servers with an unusual `sql_mode`, packet limit or encoding.

use std::future::pending;
use std::sync::{Arc, LazyLock, Mutex};

use tokio::task::{JoinHandle, spawn_blocking};
use unanimo_harness::{Flavor, Log, MariaDbServer, eventually};
use unanimo_messages::saga::{Progress, Saga, Status, Step};
use unanimo_messages::{
    BoxError, Connection as _, Consumer, ConsumerOptions, DeadLetter, DeadLetters, Dialect, Event, Inbox,
    Message, Outbox, create_consumer_tables,
};
use unanimo_service_database::servers::{folder, url};
use unanimo_service_database::session::{Service, Session};
use unanimo_service_database::world::{World, message};

use super::broker::Broker;
use super::consumers::quick;
use super::crashing_database::CrashingSession;
use super::sagas::{Order, Shop, wait_for};

const PACKET: usize = 1 << 20;

/// MariaDB even if the server under test is MySQL, which lacks these modes.
static MARIADB: LazyLock<Mutex<MariaDbServer>> = LazyLock::new(|| {
    let settings = [
        ("sql-mode", "oracle,empty_string_is_null,strict_trans_tables"),
        ("max-allowed-packet", &PACKET.to_string()),
    ];
    Mutex::new(MariaDbServer::start_as(Flavor::MariaDb, &folder("unusual"), &settings).unwrap())
});

async fn on_mariadb(name: &str) -> World {
    let server = spawn_blocking(|| MARIADB.lock().unwrap().url("")).await.unwrap();
    let first = World::at(format!("{server}main"), Dialect::MariaDb).await;
    first.run(&format!("create database {name}")).await;
    with_tables(World::at(format!("{server}{name}"), Dialect::MariaDb).await).await
}

async fn in_latin1(name: &'static str) -> World {
    let first = World::at(url(Dialect::Postgres, "postgres").await, Dialect::Postgres).await;
    let create = format!("create database {name} template template0 encoding 'LATIN1' locale 'C'");
    first.run(&create).await;
    with_tables(World::at(url(Dialect::Postgres, name).await, Dialect::Postgres).await).await
}

async fn with_tables(world: World) -> World {
    create_consumer_tables(&mut world.connect().await).await.unwrap();
    world
}

/// A consumer whose handler fails for each message with the key 0, with the message's kind as its error.
fn consume(world: &World, broker: &Broker, name: &str) -> JoinHandle<()> {
    let handler = async |_: &mut Session, message: Message| -> Result<(), BoxError> {
        match &*message.key {
            "0" => Err(message.kind.replace("arrow", "→").into()),
            _ => Ok(()),
        }
    };
    // More attempts than those in memory, so that a stored letter is retried, too.
    let options = ConsumerOptions {
        attempts: 6,
        pause: std::time::Duration::from_micros(100),
        ..quick()
    };
    let consumer = Consumer::new(Inbox::new(name), broker.subscribe(), world.database.clone());
    tokio::spawn(consumer.options(options).run_in_transaction(handler, pending()))
}

fn failing(number: u64, kind: &str) -> Message {
    Message {
        kind: kind.to_owned(),
        ..message(number, 0)
    }
}

/// Waits until the message with this id waits for an operator.
async fn stopped(letters: &DeadLetters<Service>, id: &str) -> DeadLetter {
    eventually("a dead letter", async || {
        let mut list = letters.list(0, 10).await.unwrap().into_iter();
        list.find(|one| one.next_attempt.is_none() && one.message.as_ref().is_ok_and(|kept| kept.id == id))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_keep_empty_values_in_oracle_mode() {
    let (world, broker) = (on_mariadb("oracle_letters").await, Broker::default());
    let empty = Message {
        payload: Vec::new().into(),
        ..failing(1, "")
    };
    broker.send([empty, failing(2, "second"), message(3, 1)]);
    let running = consume(&world, &broker, "oracle");
    broker.until_empty().await;
    let letters = DeadLetters::new(world.database.clone());
    let letter = stopped(&letters, "1").await;
    let kept = letter.message.unwrap();
    assert_eq!((&*letter.error, &*kept.kind, kept.payload.len()), ("", "", 0));
    letters.discard(letter.number).await.unwrap();
    assert_eq!(stopped(&letters, "2").await.error, "second");
    assert_eq!(letters.retry_all("oracle").await.unwrap(), 1);
    running.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saga_finishes_in_oracle_mode_and_its_steps_keep_the_mode() {
    let shop = Shop::start(on_mariadb("oracle_sagas").await).await;
    let look = async |sql: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
        let rows = sql.query("select 1 from dual where '' is null", &[]).await?;
        order.log.push(rows.len().to_string());
        Ok(Progress::Done)
    };
    let saga = Saga::new("oracle").step(Step::new("first", look));
    let saga = Arc::new(saga.step(Step::new("second", look)));
    let running = shop.run(&saga, "oracle", shop.database(), quick());
    shop.begin(&saga, "1").await;
    let sagas = shop.sagas("oracle");
    assert_eq!(wait_for(&sagas, "1", Status::Finished).await, ["1", "1"]);
    assert_eq!(sagas.list(Status::Finished, "", 10).await.unwrap().len(), 1);
    running.abort();
}

/// Sends a message that the server cannot take, and returns the error.
async fn send_error(world: &World, key: &str, payload: &[u8]) -> String {
    let mut sql = world.connect().await;
    Outbox::create_tables(&mut sql).await.unwrap();
    sql.begin().await.unwrap();
    let (outbox, kind) = (Outbox::new("orders"), "OrderPlaced");
    let sent = outbox.send(&mut sql, Event { key, kind, payload }).await;
    sent.unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_beyond_the_packet_limit_is_reported_and_not_lost() {
    let log = Log::of_process();
    let (world, broker) = (on_mariadb("packet_limit").await, Broker::default());
    let remedy = "max_allowed_packet. Raise that setting";
    let error = send_error(&world, "a", &vec![0; PACKET]).await;
    assert!(error.contains(remedy), "{error}");

    broker.send([Message {
        payload: vec![0; PACKET].into(),
        ..failing(1, "large")
    }]);
    let running = consume(&world, &broker, "packet_limit");
    log.wait_for(&["cannot store a message", "packet_limit", remedy])
        .await;
    assert_eq!(broker.len(), 1);
    running.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_characters_that_the_encoding_lacks_are_refused() {
    let (world, broker) = (in_latin1("latin1").await, Broker::default());
    let error = send_error(&world, "安", b"").await;
    assert!(
        error.contains("server_encoding is \"LATIN1\"") && error.contains("UTF8"),
        "{error}"
    );

    broker.send([failing(1, "arrow")]);
    let running = consume(&world, &broker, "latin1");
    let letters = DeadLetters::new(world.database.clone());
    assert_eq!(stopped(&letters, "1").await.error, "\\u{2192}");
    // While a key is blocked, the consumer looks up the key of each message.
    broker.send([Message {
        key: "安".to_owned(),
        ..message(2, 1)
    }]);
    broker.until_empty().await;
    running.abort();
}
