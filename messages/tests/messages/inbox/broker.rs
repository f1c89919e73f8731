//! A broker in memory. Its only guarantees are those that consumers need: it delivers at least once, and the
//! messages of each key in order, even to several processes.

use std::collections::{BTreeMap, VecDeque};
use std::mem::replace;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;
use unanimo_harness::wait_until;
use unanimo_messages::{Delivery, Message, PublishError, Publisher, SubscribeError, Subscriber, Unreadable};

type MessageResult = Result<Message, Unreadable>;

#[derive(Clone, Default)]
pub(crate) struct Broker(Arc<BrokerQueue>);

#[derive(Default)]
struct BrokerQueue {
    state: Mutex<QueueState>,
    changed: Notify,
}

#[derive(Default)]
struct QueueState {
    ready: VecDeque<MessageResult>,
    /// The unacknowledged deliveries by receipt, each with its subscription and message.
    unacknowledged: BTreeMap<u64, (u64, MessageResult)>,
    subscriptions: u64,
    deliveries: u64,
    /// Number of deliveries and acknowledgements that fail, out of a thousand.
    faults: u32,
    has_acknowledged: bool,
}

pub(crate) struct Subscription {
    broker: Broker,
    number: u64,
}

impl Broker {
    /// A broker that loses the first acknowledgement, and then `faults` out of a thousand acknowledgements
    /// and deliveries. A lost delivery ends the connection. Calls that only wait for a message are not
    /// counted, because a consumer may start any number of them.
    pub(crate) fn with_faults(faults: u32) -> Self {
        let broker = Self::default();
        broker.state().faults = faults;
        broker
    }

    pub(crate) fn send(&self, messages: impl IntoIterator<Item = Message>) {
        self.state().ready.extend(messages.into_iter().map(Ok));
        self.0.changed.notify_waiters();
    }

    pub(crate) fn send_unreadable(&self, message: Unreadable) {
        self.state().ready.push_back(Err(message));
        self.0.changed.notify_waiters();
    }

    pub(crate) fn subscribe(&self) -> Subscription {
        let mut state = self.state();
        state.subscriptions += 1;
        Subscription {
            broker: self.clone(),
            number: state.subscriptions,
        }
    }

    /// The number of unacknowledged messages.
    pub(crate) fn len(&self) -> usize {
        let state = self.state();
        state.ready.len() + state.unacknowledged.len()
    }

    /// Waits until all messages are acknowledged.
    pub(crate) async fn until_empty(&self) {
        wait_until("an empty broker", async || self.len() == 0).await;
    }

    /// The number of deliveries, including redeliveries.
    pub(crate) fn deliveries(&self) -> u64 {
        self.state().deliveries
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.0.state.lock().unwrap()
    }
}

fn key(message: &MessageResult) -> &str {
    match message {
        Ok(message) => &message.key,
        Err(unreadable) => &unreadable.id,
    }
}

impl QueueState {
    fn is_faulty(&self) -> bool {
        rand::random_range(0..1000) < self.faults
    }

    /// Whether the next acknowledgement is lost. The first one always is, so that each run has a redelivery.
    fn loses_acknowledgement(&mut self) -> bool {
        let is_first = !replace(&mut self.has_acknowledged, true);
        self.faults > 0 && (is_first || self.is_faulty())
    }

    /// Requeues the messages of a lost subscription at the front.
    fn reset(&mut self, subscription: u64) {
        let receipts = self.unacknowledged.iter();
        let receipts = receipts.filter(|(_, (of, _))| *of == subscription);
        let receipts: Vec<u64> = receipts.map(|(receipt, _)| *receipt).collect();
        for receipt in receipts.into_iter().rev() {
            let (_, message) = self.unacknowledged.remove(&receipt).unwrap();
            self.ready.push_front(message);
        }
    }

    /// The index of the first message of a random key. Skips keys with a message that another subscription
    /// has not acknowledged.
    fn choose(&self, subscription: u64) -> Option<usize> {
        let elsewhere = |message: &MessageResult| {
            let mut all = self.unacknowledged.values();
            all.any(|(of, other)| *of != subscription && key(other) == key(message))
        };
        let free: Vec<&str> = self.ready.iter().filter(|one| !elsewhere(one)).map(key).collect();
        let chosen = *free.get(rand::random_range(0..free.len().max(1)))?;
        self.ready.iter().position(|one| key(one) == chosen)
    }

    fn deliver(&mut self, index: usize, subscription: u64) -> Delivery<u64> {
        let message = self.ready.remove(index).unwrap();
        self.deliveries += 1;
        let receipt = self.deliveries;
        self.unacknowledged
            .insert(receipt, (subscription, message.clone()));
        Delivery { message, receipt }
    }
}

impl Publisher for Broker {
    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        self.send([message.clone()]);
        Ok(())
    }
}

impl Subscriber for Subscription {
    type Receipt = u64;

    async fn receive(&mut self) -> Result<Delivery<u64>, SubscribeError> {
        loop {
            let changed = self.broker.0.changed.notified();
            {
                let mut state = self.broker.state();
                if let Some(index) = state.choose(self.number) {
                    if !state.is_faulty() {
                        return Ok(state.deliver(index, self.number));
                    }
                    state.reset(self.number);
                    self.broker.0.changed.notify_waiters();
                    return Err(SubscribeError::Unavailable {
                        reason: "the connection is lost".to_owned(),
                    });
                }
            }
            changed.await;
        }
    }

    async fn acknowledge(&mut self, receipts: Vec<u64>) -> Result<(), SubscribeError> {
        let mut state = self.broker.state();
        let before = state.ready.len();
        // In reverse, because each lost message is put before all others.
        for receipt in receipts.into_iter().rev() {
            let acknowledged = state.unacknowledged.remove(&receipt);
            if let Some((_, message)) = acknowledged.filter(|_| state.loses_acknowledgement()) {
                state.ready.push_front(message);
            }
        }
        // Another subscription may be waiting for one of these keys.
        self.broker.0.changed.notify_waiters();
        if state.ready.len() > before {
            return Err(SubscribeError::Unavailable {
                reason: "an acknowledgement is lost".to_owned(),
            });
        }
        Ok(())
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.broker.state().reset(self.number);
        self.broker.0.changed.notify_waiters();
    }
}
