//! A subscriber stops, and leaves its queue to the next one.

use lapin::types::AMQPValue;
use tokio::io::AsyncReadExt as _;
use tokio::sync::Notify;
use tokio::time::timeout;
use unanimo_messages::{Publisher as _, Subscriber as _};
use unanimo_messages_rabbitmq::RabbitMqSubscriber;

use crate::proxy::{Proxy, find};
use crate::server::{Admin, SERVER, options, publisher};
use crate::support::{TIMEOUT, message, number, receive};

/// The class and method ids of `basic.consume` and of its reply.
const BASIC_CONSUME: [u8; 4] = [0, 60, 0, 20];
const BASIC_CONSUME_OK: [u8; 4] = [0, 60, 0, 21];
/// The class and method ids of `connection.close`, and the reply code for success.
const CONNECTION_CLOSE: [u8; 6] = [0, 10, 0, 50, 0, 200];

#[tokio::test]
async fn the_next_active_consumer_begins_with_the_unacknowledged_messages() {
    let server = SERVER.read().await;
    let (admin, publisher) = (Admin::connect(&server).await, publisher(&server));
    let arguments = [
        ("x-queue-type", AMQPValue::LongString("quorum".into())),
        ("x-single-active-consumer", AMQPValue::Boolean(true)),
    ];
    for (queue, is_closed) in [("closed", true), ("dropped", false)] {
        admin.declare(queue, &arguments).await;
        for number in 0..6 {
            publisher.publish(&message(queue, "a", number)).await.unwrap();
        }
        let mut options = options(&server);
        options.prefetch = 3;
        let mut first = RabbitMqSubscriber::new(options, queue).unwrap();
        for _ in 0..3 {
            receive(&mut first).await;
        }
        let (proxy, is_subscribed) = (Proxy::bind(&server).await, Notify::new());
        let forwarding = proxy.forward(async |chunk| {
            if find(chunk, &BASIC_CONSUME_OK).is_some() {
                is_subscribed.notify_one();
            }
        });
        let handover = async {
            let mut second = RabbitMqSubscriber::new(proxy.options.clone(), queue).unwrap();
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
    let (proxy, is_subscribing, is_dropped) = (Proxy::bind(&server).await, Notify::new(), Notify::new());
    let forwarding = proxy.forward(async |chunk| {
        if find(chunk, &BASIC_CONSUME).is_some() {
            is_subscribing.notify_one();
            is_dropped.notified().await;
        }
    });
    let subscribing = async {
        let mut subscriber = RabbitMqSubscriber::new(proxy.options.clone(), "abandoned").unwrap();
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
    let (proxy, is_closed) = (Proxy::bind(&server).await, Notify::new());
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
        let mut subscriber = RabbitMqSubscriber::new(proxy.options.clone(), "unanswered").unwrap();
        let _delivery = receive(&mut subscriber).await;
        timeout(TIMEOUT, subscriber.close()).await.unwrap();
        is_closed.notify_one();
    };
    let (mut client, ()) = tokio::join!(freezing, closing);
    // The client's thread owns the socket, and closes it when it ends.
    let ended = timeout(TIMEOUT, client.read_to_end(&mut Vec::new())).await;
    assert!(ended.is_ok(), "the socket is still open");
}
