//! The test of brokers at which one process of a service reads, while the others stand by.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use unanimo_messages::{Publisher, Subscriber};

use crate::guarantees::{has_stalled, receive_nth, settle_in_order};
use crate::outcomes::publish;
use crate::support::{message, next_delivery};

/// How long one process reads while another waits. Less than the 30 s after which NATS may let the other one
/// read.
const READ_ALONE: Duration = Duration::from_secs(15);

/// Maximum attempts of the standby test. A stall may use up two, because the second one waits for a
/// redelivery.
const ATTEMPTS: usize = 5;

/// The first process acknowledges all messages but the last `unacknowledged` ones, and remains the reader. A
/// stall may end its lease, so the test then starts again with new processes.
pub async fn one_process_reads_at_a_time<S: Subscriber<Receipt: Debug>>(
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
