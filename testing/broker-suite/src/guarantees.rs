//! Checks of content, redelivery and order, for the suite and for the adapters' own tests.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use unanimo_messages::{Bytes, Delivery, Message, PublishError, Publisher, SubscribeError, Subscriber};

use crate::outcomes::publish;
use crate::support::{TIMEOUT, message, number, receive};

const KEYS: usize = 16;

/// The shortest timeout of a subscriber. A shorter stall cannot cause a failure.
const MIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A message with all fields. Its key and payload contain characters that need encoding.
pub fn whole_message(topic: &str) -> Message {
    Message {
        trace_parent: Some("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".to_owned()),
        transaction: Some("0190-transaction".to_owned()),
        payload: Bytes::from_static(b"\0\xff\r\n"),
        ..message(topic, "Zoë's order, 100%", 1)
    }
}

/// A process dies with unacknowledged messages, and its successor gets them first.
pub async fn unacknowledged_messages_are_redelivered_before_later_ones<S: Subscriber>(
    topic: &str,
    publisher: &impl Publisher,
    subscribe: impl Fn() -> S,
) {
    for n in 0..10 {
        publish(publisher, &message(topic, "a", n)).await;
    }
    // Subscribes after the messages were published, because some brokers deliver no further message of a key
    // until the earlier ones are acknowledged.
    let (mut progress, mut first) = (vec![Instant::now()], subscribe());
    let mut receipts = Vec::new();
    for n in 0..10 {
        let delivery = receive(&mut first).await;
        assert_eq!(number(&delivery), n);
        receipts.push(delivery.receipt);
        progress.push(Instant::now());
    }
    match first.acknowledge(receipts.drain(..3).collect()).await {
        // After a stall the second process receives these messages, too.
        Err(SubscribeError::Unavailable { .. }) if has_stalled(&progress) => {}
        acknowledged => acknowledged.unwrap(),
    }
    // Simulates a crash of the process.
    drop((first, receipts));

    let mut second = subscribe();
    for n in 10..20 {
        publish(publisher, &message(topic, "a", n)).await;
    }
    settle_in_order(3..20, &mut second).await;
}

/// Whether `MIN_TIMEOUT` has passed between two consecutive instants in `progress`, or since the last one.
pub fn has_stalled(progress: &[Instant]) -> bool {
    let mut times = progress.to_vec();
    times.push(Instant::now());
    times.windows(2).any(|step| step[1] - step[0] >= MIN_TIMEOUT)
}

/// Receives message `n`, and skips redeliveries of earlier ones. A stall of the machine may cause
/// redeliveries even of acknowledged messages.
pub async fn receive_nth<S: Subscriber>(n: usize, subscriber: &mut S) -> Delivery<S::Receipt> {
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

/// Receives and acknowledges these messages, whose first deliveries must be in order. After a failed
/// acknowledgement, prefetched messages precede the redelivery.
pub async fn settle_in_order(numbers: Range<usize>, subscriber: &mut impl Subscriber) {
    let (mut next, end) = (numbers.start, numbers.end);
    let mut unsettled: HashSet<usize> = numbers.collect();
    while !unsettled.is_empty() {
        let settling_one = async {
            loop {
                let delivery = receive(subscriber).await;
                let n = number(&delivery);
                assert!(n <= next, "{n} came before {next}");
                assert!(n < end, "{n} came before {unsettled:?} were settled");
                next = next.max(n + 1);
                if subscriber.acknowledge(vec![delivery.receipt]).await.is_ok() && unsettled.remove(&n) {
                    return;
                }
            }
        };
        let settled = timeout(TIMEOUT, settling_one).await;
        assert!(settled.is_ok(), "cannot settle {unsettled:?}");
    }
}

/// `restart` kills the server, and starts it again. It is called `kills` times.
pub async fn nothing_confirmed_is_lost_or_out_of_order(
    messages_per_key: usize,
    kills: usize,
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
            for n in 0..messages_per_key {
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
            for kill in 1..=kills {
                while confirmed.load(Ordering::Relaxed) < KEYS * messages_per_key * kill / (kills + 1) {
                    std::thread::sleep(Duration::from_millis(1));
                }
                restart();
            }
            // Returned to the test, because dropping the closure ends the server.
            restart
        }
    });

    let (mut next, mut repeated) = (HashMap::<String, usize>::new(), 0);
    while next.values().sum::<usize>() < KEYS * messages_per_key {
        let delivery = match timeout(TIMEOUT, subscriber.receive()).await.unwrap() {
            Ok(delivery) => delivery,
            Err(SubscribeError::Unavailable { .. }) => {
                sleep(Duration::from_millis(20)).await;
                continue;
            }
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
