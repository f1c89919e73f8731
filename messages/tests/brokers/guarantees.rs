//! The guarantees of every subscription to a stream: content, redelivery and order.

use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt::Debug;
use std::ops::Range;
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
const MESSAGES_PER_KEY: usize = 150;
const KILLS: usize = 3;

/// How long one process reads while another waits. Less than the 30 s after which NATS may let the other one read.
const READ_ALONE: Duration = Duration::from_secs(15);

/// The shortest timeout of a subscriber. A shorter stall cannot cause a failure.
const MIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum attempts of the standby test. A stall may use up two, because the second one waits for a redelivery.
const ATTEMPTS: usize = 5;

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

/// Whether [`MIN_TIMEOUT`] has passed between two consecutive instants in `progress`, or since the last one.
fn has_stalled(progress: &[Instant]) -> bool {
    let mut times = progress.to_vec();
    times.push(Instant::now());
    times.windows(2).any(|step| step[1] - step[0] >= MIN_TIMEOUT)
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

/// Receives and acknowledges these messages, whose first deliveries must be in order. After a failed acknowledgement, prefetched messages
/// precede the redelivery.
pub(crate) async fn settle_in_order(numbers: Range<usize>, subscriber: &mut impl Subscriber) {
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

/// The first process acknowledges all messages but the last `unacknowledged` ones, and remains the reader. A stall may end its lease, so
/// the test then starts again with new processes.
pub(crate) async fn one_process_reads_at_a_time<S: Subscriber<Receipt: Debug>>(
    topic: &str,
    publisher: &impl Publisher,
    subscribe: impl Fn() -> S,
    unacknowledged: usize,
) {
    let mut published = 0;
    for attempt in 1..=ATTEMPTS {
        let mut progress = vec![Instant::now()];
        let mut publish_next = async || {
            progress.push(Instant::now());
            let n = published;
            published += 1;
            publish(publisher, &message(topic, "a", n)).await;
            n
        };
        let error = match read_with_standby(&mut publish_next, &subscribe, unacknowledged).await {
            Ok(mut second) => {
                receive_nth(publish_next().await, &mut second).await;
                return;
            }
            Err(error) => error,
        };
        assert!(has_stalled(&progress) && attempt < ATTEMPTS, "{error}");
    }
}

/// Reads with one process while a second one stands by. Ends the first process, and returns the second.
async fn read_with_standby<S: Subscriber<Receipt: Debug>>(
    publish_next: &mut impl AsyncFnMut() -> usize,
    subscribe: impl Fn() -> S,
    unacknowledged: usize,
) -> Result<S, String> {
    let begun = Instant::now();
    let (mut first, mut receipts) = (subscribe(), VecDeque::new());
    // For some brokers the first acknowledgement opens a connection, which may time out.
    let n = publish_next().await;
    settle_in_order(n..n + 1, &mut first).await;
    receipts.push_back(receive_nth(publish_next().await, &mut first).await.receipt);
    acknowledge_all_but(unacknowledged, &mut receipts, &mut first).await?;
    if begun.elapsed() >= READ_ALONE {
        return Err("READ_ALONE elapsed before the standby started".to_owned());
    }

    let mut second = subscribe();
    let read_by_first = async {
        for _ in (0..200).take_while(|_| begun.elapsed() < READ_ALONE) {
            let delivery = receive_nth(publish_next().await, &mut first).await;
            receipts.push_back(delivery.receipt);
            acknowledge_all_but(unacknowledged, &mut receipts, &mut first).await?;
            sleep(Duration::from_millis(5)).await;
        }
        acknowledge_all_but(0, &mut receipts, &mut first).await
    };
    tokio::select! {
        delivery = next_delivery(&mut second) => return Err(format!("the standby received {delivery:?}")),
        read = read_by_first => read?,
    }
    Ok(second)
}

/// Acknowledges all received messages but the last `kept`.
async fn acknowledge_all_but<S: Subscriber>(
    kept: usize,
    receipts: &mut VecDeque<S::Receipt>,
    subscriber: &mut S,
) -> Result<(), String> {
    if receipts.len() > kept {
        let done = receipts.drain(..receipts.len() - kept).collect();
        let acknowledged = subscriber.acknowledge(done).await;
        acknowledged.map_err(|error| error.to_string())?;
    }
    Ok(())
}

pub(crate) async fn a_dropped_receipt_causes_redelivery(
    topic: &str,
    publisher: &impl Publisher,
    mut subscriber: impl Subscriber,
) {
    publish(publisher, &message(topic, "a", 7)).await;
    assert_eq!(number(&receive(&mut subscriber).await), 7);
    settle_in_order(7..8, &mut subscriber).await;
}

/// `restart` kills the server, and starts it again.
pub(crate) async fn nothing_confirmed_is_lost_or_out_of_order_when_the_server_is_killed(
    topic: &'static str,
    publisher: impl Publisher,
    subscriber: impl Subscriber,
    restart: impl FnMut() + Send + 'static,
) {
    nothing_confirmed_is_lost_or_out_of_order(MESSAGES_PER_KEY, topic, publisher, subscriber, restart).await;
}

/// As [`nothing_confirmed_is_lost_or_out_of_order_when_the_server_is_killed`], with `messages_per_key` messages for each key.
pub(crate) async fn nothing_confirmed_is_lost_or_out_of_order(
    messages_per_key: usize,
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
            for kill in 1..=KILLS {
                while confirmed.load(Ordering::Relaxed) < KEYS * messages_per_key * kill / (KILLS + 1) {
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
