//! Messages that the broker refuses, and dead letters of a consumer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;
use unanimo_harness::wait_until;
use unanimo_messages::{
    BoxError, Connection as _, Consumer, ConsumerOptions, Database as _, Dialect, Event, Inbox, Message,
    Outbox,
};
use unanimo_service_database::servers::TIMEOUT;
use unanimo_service_database::world::World;

use crate::program::{RelayProcess, run};
use crate::server::{create_stream, subscribe};

const TOPIC: &str = "orders";

/// A consumer that fails on the payload `lamp` until `is_repaired` is set.
struct Billing {
    is_repaired: Arc<AtomicBool>,
    handled: UnboundedReceiver<String>,
}

impl Billing {
    fn start(world: &World) -> Self {
        let (sender, handled) = unbounded_channel();
        let is_repaired = Arc::new(AtomicBool::new(false));
        let inbox = Inbox::new("billing");
        let (database, marks, can_bill) = (world.database.clone(), inbox.clone(), Arc::clone(&is_repaired));
        let handler = async move |message: Message| -> Result<(), BoxError> {
            if message.payload == "lamp" && !can_bill.load(Ordering::Relaxed) {
                return Err("lamps have \u{1b}[31mno price".into());
            }
            let mut session = database.connect().await?;
            session.begin().await?;
            let is_new = marks.once(&mut session, &message).await?;
            session.commit().await?;
            if is_new {
                sender.send(String::from_utf8(message.payload.to_vec())?)?;
            }
            Ok(())
        };
        let consumer_options = ConsumerOptions {
            attempts: 1,
            ..ConsumerOptions::default()
        };
        let subscriber = subscribe(TOPIC, "billing");
        let consumer = Consumer::new(inbox, subscriber, world.database.clone()).options(consumer_options);
        // The task ends with the test.
        tokio::spawn(consumer.run(handler, std::future::pending()));
        Self { is_repaired, handled }
    }

    async fn next(&mut self) -> String {
        timeout(TIMEOUT, self.handled.recv()).await.unwrap().unwrap()
    }
}

/// The output of `list --json`.
pub(crate) async fn list(database: &str) -> Vec<Value> {
    let ended = run(database, &["list", "--json"]).await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let lines = ended.output.lines();
    lines.map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_retry_a_dead_letter_and_drop_a_refused_message() {
    let world = World::new(Dialect::Postgres, "letters").await;
    // The server trusts local connections, and ignores the password.
    let database = world.url.replace("postgres@", "postgres:hidden@");
    let mut sql = world.connect().await;
    Outbox::create_tables(&mut sql).await.unwrap();
    create_stream(TOPIC).await;
    let relay = RelayProcess::start(&database);
    relay.hang_up().await;
    let mut billing = Billing::start(&world);

    let too_large = "x".repeat(2_000_000);
    sql.begin().await.unwrap();
    for (key, payload) in [("a", "lamp"), ("a", "chair"), ("b", &too_large), ("b", "table")] {
        let payload = payload.as_bytes();
        let event = Event {
            key,
            kind: "OrderPlaced",
            payload,
        };
        Outbox::new(TOPIC).send(&mut sql, event).await.unwrap();
    }
    sql.commit().await.unwrap();
    wait_until("two letters, each with a message behind it", async || {
        let letters = list(&database).await;
        letters.len() == 2 && letters.iter().all(|letter| letter["waiting"] == 1)
    })
    .await;
    let letters = list(&database).await;
    let [dead, refused] = [0, 1].map(|index| letters[index]["id"].as_str().unwrap());
    assert_eq!(
        (&letters[0]["consumer"], &letters[0]["attempts"]),
        (&"billing".into(), &1.into())
    );
    assert_eq!(
        (&letters[1]["consumer"], &letters[1]["key"]),
        (&Value::Null, &"b".into())
    );
    let text = run(&database, &["list"]).await.output;
    assert!(
        text.starts_with("ID ") && text.contains("lamps have \\u{1b}[31mno price"),
        "{text}"
    );
    assert!(
        text.contains("larger than NATS accepts") && !text.contains('\u{1b}'),
        "{text}"
    );

    let text = run(&database, &["show", dead]).await.output;
    assert!(text.contains(&format!("unanimo messages retry {dead}")), "{text}");
    assert!(text.ends_with("\npayload\nlamp\n"), "{text}");
    billing.is_repaired.store(true, Ordering::Relaxed);
    assert_eq!(run(&database, &["retry", dead]).await.code, Some(0));
    assert_eq!([billing.next().await, billing.next().await], ["lamp", "chair"]);

    let dropped = run(&database, &["drop", refused, "--reason", "a test"]).await;
    assert_eq!(dropped.code, Some(0), "{}", dropped.error);
    let record: Value = serde_json::from_str(&dropped.output).unwrap();
    assert!(record["payload"] == too_large && record["reason"] == "a test");
    assert_eq!(billing.next().await, "table");
    let again = run(&database, &["retry", refused]).await;
    assert!(
        again.code == Some(1) && again.error.contains(refused),
        "{again:?}"
    );
    wait_until("an empty list", async || list(&database).await.is_empty()).await;
    assert_eq!(
        run(&database, &["list"]).await.output,
        "no dead letters or refused messages\n"
    );

    let metrics = relay.metrics().await;
    assert!(metrics.contains("\nunanimo_relay_refused_total 1\n"), "{metrics}");
    let log = relay.stop().await;
    assert!(
        log.contains("unanimo messages") && !log.contains("hidden"),
        "{log}"
    );
}

#[tokio::test]
async fn commands_work_on_mariadb_with_and_without_an_outbox() {
    let world = World::new(Dialect::MariaDb, "letters").await;
    for _ in 0..2 {
        assert_eq!(
            run(&world.url, &["list"]).await.output,
            "no dead letters or refused messages\n"
        );
        for id in ["inbox/7", "outbox/7"] {
            let shown = run(&world.url, &["show", id]).await;
            assert!(shown.code == Some(1) && shown.error.contains(id), "{shown:?}");
        }
        // In the second iteration there is an outbox as well.
        Outbox::create_tables(&mut world.connect().await).await.unwrap();
    }
}
