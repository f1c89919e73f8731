//! Messages, sagas and HTTP keys. The participants do not run here, so the tables are opened while branches
//! in doubt have locks on them.

use unanimo_harness::{Flavor, PATIENCE, wait_until};
use unanimo_messages::saga::{Sagas, Status};
use unanimo_messages::{
    DeadLetters, Inbox, MariaDbConnector, Message, PostgresConnector, Refusals, RelayOptions,
};

use super::{facts, load, releases};
use crate::facts::{DatabaseFacts, Headers};
use crate::servers::{Server, scratch};
use crate::service::broker::Broker;
use crate::service::messages::{
    CONSUMER, PARTITION, at_offset, consume, mark, marked_messages, message, send, unreadable, with_headers,
};
use crate::service::saga::{self, Order, SAGA};
use crate::service::{self, Connector, http};

#[tokio::test(flavor = "multi_thread")]
async fn messages_sagas_and_http_keys_continue_on_postgres() {
    for release in releases() {
        let scratch = scratch();
        let server = load(release, Server::postgres(scratch.path())).await;
        check_all::<PostgresConnector>(&server, &facts(release).postgres).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_sagas_and_http_keys_continue_on_mariadb() {
    for release in releases() {
        let scratch = scratch();
        let server = load(release, Server::mariadb(scratch.path(), Flavor::under_test())).await;
        check_all::<MariaDbConnector>(&server, &facts(release).mariadb).await;
    }
}

async fn check_all<D: Connector>(server: &Server, facts: &DatabaseFacts) {
    let url = server.url();
    // A second start finds the tables as the first has left them.
    let started = tokio::time::timeout(PATIENCE, async {
        service::start::<D>(&url).await;
        service::start::<D>(&url).await
    });
    let database = started.await.expect("the start waits for a branch in doubt");
    marked_messages_are_duplicates(&database, facts).await;
    a_partition_resumes_at_its_first_gap(&database).await;
    dead_letters_keep_their_content_and_order(&database, server, &facts.headers).await;
    keys_replay_their_responses(&database, server, facts).await;

    // Sent before the relay starts, so that it could overtake the stored messages.
    send(&database, "letters", "free", "third", &Headers::default()).await;
    let (broker, subscription) = Broker::new();
    let relay = broker.relay(&url).await;
    the_outbox_sends_in_order(&broker, &url, facts).await;
    let worker = saga::run::<D, false>(&database, subscription);
    sagas_continue_with_their_keys(&database, server, facts).await;
    worker.abort();
    relay.stop().await;
}

async fn marked_messages_are_duplicates(database: &impl Connector, facts: &DatabaseFacts) {
    for message in marked_messages(facts.marked_at) {
        assert!(!mark(database, CONSUMER, &message).await, "{message:?}");
        // An id with the time of the release is refused as new once that time is before the window.
        if !message.id.contains("-7000-") {
            assert!(mark(database, "another consumer", &message).await, "{message:?}");
        }
    }
    assert!(mark(database, CONSUMER, &message("new")).await);
    assert!(!mark(database, CONSUMER, &message("new")).await);
}

async fn a_partition_resumes_at_its_first_gap(database: &impl Connector) {
    let offsets = Inbox::new(CONSUMER).offsets(database.clone());
    assert_eq!(offsets.resume_at(PARTITION).await.unwrap(), Some(7));
    assert!(mark(database, CONSUMER, &at_offset(&offsets, 7)).await);
    assert_eq!(offsets.resume_at(PARTITION).await.unwrap(), Some(9));
}

async fn dead_letters_keep_their_content_and_order(
    database: &impl Connector,
    server: &Server,
    headers: &Headers,
) {
    let letters = DeadLetters::new(database.clone());
    let list = async || {
        let mut all = letters.list(0, 100).await.unwrap();
        all.retain(|letter| letter.consumer == CONSUMER);
        all
    };
    let [failed, other] = list().await.try_into().unwrap();
    assert_eq!(
        (&failed.message, failed.waiting),
        (&Ok(with_headers("dead 1", headers)), 1)
    );
    assert_eq!((failed.attempts, failed.next_attempt), (1, None));
    assert!(
        failed.error.contains("the printer is on fire"),
        "{}",
        failed.error
    );
    assert_eq!(other.message, Err(unreadable(headers)));

    let (broker, subscription) = Broker::new();
    let consumer = consume(database, subscription, false);
    // A redelivery is recognised, and a new message queues behind the stored ones.
    for id in ["dead 2", "dead 3"] {
        broker.deliver(Ok(with_headers(id, headers)));
    }
    wait_until("the acknowledgements", async || broker.is_empty()).await;
    assert_eq!(list().await[0].waiting, 2);
    assert!(server.effects("billed ").await.is_empty());
    letters.retry(failed.number).await.unwrap();
    letters.discard(other.number).await.unwrap();
    wait_until("the retries", async || list().await.is_empty()).await;
    // Both servers return the rows of this table in the order of their insertion.
    let billed = server.column("select effect from effects where effect like 'billed %'", 0);
    assert_eq!(billed.await, ["billed dead 1", "billed dead 2", "billed dead 3"]);
    consumer.abort();
}

async fn keys_replay_their_responses(database: &impl Connector, server: &Server, facts: &DatabaseFacts) {
    let router = http::router(database);
    for (item, status) in [("lamp", 201), ("sofa", 409), ("piano", 503)] {
        let response = http::call(&router, "ann", item, http::BODY).await;
        assert_eq!((response.status, &response), (status, &facts.responses[item]));
    }
    assert_eq!(http::call(&router, "ann", "lamp", "{}").await.status, 422);
    assert_eq!(server.effects("ordered ").await, ["lamp"]);

    let response = http::call(&router, "bob", "lamp", http::BODY).await;
    assert_ne!(response, facts.responses["lamp"]);
    assert_eq!(http::call(&router, "bob", "lamp", http::BODY).await, response);
    assert_eq!(server.effects("ordered ").await, ["lamp", "lamp"]);
}

async fn the_outbox_sends_in_order(broker: &Broker, url: &str, facts: &DatabaseFacts) {
    let payload = |message: &Message| String::from_utf8(message.payload.to_vec()).unwrap();
    let sent = || {
        broker
            .published("letters")
            .iter()
            .map(payload)
            .collect::<Vec<_>>()
    };
    wait_until("the stored messages", async || sent().len() >= 3).await;
    assert_eq!(sent(), ["first", "second", "third"]);

    let mut refusals = Refusals::connect(&RelayOptions::new(url, "shop")).await.unwrap();
    let [refused] = refusals.list(0, 10).await.unwrap().try_into().unwrap();
    assert_eq!(refused.message.id, facts.unsent["refused"]);
    assert!(refused.reason.contains("too large"), "{}", refused.reason);
    assert!(refusals.retry(refused.number).await.unwrap());
    wait_until("the refused messages", async || sent().len() >= 5).await;
    assert_eq!(sent()[3..], ["refused", "behind"]);
    for message in broker.published("letters") {
        assert_eq!((message.kind.as_str(), message.source.as_str()), ("Sent", "shop"));
        if let Some(id) = facts.unsent.get(&payload(&message)) {
            assert_eq!(&message.id, id);
            assert_eq!(message.content_type, facts.headers.content_type);
            assert_eq!(message.headers, facts.headers.others);
        }
    }
}

async fn sagas_continue_with_their_keys(database: &impl Connector, server: &Server, facts: &DatabaseFacts) {
    let sagas = Sagas::new(database.clone(), SAGA);
    let state = async |id: &str| sagas.state(id).await.unwrap().unwrap();
    assert!(!saga::begin(database, "finished").await);
    assert!(saga::begin(database, "new").await);
    let waiting = state("waiting").await;
    assert_eq!(
        (waiting.status, waiting.step.as_str()),
        (Status::Running, "deliver")
    );
    send(database, SAGA, "waiting", "delivered", &Headers::default()).await;
    for id in ["charging", "refunding"] {
        assert_eq!(state(id).await.status, Status::NeedsOperator);
        // The stored calls are older than the lifetime of their keys.
        sagas.repeat_call(&state(id).await).await.unwrap();
    }
    for id in ["begun", "charging", "finished", "new", "refunding", "waiting"] {
        let (status, effects) = match id {
            "refunding" => (Status::Compensated, ["released", "reserved"]),
            _ => (Status::Finished, ["delivered", "reserved"]),
        };
        wait_until(id, async || state(id).await.status == status).await;
        assert_eq!(server.effects(&format!("saga {id} ")).await, effects, "{id}");
    }
    assert_eq!(
        state("refunding").await.reason.as_deref(),
        Some("no such address")
    );

    // A provider recognises a repeated call, and the charge to refund, only by their keys.
    let keys = async |id| {
        serde_json::from_slice::<Order>(&state(id).await.state)
            .unwrap()
            .keys
    };
    assert_eq!(keys("charging").await, [facts.call_keys["charging"].as_str()]);
    let [charge, refund, refunded] = keys("refunding").await.try_into().unwrap();
    assert_eq!((&refund, refunded), (&facts.call_keys["refunding"], charge));
}
