//! The guarantees of every subscription to a stream: content, redelivery and order.

use std::collections::{HashMap, VecDeque};
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use unanimo_messages::{Delivery, Message, PublishError, Publisher, SubscribeError, Subscriber};

use crate::outcomes::publish;
use crate::support::{TIMEOUT, message, next_delivery, number, receive};

const KEYS: usize = 16;
const OF_EACH_KEY: usize = 150;
const KILLS: usize = 3;

/// How long one process reads while another waits. Less than the 30 s after which NATS may let the other one read.
const READ_ALONE: Duration = Duration::from_secs(15);

/// A message with all fields. Its key and payload contain characters that need encoding.
pub(crate) fn whole_message(topic: &str) -> Message {
    Message {
        trace_parent: Some("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".to_owned()),
        transaction: Some("0190-transaction".to_owned()),
        payload: Bytes::from_static(b"\0\xff\r\n"),
        ..message(topic, "Zoë's order, 100%", 1)
    }
}

/// Receives and acknowledges in a loop, because the broker redelivers the message if the acknowledgement is too late.
pub(crate) async fn a_message_arrives_as_it_was_sent(sent: &Message, subscriber: &mut impl Subscriber) {
    let arriving = async {
        loop {
            let delivery = receive(subscriber).await;
            assert_eq!(delivery.message.unwrap(), *sent);
            if subscriber.acknowledge(vec![delivery.receipt]).await.is_ok() {
                return;
            }
        }
    };
    timeout(TIMEOUT, arriving).await.unwrap();
}

pub(crate) async fn unacknowledged_messages_are_redelivered_before_later_ones<S: Subscriber>(
    topic: &str,
    publisher: &impl Publisher,
    subscribe: impl Fn() -> S,
) {
    for n in 0..10 {
        publish(publisher, &message(topic, "a", n)).await;
    }
    // Subscribes after the messages were published, because some brokers deliver no further message of a key until the earlier ones
    // are acknowledged.
    let mut first = subscribe();
    let mut receipts = Vec::new();
    for n in 0..10 {
        let delivery = receive(&mut first).await;
        assert_eq!(number(&delivery), n);
        receipts.push(delivery.receipt);
    }
    first.acknowledge(receipts.drain(..3).collect()).await.unwrap();
    // As if the process had died.
    drop((first, receipts));

    let mut second = subscribe();
    for n in 10..20 {
        publish(publisher, &message(topic, "a", n)).await;
    }
    for n in 3..20 {
        settle(n, &mut second).await;
    }
}

/// Receives message `n`, and skips redeliveries of earlier ones. A stall of the machine may cause redeliveries even of acknowledged
/// messages.
pub(crate) async fn receive_nth<S: Subscriber>(n: usize, subscriber: &mut S) -> Delivery<S::Receipt> {
    let receiving = async {
        loop {
            let delivery = receive(subscriber).await;
            let number = number(&delivery);
            assert!(number <= n, "{number} came before {n}");
            if number == n {
                return delivery;
            }
            // After an error the broker redelivers the message.
            let _ = subscriber.acknowledge(vec![delivery.receipt]).await;
        }
    };
    timeout(TIMEOUT, receiving).await.unwrap()
}

/// Receives message `n`, and acknowledges it. Retries both if the acknowledgement was too late.
pub(crate) async fn settle(n: usize, subscriber: &mut impl Subscriber) {
    let settling = async {
        loop {
            let delivery = receive_nth(n, subscriber).await;
            if subscriber.acknowledge(vec![delivery.receipt]).await.is_ok() {
                return;
            }
        }
    };
    timeout(TIMEOUT, settling).await.unwrap();
}

/// The first process acknowledges all messages but the last `unacknowledged` ones, and remains the reader.
pub(crate) async fn one_process_reads_at_a_time<S: Subscriber<Receipt: Debug>>(
    topic: &str,
    publisher: &impl Publisher,
    subscribe: impl Fn() -> S,
    unacknowledged: usize,
) {
    let begun = Instant::now();
    let (mut first, mut receipts) = (subscribe(), VecDeque::new());
    publish(publisher, &message(topic, "a", 0)).await;
    // For some brokers the first acknowledgement opens a connection, which may time out.
    settle(0, &mut first).await;
    publish(publisher, &message(topic, "a", 1)).await;
    receipts.push_back(receive_nth(1, &mut first).await.receipt);
    acknowledge_all_but(unacknowledged, &mut receipts, &mut first).await;

    let mut second = subscribe();
    let read_by_first = async {
        let mut next = 2;
        while next < 200 && begun.elapsed() < READ_ALONE {
            publish(publisher, &message(topic, "a", next)).await;
            let delivery = receive_nth(next, &mut first).await;
            receipts.push_back(delivery.receipt);
            acknowledge_all_but(unacknowledged, &mut receipts, &mut first).await;
            sleep(Duration::from_millis(5)).await;
            next += 1;
        }
        acknowledge_all_but(0, &mut receipts, &mut first).await;
        next
    };
    let next = tokio::select! {
        delivery = next_delivery(&mut second) => panic!("{delivery:?}"),
        next = read_by_first => next,
    };
    drop(first);
    publish(publisher, &message(topic, "a", next)).await;
    receive_nth(next, &mut second).await;
}

/// Acknowledges all received messages but the last ones.
async fn acknowledge_all_but<S: Subscriber>(
    kept: usize,
    receipts: &mut VecDeque<S::Receipt>,
    subscriber: &mut S,
) {
    if receipts.len() > kept {
        let done = receipts.drain(..receipts.len() - kept).collect();
        subscriber.acknowledge(done).await.unwrap();
    }
}

pub(crate) async fn a_dropped_receipt_causes_redelivery(
    topic: &str,
    publisher: &impl Publisher,
    mut subscriber: impl Subscriber,
) {
    publish(publisher, &message(topic, "a", 7)).await;
    assert_eq!(number(&receive(&mut subscriber).await), 7);
    settle(7, &mut subscriber).await;
}

/// `restart` kills the server, and starts it again.
pub(crate) async fn nothing_confirmed_is_lost_or_out_of_order_when_the_server_is_killed(
    topic: &'static str,
    publisher: impl Publisher,
    subscriber: impl Subscriber,
    restart: impl FnMut() + Send + 'static,
) {
    nothing_confirmed_is_lost_or_out_of_order(OF_EACH_KEY, topic, publisher, subscriber, restart).await;
}

/// As [`nothing_confirmed_is_lost_or_out_of_order_when_the_server_is_killed`], with `of_each_key` messages for each key.
pub(crate) async fn nothing_confirmed_is_lost_or_out_of_order(
    of_each_key: usize,
    topic: &'static str,
    publisher: impl Publisher,
    mut subscriber: impl Subscriber,
    mut restart: impl FnMut() + Send + 'static,
) {
    let (publisher, confirmed) = (Arc::new(publisher), Arc::new(AtomicUsize::new(0)));
    let mut publishing = JoinSet::new();
    for key in 0..KEYS {
        let (publisher, confirmed) = (Arc::clone(&publisher), Arc::clone(&confirmed));
        publishing.spawn(async move {
            for n in 0..of_each_key {
                let message = message(topic, &key.to_string(), n);
                while let Err(error) = publisher.publish(&message).await {
                    assert!(matches!(error, PublishError::Unavailable { .. }), "{error}");
                    sleep(Duration::from_millis(20)).await;
                }
                confirmed.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    let killing = spawn_blocking({
        let confirmed = Arc::clone(&confirmed);
        move || {
            for kill in 1..=KILLS {
                while confirmed.load(Ordering::Relaxed) < KEYS * of_each_key * kill / (KILLS + 1) {
                    std::thread::sleep(Duration::from_millis(1));
                }
                restart();
            }
            // Returned to the test, because dropping the closure ends the server.
            restart
        }
    });

    let (mut next, mut repeated) = (HashMap::<String, usize>::new(), 0);
    while next.values().sum::<usize>() < KEYS * of_each_key {
        let delivery = match timeout(TIMEOUT, subscriber.receive()).await.unwrap() {
            Ok(delivery) => delivery,
            Err(SubscribeError::Unavailable { .. }) => continue,
            Err(error) => panic!("{error}"),
        };
        let key = delivery.message.as_ref().unwrap().key.clone();
        let (n, next) = (number(&delivery), next.entry(key).or_insert(0));
        assert!(n <= *next, "{n} came before {next}");
        repeated += usize::from(n < *next);
        *next = (*next).max(n + 1);
        // After an error the broker redelivers the message.
        let _ = subscriber.acknowledge(vec![delivery.receipt]).await;
    }
    publishing.join_all().await;
    drop(killing.await.unwrap());
    println!("{repeated} messages were redelivered");
}
