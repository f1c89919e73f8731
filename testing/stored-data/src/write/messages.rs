//! Writes marks, offsets, dead letters, sagas, unsent messages and HTTP responses.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use unanimo_harness::wait_until;
use unanimo_messages::saga::{Sagas, Status};
use unanimo_messages::{DeadLetters, Inbox, Refusals, RelayOptions};

use crate::facts::{DatabaseFacts, Headers};
use crate::servers::Server;
use crate::service::broker::Broker;
use crate::service::messages::{
    CONSUMER, PARTITION, at_offset, consume, mark, marked_messages, send, unreadable, with_headers,
};
use crate::service::saga::{self, OUTAGE, SAGA};
use crate::service::{self, Connector, http};

pub(super) async fn write<D: Connector>(server: &Server) -> DatabaseFacts {
    server
        .query("create table effects (effect varchar(200) not null)")
        .await;
    let database: D = service::start(&server.url()).await;
    let marked_at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    for message in marked_messages(marked_at) {
        assert!(mark(&database, CONSUMER, &message).await);
    }
    let offsets = Inbox::new(CONSUMER).offsets(database.clone());
    offsets.reset(PARTITION, 5).await.unwrap();
    for offset in [5, 6, 8] {
        assert!(mark(&database, CONSUMER, &at_offset(&offsets, offset)).await);
    }
    let others = [("ce-dataschema", "urn:shop:2"), ("tenant", r#"Käufer "7" \ 8"#)];
    let headers = Headers {
        content_type: Some("text/plain; charset=utf-8".to_owned()),
        others: others
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
    };
    write_dead_letters(&database, &headers).await;
    let router = http::router(&database);
    let mut responses = BTreeMap::new();
    for item in ["lamp", "sofa", "piano"] {
        responses.insert(
            item.to_owned(),
            http::call(&router, "ann", item, http::BODY).await,
        );
    }

    let (mut broker, subscription) = Broker::new();
    broker.refuses = Some("refused");
    let relay = broker.relay(&server.url()).await;
    let worker = saga::run::<D, true>(&database, subscription);
    let call_keys = write_sagas(&database, server, &broker).await;
    worker.abort();
    for payload in ["refused", "behind"] {
        send(&database, "letters", "blocked", payload, &headers).await;
    }
    let options = RelayOptions::new(server.url(), "shop");
    let mut refusals = Refusals::connect(&options).await.unwrap();
    wait_until("a refusal", async || {
        refusals.list(0, 10).await.unwrap().len() == 1
    })
    .await;
    relay.stop().await;

    // The first command of this saga stays in the outbox.
    assert!(saga::begin(&database, "begun").await);
    for payload in ["first", "second"] {
        send(&database, "letters", "free", payload, &headers).await;
    }
    let ids = "select id from unanimo_outbox where aggregatetype = 'letters' order by position";
    let payloads = ["refused", "behind", "first", "second"].map(str::to_owned);
    DatabaseFacts {
        marked_at,
        unsent: payloads.into_iter().zip(server.column(ids, 0).await).collect(),
        headers,
        call_keys,
        responses,
    }
}

async fn write_dead_letters(database: &impl Connector, headers: &Headers) {
    let (broker, subscription) = Broker::new();
    let consumer = consume(database, subscription, true);
    #[allow(clippy::result_large_err)]
    let letter = |id| Ok(with_headers(id, headers));
    for delivery in [letter("dead 1"), letter("dead 2"), Err(unreadable(headers))] {
        broker.deliver(delivery);
        wait_until("an acknowledgement", async || broker.is_empty()).await;
    }
    consumer.abort();
    let letters = DeadLetters::new(database.clone()).list(0, 10).await.unwrap();
    assert_eq!(letters.len(), 2);
}

/// Returns the keys of the calls that have failed.
async fn write_sagas(
    database: &impl Connector,
    server: &Server,
    broker: &Broker,
) -> BTreeMap<String, String> {
    let sagas = Sagas::new(database.clone(), SAGA);
    let mut call_keys = BTreeMap::new();
    for (id, status, step) in [
        ("finished", Status::Finished, ""),
        ("waiting", Status::Running, "deliver"),
        ("charging", Status::NeedsOperator, "charge"),
        ("refunding", Status::NeedsOperator, "charge"),
    ] {
        assert!(saga::begin(database, id).await);
        let state = async || sagas.state(id).await.unwrap().unwrap();
        wait_until(id, async || {
            let state = state().await;
            state.status == status && state.step == step
        })
        .await;
        if let Some(error) = state().await.error {
            call_keys.insert(id.to_owned(), error.split_once(OUTAGE).unwrap().1.to_owned());
        }
    }
    let is_idle = async || server.query("select 1 from unanimo_outbox").await.is_empty() && broker.is_empty();
    wait_until("idle sagas", is_idle).await;
    call_keys
}
