//! Receives messages from the broker, and acknowledges them after their handlers.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::select;
use tokio::time::{Instant, sleep_until, timeout};
use unanimo_sql::Database;

use super::in_flight::InFlight;
use super::work::Work;
use crate::outage::Outage;
use crate::subscriber::{SubscribeError, Subscriber};

/// Retry delay after an error. The subscription reconnects in the next call.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum messages that are received before an acknowledgement. After a lost connection the broker
/// redelivers unacknowledged ones.
const BATCH: u32 = 32;
/// After this time without an error the subscription counts as connected, even if no message has arrived,
/// because a failing connection attempt would have reported its error sooner.
const RECOVERED_AFTER: Duration = Duration::from_secs(30);
/// Timeout of an acknowledgement. If it expires, the broker redelivers the messages.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ReceiveLoop<S: Subscriber, D: Database> {
    subscriber: S,
    work: Arc<Work<D>>,
    messages: InFlight<S::Receipt, D>,
    receiving: Outage,
    acknowledging: Outage,
}

impl<S: Subscriber, D: Database> ReceiveLoop<S, D> {
    pub(super) fn new(subscriber: S, work: Arc<Work<D>>) -> Self {
        let outage = |event| Outage::new(work.inbox.consumer(), event);
        Self {
            subscriber,
            receiving: outage("cannot receive from the broker; retrying"),
            acknowledging: outage("acknowledgement failed; the broker will redeliver the messages"),
            messages: InFlight::new(Arc::clone(&work)),
            work,
        }
    }

    /// Runs until the consumer stops.
    pub(super) async fn run(&mut self) {
        let stop = self.work.stop.clone();
        let (mut resume_at, mut received) = (Instant::now(), 0);
        loop {
            let has_settled = self.messages.has_settled();
            let may_receive = self.messages.has_room() && !(has_settled && received >= BATCH);
            let subscriber = &mut self.subscriber;
            let receiving = async {
                if resume_at > Instant::now() {
                    sleep_until(resume_at).await;
                }
                subscriber.receive().await
            };
            select! {
                biased;
                () = stop.cancelled() => return,
                Some(()) = self.messages.end_one() => {}
                delivery = receiving, if may_receive => {
                    match self.note(delivery) {
                        Some(delivery) => {
                            self.messages.add(delivery);
                            received += 1;
                        }
                        None => {
                            resume_at = Instant::now() + RETRY_DELAY;
                            self.messages.note_loss();
                        }
                    }
                }
                // This branch is last in the biased `select!`, so it runs only when nothing else is ready:
                // the busier the consumer, the more messages share one acknowledgement.
                () = ready(()), if has_settled => {
                    self.acknowledge().await;
                    received = 0;
                }
                () = sleep_until(resume_at + RECOVERED_AFTER), if may_receive && self.receiving.is_ongoing() => {
                    self.note(Ok(()));
                }
            }
        }
    }

    /// Records the result of a receive in the log and the metrics.
    fn note<T>(&self, answer: Result<T, SubscribeError>) -> Option<T> {
        let answer = self.receiving.note(answer.map_err(Into::into));
        self.work.metrics.set_unavailable(answer.is_none());
        answer
    }

    /// Waits for running handlers after the consumer was stopped.
    pub(super) async fn drain(&mut self) {
        loop {
            // Acknowledges first, because `stop_timeout` may end the wait for the next handler.
            if self.messages.has_settled() {
                self.acknowledge().await;
            } else if self.messages.end_one().await.is_none() {
                return;
            }
        }
    }

    /// Returns the subscriber, and cancels the running handlers.
    pub(super) fn into_subscriber(self) -> S {
        self.subscriber
    }

    /// Acknowledges messages whose handlers have ended, while other handlers continue.
    async fn acknowledge(&mut self) {
        let (receipts, connection) = self.messages.take_settled();
        let acknowledging = timeout(ACKNOWLEDGE_TIMEOUT, self.subscriber.acknowledge(receipts));
        let mut acknowledging = pin!(acknowledging);
        let acknowledged = loop {
            select! {
                biased;
                acknowledged = &mut acknowledging => break acknowledged,
                Some(()) = self.messages.end_one() => {}
            }
        };
        let acknowledged = self.acknowledging.note(match acknowledged {
            Ok(acknowledged) => acknowledged.map_err(Into::into),
            Err(_) => Err(format!("timed out after {ACKNOWLEDGE_TIMEOUT:?}").into()),
        });
        if acknowledged.is_some() {
            self.messages.note_acknowledged(connection);
        }
    }
}
