//! The content type and the headers of events.

use std::collections::BTreeMap;

use tokio::time::timeout;
use unanimo_harness::Log;
use unanimo_messages::{EventWithHeaders, Message, Outbox, Relay, SendError};
use unanimo_service_database::servers::TIMEOUT;

use super::broker::{Answer, RefusingBroker};
use super::support::{TestOutbox, event, on_both_databases};

on_both_databases![
    headers_reach_the_broker_and_the_list_of_refusals,
    a_branch_in_doubt_defers_only_the_columns_for_headers,
    headers_that_are_no_json_object_are_sent_as_one,
];

const TEXT: &str = r#"'); drop table x; -- ? $1 "\n", {"ce-id": "1"} ä木🦀"#;

fn with_headers(text: &str) -> EventWithHeaders<'_> {
    let event = event(text).content_type("text/plain; charset=utf-8");
    event.header("Tenant", TEXT).header("ce-dataschema", "urn:orders")
}

fn assert_headers(message: &Message) {
    assert_eq!(message.content_type.as_deref(), Some("text/plain; charset=utf-8"));
    let expected = [("tenant", TEXT), ("ce-dataschema", "urn:orders")];
    let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(message.headers, BTreeMap::from(expected));
}

async fn commit(world: &TestOutbox, event: EventWithHeaders<'_>) -> Result<(), SendError> {
    let mut sql = world.connect().await;
    sql.run("begin").await;
    sql.send_event(&Outbox::new("orders"), event).await?;
    sql.run("commit").await;
    Ok(())
}

async fn headers_reach_the_broker_and_the_list_of_refusals(world: TestOutbox) {
    let broker = RefusingBroker::default();
    broker.answer("b5", Answer::Refusal);
    let _relay = world.relay(&broker).await;
    let largest = "ä".repeat(4095);
    for event in [
        with_headers("a1"),
        event("a2").into(),
        event("a3").content_type("image/png"),
        event("a4").header("xy", &largest),
        with_headers("b5"),
    ] {
        commit(&world, event).await.unwrap();
    }
    let messages = broker.messages(4).await;
    assert_headers(&messages[0]);
    let others = messages[1..].iter();
    let others: Vec<_> = others
        .map(|one| (one.content_type.as_deref(), one.headers.len()))
        .collect();
    assert_eq!(others, [(None, 0), (Some("image/png"), 0), (None, 1)]);
    assert_eq!(messages[3].headers["xy"], largest);

    world
        .wait_for("select count(*) from unanimo_outbox_refused", 1)
        .await;
    assert_headers(&world.refusals().await.list(0, 10).await.unwrap()[0].message);
}

#[tokio::test]
async fn a_relay_that_follows_the_log_sends_headers() {
    let (world, broker) = (
        TestOutbox::logical("log_headers").await,
        RefusingBroker::default(),
    );
    let mut options = world.options();
    options.follow_log = true;
    let _relay = Relay::start(options, broker.clone()).await.unwrap();
    commit(&world, with_headers("a1")).await.unwrap();
    assert_headers(&broker.messages(1).await[0]);
}

async fn a_branch_in_doubt_defers_only_the_columns_for_headers(world: TestOutbox) {
    Log::of_process();
    let mut branch = world.connect().await;
    branch
        .run("alter table unanimo_outbox drop column content_type, drop column headers")
        .await;
    let decision = branch.prepare("deferring", "a1").await;
    timeout(TIMEOUT, world.create_tables()).await.unwrap();
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    world.commit("b2").await;
    assert_eq!(broker.texts(1).await, ["b2"]);
    let error = commit(&world, with_headers("c3")).await.unwrap_err().to_string();
    assert!(error.contains("the relay adds them"), "{error}");
    Log::of_process()
        .wait_for(&["migration of the outbox deferred", "alter table unanimo_outbox"])
        .await;

    branch.run(&decision).await;
    let columns = format!(
        "select count(*) from information_schema.columns where table_schema = '{}' and column_name = 'headers'",
        world.name
    );
    world.wait_for(&columns, 1).await;
    commit(&world, with_headers("a4")).await.unwrap();
    assert_headers(&broker.messages(3).await[2]);
}

async fn headers_that_are_no_json_object_are_sent_as_one(world: TestOutbox) {
    world.commit("a1").await;
    world
        .connect()
        .await
        .run("update unanimo_outbox set headers = 'tenant=acme'")
        .await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    assert_eq!(
        broker.messages(1).await[0].headers["unanimo-headers"],
        "tenant=acme"
    );
}

#[tokio::test]
async fn invalid_headers_are_refused_client_side() {
    let mut sql = TestOutbox::postgres("invalid_headers").await.connect().await;
    let plain = event("a1");
    let numbered = |count: usize| {
        (0..count).fold(EventWithHeaders::from(plain), |event, number| {
            event.header(&format!("h{number}"), "1")
        })
    };
    let mut cases = vec![
        (plain.content_type("json"), "content type is no media type"),
        (
            plain.content_type("a/b\r\nc: d"),
            "content type has a control character",
        ),
        (
            plain.content_type(" Application/CloudEvents+json"),
            "that of a whole CloudEvent",
        ),
        (plain.header("tenant", ""), "header \"tenant\" is empty"),
        (
            plain.header("tenant", "a\r\nce-id: 1"),
            "header \"tenant\" has a control character",
        ),
        (plain.header("ce-data-schema", "1"), "only letters and digits"),
        (
            plain.header("x", "y".repeat(8192)),
            "headers have 8193 bytes, and the limit is 8192",
        ),
        (numbered(65), "headers number 65, and the limit is 64"),
    ];
    for name in ["", "a b", "a:b", "ä", "cloudEvents:id", &"n".repeat(129)] {
        cases.push((plain.header(name, "1"), "needs a name of 1 to 128"));
    }
    let ours = Message {
        trace_parent: Some(String::new()),
        transaction: Some(String::new()),
        content_type: Some(String::new()),
        ..Message::default()
    };
    let ours = ["ce-", "ce_", "cloudEvents_"].map(|prefix| ours.headers(prefix));
    let ours = ours.iter().flatten().map(|(name, _)| name.as_str());
    for name in ours.chain(["CE-ID", "ce-datacontenttype", "ce-traceparent", "Nats-Msg-Id"]) {
        cases.push((plain.header(name, "1"), "is reserved"));
    }
    let outbox = Outbox::new("orders");
    sql.run("begin").await;
    for (event, expected) in cases {
        let error = sql.send_event(&outbox, event).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let fits = numbered(63).header(&"n".repeat(128), "1");
    sql.send_event(&outbox, fits).await.unwrap();
    assert_eq!(sql.number("select count(*) from unanimo_outbox").await, 1);
}
