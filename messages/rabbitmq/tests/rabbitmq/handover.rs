//! A subscriber stops, and leaves its queue to the next one.

use tokio::io::AsyncReadExt as _;
use tokio::sync::Notify;
use tokio::time::timeout;
use unanimo_broker_suite::support::{TIMEOUT, message, number, receive};
use unanimo_messages::{Publisher as _, Subscriber as _};
use unanimo_messages_rabbitmq::{RabbitMqPublisher, RabbitMqSubscriber};

use crate::server::{Admin, SERVER, find, options, publisher, tap};

/// The class and method ids of `basic.consume` and of its reply.
const BASIC_CONSUME: [u8; 4] = [0, 60, 0, 20];
const BASIC_CONSUME_OK: [u8; 4] = [0, 60, 0, 21];
/// The class and method ids of `connection.close`, and the reply code for success.
const CONNECTION_CLOSE: [u8; 6] = [0, 10, 0, 50, 0, 200];

#[tokio::test]
async fn the_next_active_consumer_begins_with_the_unacknowledged_messages() {
    let server = SERVER.read().await;
    // For a URL with several hosts the library declares a quorum queue.
    let mut cluster = options(&server);
    cluster.url = cluster
        .url
        .replace(&server.address(), &format!("{0},{0}", server.address()));
    let publisher = RabbitMqPublisher::new(cluster).unwrap();
    for (queue, is_closed) in [("closed", true), ("dropped", false)] {
        for number in 0..6 {
            publisher.publish(&message(queue, "a", number)).await.unwrap();
        }
        let mut options = options(&server);
        options.prefetch = 3;
        let mut first = RabbitMqSubscriber::new(options, queue).unwrap();
        for _ in 0..3 {
            receive(&mut first).await;
        }
        let ((proxy, proxied), is_subscribed) = (tap(&server).await, Notify::new());
        let forwarding = proxy.forward(async |chunk| {
            if find(chunk, &BASIC_CONSUME_OK).is_some() {
                is_subscribed.notify_one();
            }
        });
        let handover = async {
            let mut second = RabbitMqSubscriber::new(proxied, queue).unwrap();
            tokio::select! {
                early = receive(&mut second) => panic!("the standby received message {}", number(&early)),
                () = is_subscribed.notified() => {}
            }
            match is_closed {
                true => first.close().await,
                false => drop(first),
            }
            for expected in 0..6 {
                assert_eq!(number(&receive(&mut second).await), expected, "{queue}");
            }
        };
        tokio::select! {
            () = forwarding => panic!("the standby's connection was closed"),
            () = handover => {}
        }
    }
}

#[tokio::test]
async fn a_subscriber_that_is_dropped_while_it_subscribes_leaves_no_consumer() {
    let server = SERVER.read().await;
    Admin::connect(&server).await.declare("abandoned", &[]).await;
    let ((proxy, proxied), is_subscribing, is_dropped) = (tap(&server).await, Notify::new(), Notify::new());
    // Delays only the request. A rejection repeats its ids.
    let mut is_first = true;
    let forwarding = proxy.forward(async |chunk| {
        if find(chunk, &BASIC_CONSUME).is_some() && std::mem::take(&mut is_first) {
            is_subscribing.notify_one();
            is_dropped.notified().await;
        }
    });
    let subscribing = async {
        let mut subscriber = RabbitMqSubscriber::new(proxied, "abandoned").unwrap();
        tokio::select! {
            _ = receive(&mut subscriber) => panic!("received a message from an empty queue"),
            () = is_subscribing.notified() => drop(subscriber),
        }
        is_dropped.notify_one();
    };
    let closed = timeout(TIMEOUT, async { tokio::join!(forwarding, subscribing) });
    closed.await.expect("the connection is still open");
}

#[tokio::test]
async fn closing_does_not_wait_forever_for_a_frozen_server() {
    let server = SERVER.read().await;
    Admin::connect(&server).await.declare("unanswered", &[]).await;
    publisher(&server)
        .publish(&message("unanswered", "a", 0))
        .await
        .unwrap();
    let ((proxy, proxied), is_closed) = (tap(&server).await, Notify::new());
    let freezing = async {
        let mut client = proxy.accept().await;
        let forwarding = proxy.forward_from(&mut client, async |chunk| {
            if find(chunk, &CONNECTION_CLOSE).is_some() {
                std::future::pending::<()>().await;
            }
        });
        tokio::select! {
            () = forwarding => panic!("the connection ended before the close"),
            () = is_closed.notified() => {}
        }
        client
    };
    let closing = async {
        let mut subscriber = RabbitMqSubscriber::new(proxied, "unanswered").unwrap();
        let _delivery = receive(&mut subscriber).await;
        timeout(TIMEOUT, subscriber.close()).await.unwrap();
        is_closed.notify_one();
    };
    let (mut client, ()) = tokio::join!(freezing, closing);
    // The client's thread owns the socket, and closes it when it ends.
    let ended = timeout(TIMEOUT, client.read_to_end(&mut Vec::new())).await;
    assert!(ended.is_ok(), "the socket is still open");
}

/// RabbitMQ 4.3 would requeue only the overdue message, and let a standby overtake the others.
#[tokio::test]
async fn a_subscription_overrides_the_timeout_of_its_deliveries() {
    let server = SERVER.read().await;
    publisher(&server)
        .publish(&message("patient", "a", 0))
        .await
        .unwrap();
    let ((proxy, proxied), mut is_overridden) = (tap(&server).await, false);
    let argument = [&b"x-consumer-timeoutl"[..], &i64::from(u32::MAX).to_be_bytes()].concat();
    let forwarding = proxy.forward(async |chunk| {
        is_overridden |= find(chunk, &BASIC_CONSUME).is_some() && find(chunk, &argument).is_some();
    });
    let mut subscriber = RabbitMqSubscriber::new(proxied, "patient").unwrap();
    tokio::select! {
        () = forwarding => panic!("the connection was closed"),
        _ = receive(&mut subscriber) => {}
    }
    assert!(is_overridden);
}

#[tokio::test]
async fn subscribers_take_turns_at_a_queue_without_a_single_active_consumer() {
    /// The class and method ids of `channel.open`, and of the reply to `queue.declare`.
    const CHANNEL_OPEN: [u8; 4] = [0, 20, 0, 10];
    const QUEUE_DECLARE_OK: [u8; 4] = [0, 50, 0, 11];
    let server = SERVER.read().await;
    Admin::connect(&server).await.declare("turns", &[]).await;
    let publisher = publisher(&server);
    for number in 0..6 {
        publisher.publish(&message("turns", "a", number)).await.unwrap();
    }
    let mut options = options(&server);
    options.prefetch = 3;
    let mut first = RabbitMqSubscriber::new(options, "turns").unwrap();
    receive(&mut first).await;
    // A standby asks repeatedly on one channel whether the queue has a consumer.
    let ((proxy, proxied), is_waiting, mut answers) = (tap(&server).await, Notify::new(), 0);
    let forwarding = proxy.forward(async |chunk| {
        if find(chunk, &CHANNEL_OPEN).is_some() {
            answers = 0;
        }
        answers += usize::from(find(chunk, &QUEUE_DECLARE_OK).is_some());
        if answers == 2 {
            is_waiting.notify_one();
        }
    });
    let handover = async {
        let mut second = RabbitMqSubscriber::new(proxied, "turns").unwrap();
        tokio::select! {
            early = receive(&mut second) => panic!("the standby received message {}", number(&early)),
            () = is_waiting.notified() => first.close().await,
        }
        for expected in 0..6 {
            assert_eq!(number(&receive(&mut second).await), expected);
        }
    };
    tokio::select! {
        () = forwarding => panic!("the standby's connection was closed"),
        () = handover => {}
    }
}
