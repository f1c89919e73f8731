//! The messages in memory, from their arrival until they can be acknowledged.

use std::mem::take;
use std::panic::resume_unwind;
use std::sync::Arc;

use tokio::task::JoinSet;
use unanimo_sql::Database;

use super::key_queues::KeyQueues;
use super::work::{Outcome, Work};
use crate::dead_letters::{MessageResult, ordering_key};
use crate::message::Message;
use crate::subscriber::{Delivery, Unreadable};

pub(super) struct InFlight<R, D: Database> {
    work: Arc<Work<D>>,
    queues: KeyQueues<ReceivedDelivery<R>>,
    tasks: JoinSet<HandlerResult<R>>,
    /// The receipts of messages that can be acknowledged, each with the number of the connection that
    /// delivered it.
    settled: Vec<(R, u64)>,
    /// The number of the current broker connection; each lost connection increments it.
    connection: u64,
    /// The newest connection that has delivered an acknowledged message.
    acknowledged_connection: u64,
}

struct ReceivedDelivery<R> {
    delivery: Delivery<R>,
    connection: u64,
}

/// A message whose handler has ended.
struct HandlerResult<R> {
    ordering_key: String,
    receipt: (R, u64),
    outcome: Outcome,
}

impl<R: Send + 'static, D: Database> InFlight<R, D> {
    pub(super) fn new(work: Arc<Work<D>>) -> Self {
        Self {
            work,
            queues: KeyQueues::default(),
            tasks: JoinSet::new(),
            settled: Vec::new(),
            connection: 0,
            acknowledged_connection: 0,
        }
    }

    /// Whether another message may be received.
    pub(super) fn has_room(&self) -> bool {
        let options = &self.work.options;
        let limit = match self.acknowledged_connection == self.connection {
            true => options.in_flight,
            false => options.in_flight.min(options.parallel),
        };
        self.queues.len() < limit
    }

    /// Records a lost connection, after which the broker redelivers the messages in memory. If connections
    /// break after a short time, receiving all these messages would leave no time to acknowledge any. So the
    /// consumer uses slow start: it holds at most `parallel` messages until one from the new connection is
    /// acknowledged.
    pub(super) fn note_loss(&mut self) {
        self.connection += 1;
    }

    pub(super) fn has_settled(&self) -> bool {
        !self.settled.is_empty()
    }

    /// Takes the receipts that can be acknowledged. Also returns the newest connection that delivered one of
    /// their messages.
    pub(super) fn take_settled(&mut self) -> (Vec<R>, u64) {
        let (receipts, connections): (Vec<R>, Vec<u64>) = take(&mut self.settled).into_iter().unzip();
        (receipts, connections.into_iter().max().unwrap_or_default())
    }

    /// Records a successful acknowledgement; `connection` is from [`take_settled`](Self::take_settled).
    pub(super) fn note_acknowledged(&mut self, connection: u64) {
        self.acknowledged_connection = self.acknowledged_connection.max(connection);
    }

    /// Adds a message. Its handler starts when no other message of its key is being handled.
    pub(super) fn add(&mut self, delivery: Delivery<R>) {
        let delivery = Delivery {
            message: self.work.map_unreadable(delivery.message).and_then(without_nul),
            ..delivery
        };
        let ordering_key = ordering_key(&delivery.message);
        let arrived = ReceivedDelivery {
            delivery,
            connection: self.connection,
        };
        if let Some(arrived) = self.queues.add(&ordering_key, arrived) {
            self.begin(ordering_key, arrived);
        }
    }

    fn begin(&mut self, ordering_key: String, arrived: ReceivedDelivery<R>) {
        let work = Arc::clone(&self.work);
        self.tasks.spawn(async move {
            let ReceivedDelivery { delivery, connection } = arrived;
            let outcome = work.settle(&delivery.message).await;
            HandlerResult {
                ordering_key,
                receipt: (delivery.receipt, connection),
                outcome,
            }
        });
    }

    /// Waits for the end of a handler, and starts the next message of its key. None if no handler runs.
    /// Cancel-safe.
    pub(super) async fn end_one(&mut self) -> Option<()> {
        let ended = match self.tasks.join_next().await? {
            Ok(ended) => ended,
            // This panic is not a handler's, because `guard` catches those.
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            // The runtime is shutting down, and drops this future too.
            Err(_) => std::future::pending().await,
        };
        if ended.outcome == Outcome::Handled && !self.has_room() {
            self.work.room_needed.notify_waiters();
        }
        if ended.outcome != Outcome::Stopped {
            self.settled.push(ended.receipt);
        }
        let next = self.queues.end(&ended.ordering_key);
        if let Some(delivery) = next.filter(|_| !self.work.stop.is_cancelled()) {
            self.begin(ended.ordering_key, delivery);
        }
        Some(())
    }
}

/// Treats a message with a NUL in a header as unreadable, because PostgreSQL could not store it as a dead
/// letter.
fn without_nul(message: Message) -> MessageResult {
    let optional = [&message.trace_parent, &message.transaction]
        .into_iter()
        .flatten();
    let texts = [
        &message.id,
        &message.source,
        &message.topic,
        &message.key,
        &message.kind,
    ];
    if !texts.into_iter().chain(optional).any(|text| text.contains('\0')) {
        return Ok(message);
    }
    Err(Unreadable {
        reason: "a header has a NUL character".to_owned(),
        // An id is unique only within its source.
        id: format!("{:?} {:?}", message.source, message.id),
        topic: message.topic,
        payload: message.payload,
        ..Unreadable::default()
    })
}
