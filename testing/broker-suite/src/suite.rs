//! The tests that every adapter passes.
//!
//! An adapter implements [`Broker`] for its test server, and calls [`suite!`](crate::suite!), which emits all
//! tests, so that it cannot leave one out. The adapter's own tests cover what only its broker has: the format
//! on the wire, unsafe settings, logins, and the texts of errors.

use std::collections::HashSet;
use std::fmt::Debug;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use unanimo_messages::{Message, PublishError, Publisher, SubscribeError, Subscriber, Unreadable};

use crate::guarantees;
use crate::outcomes::publish;
use crate::support::{TIMEOUT, message, receive};

/// Emits the tests of the suite for an implementation of [`Broker`].
#[macro_export]
macro_rules! suite {
    ($broker:ty) => {
        $crate::suite!($broker:
            a_message_arrives_as_it_was_sent,
            events_of_other_producers_are_read,
            unreadable_messages_are_delivered_as_such,
            unacknowledged_messages_are_redelivered_before_later_ones,
            a_dropped_receipt_causes_redelivery,
            an_oversized_message_blocks_only_its_key,
            a_wrong_url_is_refused_at_the_start,
            nothing_confirmed_is_lost_or_out_of_order_when_the_server_fails
        );
    };
    ($broker:ty: $($test:ident),*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $test() {
            $crate::suite::$test::<$broker>().await;
        }
    )*};
}

/// One topic, with one subscription, on a test server.
#[allow(async_fn_in_trait, reason = "no test spawns these futures")]
pub trait Broker: Sized {
    /// The size of a payload that the server refuses.
    const OVERSIZED: usize;
    /// URLs that can never work. The password in them, if any, is `hush`.
    const WRONG_URLS: &[&str];
    /// Whether the message of a dropped receipt is redelivered while the subscription lasts.
    const REDELIVERS_TO_SAME_SUBSCRIBER: bool = true;
    /// Whether the server delivers the next message of a key only after the previous one is acknowledged.
    const DELIVERS_ONE_MESSAGE_PER_KEY: bool = false;
    /// The number of messages for each of 16 keys while the server fails. Lower it for a slow server.
    const MESSAGES_PER_KEY: usize = 150;
    /// How often the server fails. Lower it for a server that starts slowly.
    const FAILURES: usize = 3;

    /// Creates the topic, usually on a server that tests share. Its name consists of lower-case letters and
    /// hyphens.
    async fn create(topic: &'static str) -> Self;

    /// Creates the topic, and returns a function that kills and restarts its server, on a thread that may
    /// block. If the server stores nothing on disk, the function cuts all connections instead.
    async fn create_failing(topic: &'static str) -> (Self, impl FnMut() + Send + 'static);

    /// A new publisher for the server.
    fn publisher(&self) -> impl Publisher;

    /// Another process of the same service. It starts at the first message, and a dead one is replaced as
    /// early as the broker allows.
    fn subscriber(&self) -> impl Subscriber<Receipt: Debug>;

    /// Stores a message without the adapter. Names begin with `ce-` where the broker's binding has its own
    /// prefix, and `content-type` goes where the broker has a field for it. If the broker needs a key, it is
    /// `a`.
    async fn send_foreign(&self, headers: &[(&str, &str)], body: &str);

    /// Creates a publisher for this URL, and returns the result of [`Publisher::check`].
    fn check_url(url: &str) -> Result<(), String>;
}

/// Every field, header and byte of a message survives the broker.
pub async fn a_message_arrives_as_it_was_sent<B: Broker>() {
    let topic = "suite-whole";
    let broker = B::create(topic).await;
    let (publisher, mut subscriber) = (broker.publisher(), broker.subscriber());
    publisher.check().unwrap();
    let whole = guarantees::whole_message(topic);
    let headers = [
        ("ce-tenant", "Zoë 100%"),
        ("data", "no payload"),
        ("etag", "\"%41\""),
        ("tracestate", "a=1"),
        ("x-request-id", "7"),
    ];
    let described = Message {
        id: "described".to_owned(),
        time: whole.time + Duration::from_millis(123),
        content_type: Some("text/plain; charset=utf-8".to_owned()),
        headers: headers
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        ..whole.clone()
    };
    let empty = Message {
        payload: Vec::new().into(),
        ..message(topic, &whole.key, 2)
    };
    let sent = [whole, described, empty];
    for message in &sent {
        publish(&publisher, message).await;
    }
    assert_eq!(first_deliveries(3, &mut subscriber).await, sent.map(Ok));
}

/// CloudEvents in binary and in structured mode are read, also if another library has sent them, and also
/// without any header.
pub async fn events_of_other_producers_are_read<B: Broker>() {
    let broker = B::create("suite-foreign").await;
    let binary = [
        ("ce-specversion", "1.0"),
        ("ce-id", "7"),
        ("ce-source", "/erp"),
        ("ce-type", "Paid"),
        ("ce-subject", "a"),
        ("ce-region", "north"),
        ("content-type", "application/json"),
    ];
    broker.send_foreign(&binary, r#"{"n":1}"#).await;
    let structured = [("content-type", "application/cloudevents+json; charset=utf-8")];
    let event = r#"{"specversion":"1.0","id":"8","source":"/erp","type":"Paid","subject":"a","region":"north","data":{"n":1}}"#;
    broker.send_foreign(&structured, event).await;
    broker.send_foreign(&[], &event.replace('8', "10")).await;

    let expected = ["7", "8", "10"].map(|id| Message {
        id: id.to_owned(),
        source: "/erp".to_owned(),
        topic: "suite-foreign".to_owned(),
        key: "a".to_owned(),
        kind: "Paid".to_owned(),
        content_type: Some("application/json".to_owned()),
        headers: [("ce-region".to_owned(), "north".to_owned())].into(),
        payload: r#"{"n":1}"#.into(),
        ..Message::default()
    });
    assert_eq!(
        first_deliveries(3, &mut broker.subscriber()).await,
        expected.map(Ok)
    );
}

/// A dead letter is stored under the id of the delivery, so two messages with one id would count as one.
pub async fn unreadable_messages_are_delivered_as_such<B: Broker>() {
    let topic = "suite-unreadable";
    let broker = B::create(topic).await;
    broker.send_foreign(&[("ce-id", "7")], "half").await;
    let structured = [("content-type", "application/cloudevents+json")];
    broker.send_foreign(&structured, "no JSON").await;
    let later = message(topic, "a", 1);
    publish(&broker.publisher(), &later).await;

    let mut received = first_deliveries(3, &mut broker.subscriber()).await;
    assert_eq!(received.pop(), Some(Ok(later)));
    let [half, broken] = [0, 1].map(|at| received[at].clone().unwrap_err());
    assert_ne!(half.id, broken.id);
    assert_eq!(half.headers["ce-id"], "7");
    for (unreadable, payload, reason) in [
        (half, "half", "source is missing"),
        (broken, "no JSON", "no JSON object"),
    ] {
        assert_eq!(
            (&*unreadable.topic, &*unreadable.payload),
            (topic, payload.as_bytes())
        );
        assert!(unreadable.reason.contains(reason), "{unreadable}");
    }
}

/// The order of a key survives the death of a subscriber.
pub async fn unacknowledged_messages_are_redelivered_before_later_ones<B: Broker>() {
    let topic = "suite-again";
    let broker = B::create(topic).await;
    let (publisher, subscribe) = (broker.publisher(), || broker.subscriber());
    if !B::DELIVERS_ONE_MESSAGE_PER_KEY {
        return guarantees::unacknowledged_messages_are_redelivered_before_later_ones(
            topic, &publisher, subscribe,
        )
        .await;
    }
    for n in 0..10 {
        publish(&publisher, &message(topic, "a", n)).await;
    }
    let mut first = subscribe();
    let unacknowledged = guarantees::receive_nth(3, &mut first).await;
    drop((first, unacknowledged));
    guarantees::settle_in_order(3..10, &mut subscribe()).await;
}

/// A delivery that is never acknowledged is not lost.
pub async fn a_dropped_receipt_causes_redelivery<B: Broker>() {
    let topic = "suite-dropped";
    let broker = B::create(topic).await;
    let (sent, mut subscriber) = (message(topic, "a", 7), broker.subscriber());
    publish(&broker.publisher(), &sent).await;
    assert_eq!(receive(&mut subscriber).await.message.unwrap().id, sent.id);
    if !B::REDELIVERS_TO_SAME_SUBSCRIBER {
        subscriber.close().await;
        subscriber = broker.subscriber();
    }
    guarantees::settle_in_order(7..8, &mut subscriber).await;
}

/// Publishes as a relay does, which retries a refused message while it sends those of other keys.
pub async fn an_oversized_message_blocks_only_its_key<B: Broker>() {
    let topic = "suite-oversized";
    let broker = B::create(topic).await;
    let publisher = broker.publisher();
    let oversized = Message {
        payload: vec![b'x'; B::OVERSIZED].into(),
        ..message(topic, "large", 0)
    };
    let others = [0, 1, 2].map(|n| message(topic, "a", n));
    for other in &others {
        let (refused, confirmed) = tokio::join!(verdict(&publisher, &oversized), verdict(&publisher, other));
        let reason = refused.unwrap_err();
        assert!(reason.contains("smaller message"), "no remedy: {reason}");
        confirmed.unwrap();
    }
    assert_eq!(
        first_deliveries(3, &mut broker.subscriber()).await,
        others.map(Ok)
    );
}

/// A URL that can never work fails [`Publisher::check`], and the error does not quote its password.
#[allow(clippy::unused_async, reason = "the macro awaits every test")]
pub async fn a_wrong_url_is_refused_at_the_start<B: Broker>() {
    assert!(!B::WRONG_URLS.is_empty());
    for url in B::WRONG_URLS {
        let reason = B::check_url(url).expect_err(url);
        assert!(!reason.contains("hush"), "{reason}");
    }
}

/// Publishes and receives while the server fails repeatedly.
pub async fn nothing_confirmed_is_lost_or_out_of_order_when_the_server_fails<B: Broker>() {
    let topic = "suite-failing";
    let (broker, fail) = B::create_failing(topic).await;
    let (publisher, subscriber) = (broker.publisher(), broker.subscriber());
    guarantees::nothing_confirmed_is_lost_or_out_of_order(
        B::MESSAGES_PER_KEY,
        B::FAILURES,
        topic,
        publisher,
        subscriber,
        fail,
    )
    .await;
}

/// Retries until the broker confirms the message, or refuses it. Some brokers close the connection for a
/// message that they refuse.
async fn verdict(publisher: &impl Publisher, message: &Message) -> Result<(), String> {
    let mut last = None;
    let publishing = async {
        loop {
            match publisher.publish(message).await {
                Ok(()) => return Ok(()),
                Err(PublishError::Refused { reason }) => return Err(reason),
                Err(PublishError::Unavailable { reason }) => last = Some(reason),
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    let verdict = timeout(TIMEOUT, publishing).await;
    verdict.unwrap_or_else(|_| panic!("no verdict: {last:?}"))
}

/// Receives and acknowledges `count` messages with distinct payloads or ids, and skips the redeliveries that
/// a stall causes.
async fn first_deliveries(
    count: usize,
    subscriber: &mut impl Subscriber,
) -> Vec<Result<Message, Unreadable>> {
    let (mut received, mut seen, mut last) = (Vec::new(), HashSet::new(), None);
    let receiving = async {
        while received.len() < count {
            let delivery = match subscriber.receive().await {
                Ok(delivery) => delivery,
                Err(SubscribeError::Unavailable { reason }) => {
                    last = Some(reason);
                    continue;
                }
                Err(error) => panic!("{error}"),
            };
            let identity = match &delivery.message {
                Ok(message) => (Some(message.id.clone()), message.payload.clone()),
                Err(unreadable) => (None, unreadable.payload.clone()),
            };
            if seen.insert(identity) {
                // Only some brokers have offsets.
                received.push(delivery.message.map(|message| Message {
                    offset: None,
                    ..message
                }));
            }
            // After an error the broker redelivers the message.
            let _ = subscriber.acknowledge(vec![delivery.receipt]).await;
        }
    };
    let is_complete = timeout(TIMEOUT, receiving).await.is_ok();
    assert!(is_complete, "received only {received:?}; last error: {last:?}");
    received
}
