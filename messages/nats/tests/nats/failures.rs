//! Failures and their error messages.

use async_nats::ConnectOptions;
use async_nats::jetstream::consumer::{AckPolicy, pull};
use async_nats::jetstream::stream::{Config, DiscardPolicy};
use futures::StreamExt as _;
use tokio::time::timeout;
use unanimo_broker_suite::outcomes::{assert_failure, publish, refusal, subscription_refusal};
use unanimo_broker_suite::support::{TIMEOUT, message, next_delivery, number, receive};
use unanimo_harness::{NatsServer, PortBlock, fresh_folder};
use unanimo_messages::{Message, Subscriber as _};
use unanimo_messages_nats::{NatsOptions, NatsPublisher, NatsSubscriber, Start};

use crate::server::{SERVER, connect, create_stream, create_stream_as, options, receive_after_failures};

async fn refused_subscription(options: NatsOptions, topic: &str, name: &str) -> (bool, String) {
    subscription_refusal(NatsSubscriber::new(options, topic, name)).await
}

#[tokio::test]
async fn an_invalid_message_is_refused_with_the_reason() {
    let url = SERVER.url();
    let small = Config {
        max_message_size: 1000,
        ..Config::default()
    };
    create_stream(&url, "small", small).await;
    create_stream(&url, "roomy", Config::default()).await;
    let publisher = NatsPublisher::new(options(&url));
    let large = |topic, bytes| Message {
        payload: vec![0; bytes].into(),
        ..message(topic, "a", 1)
    };
    let with_header = |name: &str, value: &str| Message {
        headers: [(name.to_owned(), value.to_owned())].into(),
        ..message("roomy", "a", 1)
    };
    for (message, expected) in [
        (large("small", 2_000_000), "max_payload"),
        (large("small", 2_000), "max_msg_size"),
        (message("roomy", &"a".repeat(70_000), 1), "shorten its key"),
        (with_header("two words", "a"), "cannot carry its header"),
        (with_header("note", "two\nlines"), "cannot carry its header"),
        (with_header("Nats-Rollup", "all"), "cannot carry its header"),
        (message("two words", "a", 1), "is not a valid NATS subject"),
        (message("small.*", "a", 1), "is not a valid NATS subject"),
    ] {
        assert_failure(refusal(&publisher, &message).await, (true, expected));
    }
    publish(&publisher, &message("small", "a", 1)).await;
}

#[tokio::test]
async fn a_topic_waits_for_its_stream() {
    let publisher = NatsPublisher::new(options(&SERVER.url()));
    let message = message("later", "a", 1);
    assert_failure(
        refusal(&publisher, &message).await,
        (false, "nats stream add NAME --subjects later"),
    );
    create_stream(&SERVER.url(), "later", Config::default()).await;
    publish(&publisher, &message).await;
}

#[tokio::test]
async fn a_full_stream_takes_messages_when_it_has_room() {
    let full = Config {
        max_messages: 1,
        discard: DiscardPolicy::New,
        ..Config::default()
    };
    let stream = create_stream(&SERVER.url(), "full", full).await;
    let publisher = NatsPublisher::new(options(&SERVER.url()));
    publish(&publisher, &message("full", "a", 1)).await;
    let next = message("full", "a", 2);
    assert_failure(
        refusal(&publisher, &next).await,
        (false, "the stream of full is full"),
    );
    stream.purge().await.unwrap();
    publish(&publisher, &next).await;
}

/// A test client imitates how a replicated stream of NATS 2.10 replies to the retry of a rejected message.
#[tokio::test]
async fn a_duplicate_without_a_sequence_number_is_not_confirmed() {
    let url = SERVER.url();
    create_stream(
        &url,
        "unstored",
        Config {
            no_ack: true,
            ..Config::default()
        },
    )
    .await;
    let stream = connect(&url).await;
    let mut requests = stream.subscribe("unstored").await.unwrap();
    // Waits for an echo, which proves that the server has registered the subscription.
    stream.publish("unstored", "".into()).await.unwrap();
    requests.next().await.unwrap();
    let reply = async {
        let inbox = requests.next().await.unwrap().reply.unwrap();
        let ack = r#"{"stream":"unstored","seq":0,"duplicate":true}"#;
        stream.publish(inbox, ack.into()).await.unwrap();
    };
    let (publisher, message) = (NatsPublisher::new(options(&url)), message("unstored", "a", 1));
    let (refused, ()) = tokio::join!(refusal(&publisher, &message), reply);
    assert_failure(refused, (false, "has not stored the message"));
}

#[tokio::test]
async fn a_subscriber_that_may_not_pull_or_acknowledge_is_reported() {
    let users = r#"{ users: [
        { user: admin, password: x },
        { user: pull, password: x, permissions: { publish: { deny: "$JS.API.CONSUMER.MSG.NEXT.>" } } },
        { user: ack, password: x, permissions: { publish: { deny: "$JS.ACK.>" } } }
    ] }"#;
    let server = NatsServer::start(&fresh_folder(), &[("authorization", users)]).unwrap();
    let url = |user: &str| format!("nats://{user}:x@{}", server.address());
    let admin = ConnectOptions::with_user_and_password("admin".to_owned(), "x".to_owned());
    create_stream_as(admin, &server.url(), "orders", Config::default()).await;
    publish(
        &NatsPublisher::new(options(&url("admin"))),
        &message("orders", "a", 1),
    )
    .await;
    let refused = refused_subscription(options(&url("pull")), "orders", "billing").await;
    assert_failure(refused, (true, "$JS.API.CONSUMER.MSG.NEXT"));

    let mut subscriber = NatsSubscriber::new(options(&url("ack")), "orders", "billing");
    let delivery = receive(&mut subscriber).await;
    // The server's refusal may arrive after the call has returned.
    let _ = subscriber.acknowledge(vec![delivery.receipt]).await;
    let refused = subscription_refusal(subscriber).await;
    assert_failure(refused, (true, "$JS.ACK"));
}

#[tokio::test]
async fn errors_of_an_unusable_server_name_the_remedy() {
    let message = message("orders", "a", 1);
    let mut server = NatsServer::start(&fresh_folder(), &[("jetstream", "disabled")]).unwrap();
    let publisher = NatsPublisher::new(options(&server.url()));
    assert_failure(
        refusal(&publisher, &message).await,
        (false, "enable it with jetstream {}"),
    );
    let subscription = refused_subscription(options(&server.url()), "orders", "billing");
    assert_failure(subscription.await, (false, "enable it with jetstream {}"));

    let users = "{ users: [{ user: shop, password: right, permissions: { publish: { deny: orders } } }] }";
    server.set(&[("jetstream", "{ store_dir: data }"), ("authorization", users)]);
    server.restart().unwrap();
    let shop = ConnectOptions::with_user_and_password("shop".to_owned(), "right".to_owned());
    create_stream_as(shop, &server.url(), "orders", Config::default()).await;
    let url = |password: &str| format!("nats://shop:{password}@{}", server.address());
    let publisher = NatsPublisher::new(options(&url("wrong")));
    let (is_refused, reason) = refusal(&publisher, &message).await;
    assert!(
        !is_refused && reason.contains("check the credentials"),
        "{reason}"
    );
    assert!(!reason.contains("wrong") && !format!("{publisher:?}").contains("wrong"));
    let subscription = refused_subscription(options(&url("wrong")), "orders", "billing").await;
    assert_failure(subscription, (true, "check the credentials"));
    let publisher = NatsPublisher::new(options(&url("right")));
    assert_failure(
        refusal(&publisher, &message).await,
        (false, "give the user this permission"),
    );

    server.kill().unwrap();
    let expected = format!("cannot connect to NATS at {}", server.address());
    let publisher = NatsPublisher::new(options(&server.url()));
    assert_failure(refusal(&publisher, &message).await, (false, expected.as_str()));
    let publisher = NatsPublisher::new(options("http://shop:right@127.0.0.1"));
    let (_, reason) = refusal(&publisher, &message).await;
    assert!(
        reason.contains("write tls://") && !reason.contains("right"),
        "{reason}"
    );
}

/// A test client imitates the reply of a cluster during an election.
#[tokio::test]
async fn a_cluster_without_a_leader_is_not_reported_as_disabled() {
    let server = NatsServer::start(&fresh_folder(), &[("jetstream", "disabled")]).unwrap();
    let cluster = connect(&server.url()).await;
    let mut requests = cluster.subscribe("$JS.API.STREAM.NAMES").await.unwrap();
    // Waits for an echo, which proves that the server has registered the subscription.
    cluster.publish("$JS.API.STREAM.NAMES", "".into()).await.unwrap();
    requests.next().await.unwrap();
    let reply = async {
        let inbox = requests.next().await.unwrap().reply.unwrap();
        let error = r#"{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}"#;
        cluster.publish(inbox, error.into()).await.unwrap();
    };
    let subscription = refused_subscription(options(&server.url()), "orders", "billing");
    let (refused, ()) = tokio::join!(subscription, reply);
    assert_failure(refused, (false, "electing a leader"));
}

#[tokio::test]
async fn a_subscriber_behind_a_leaf_node_needs_the_domain() {
    let ports = PortBlock::claim().unwrap();
    let listen = format!(r#"{{ listen: "{}" }}"#, ports.address(0));
    let settings = [
        ("jetstream", "{ store_dir: data, domain: hub }"),
        ("leafnodes", listen.as_str()),
    ];
    let hub = NatsServer::start(&fresh_folder(), &settings).unwrap();
    let remotes = format!(r#"{{ remotes: [{{ url: "nats://{}" }}] }}"#, ports.address(0));
    let settings = [("jetstream", "disabled"), ("leafnodes", remotes.as_str())];
    let leaf = NatsServer::start(&fresh_folder(), &settings).unwrap();
    create_stream(&hub.url(), "orders", Config::default()).await;
    publish(
        &NatsPublisher::new(options(&hub.url())),
        &message("orders", "a", 1),
    )
    .await;

    let mut options = options(&leaf.url());
    let refused = refused_subscription(options.clone(), "orders", "billing").await;
    assert_failure(refused, (false, "the option `domain`"));
    options.domain = Some("hub".to_owned());
    let mut subscriber = NatsSubscriber::new(options, "orders", "billing");
    assert_eq!(number(&receive_after_failures(&mut subscriber).await), 1);
}

#[tokio::test]
async fn a_subscription_that_would_lose_or_repeat_messages_is_refused() {
    let (url, topic) = (SERVER.url(), "guarded");
    let refused = refused_subscription(options(&url), topic, "billing").await;
    assert_failure(refused, (true, "no NATS stream stores the subject guarded"));

    let stream = create_stream(&url, topic, Config::default()).await;
    let publisher = NatsPublisher::new(options(&url));
    publish(&publisher, &message(topic, "a", 1)).await;
    let mut options = options(&url);
    options.start = None;
    let refused = refused_subscription(options.clone(), topic, "billing").await;
    assert_failure(refused, (true, "Set the option `start`"));
    for name in ["two words", "a.b"] {
        assert_failure(
            refused_subscription(options.clone(), topic, name).await,
            (true, "choose another name"),
        );
    }
    let shared = pull::Config {
        durable_name: Some("shared".to_owned()),
        ..pull::Config::default()
    };
    stream.create_consumer(shared).await.unwrap();
    assert_failure(
        refused_subscription(options.clone(), topic, "shared").await,
        (true, "max-waiting 1"),
    );
    let headers = pull::Config {
        durable_name: Some("headers".to_owned()),
        ack_policy: AckPolicy::Explicit,
        max_waiting: 1,
        filter_subject: topic.to_owned(),
        headers_only: true,
        ..pull::Config::default()
    };
    stream.create_consumer(headers).await.unwrap();
    assert_failure(
        refused_subscription(options.clone(), topic, "headers").await,
        (true, "no headers-only"),
    );

    options.start = Some(Start::Next);
    let mut subscriber = NatsSubscriber::new(options.clone(), topic, "billing");
    // The subscription has started when the server has its consumer.
    while stream.consumer_info("billing").await.is_err() {
        tokio::task::yield_now().await;
    }
    publish(&publisher, &message(topic, "a", 2)).await;
    let delivery = receive(&mut subscriber).await;
    assert_eq!(number(&delivery), 2);

    // The subscriber must not recreate the deleted consumer with `Start::Next`, which could skip unread
    // messages.
    stream.delete_consumer("billing").await.unwrap();
    let lost = async {
        loop {
            let error = next_delivery(&mut subscriber).await.unwrap_err().to_string();
            if error.contains("has lost the subscription") {
                break;
            }
        }
    };
    timeout(TIMEOUT, lost).await.unwrap();
}

#[tokio::test]
async fn an_unreadable_message_of_a_recreated_stream_has_a_new_id() {
    let (url, topic) = (SERVER.url(), "recreated");
    let mut jetstream = async_nats::jetstream::new(connect(&url).await);
    jetstream.set_timeout(TIMEOUT);
    let mut ids = Vec::new();
    for _ in 0..2 {
        create_stream(&url, topic, Config::default()).await;
        let stored = jetstream.publish(topic, "hello".into()).await.unwrap();
        stored.await.unwrap();
        for name in ["billing", "shipping"] {
            let delivery = receive(&mut NatsSubscriber::new(options(&url), topic, name)).await;
            ids.push(delivery.message.unwrap_err().id);
        }
        jetstream.delete_stream(topic).await.unwrap();
    }
    assert_eq!(ids[0], ids[1], "all deliveries of a message have one id");
    assert_ne!(ids[0], ids[2]);
}

#[tokio::test]
async fn plain_text_beyond_loopback_has_to_be_allowed() {
    create_stream(&SERVER.url(), "remote", Config::default()).await;
    // `127.1` reaches the test's own server, but the check reads only the text and treats it as another
    // machine.
    let mut remote = options(&SERVER.url().replace("127.0.0.1", "127.1"));
    let (sent, expected) = (message("remote", "a", 1), "set allow_plain_text");
    // The message is not at fault, so it waits in the outbox.
    assert_failure(
        refusal(&NatsPublisher::new(remote.clone()), &sent).await,
        (false, expected),
    );
    assert_failure(
        subscription_refusal(NatsSubscriber::new(remote.clone(), "remote", "billing")).await,
        (false, expected),
    );
    remote.allow_plain_text = true;
    publish(&NatsPublisher::new(remote), &sent).await;
}
