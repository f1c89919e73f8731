//! A broker in memory, with one subscriber.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use unanimo_messages::{
    Delivery, Message, PublishError, Publisher, Relay, RelayOptions, SubscribeError, Subscriber, Unreadable,
};

use super::saga::SAGA;

/// Delivers the topic of the sagas to its subscriber, and keeps the messages of other topics.
#[derive(Clone)]
pub(crate) struct Broker {
    queue: UnboundedSender<Result<Message, Unreadable>>,
    published: Arc<Mutex<Vec<Message>>>,
    unacknowledged: Arc<AtomicUsize>,
    /// The payload that the broker refuses.
    pub(crate) refuses: Option<&'static str>,
}

pub(crate) struct Subscription {
    queue: UnboundedReceiver<Result<Message, Unreadable>>,
    unacknowledged: Arc<AtomicUsize>,
}

impl Broker {
    pub(crate) fn new() -> (Self, Subscription) {
        let (sender, receiver) = unbounded_channel();
        let broker = Self {
            queue: sender,
            published: Arc::default(),
            unacknowledged: Arc::default(),
            refuses: None,
        };
        let subscription = Subscription {
            queue: receiver,
            unacknowledged: Arc::clone(&broker.unacknowledged),
        };
        (broker, subscription)
    }

    pub(crate) async fn relay(&self, url: &str) -> Relay {
        let options = RelayOptions::new(url, "shop");
        Relay::start(options, self.clone()).await.unwrap()
    }

    pub(crate) fn deliver(&self, message: Result<Message, Unreadable>) {
        self.unacknowledged.fetch_add(1, Ordering::SeqCst);
        // Not every test subscribes.
        let _ = self.queue.send(message);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.unacknowledged.load(Ordering::SeqCst) == 0
    }

    /// The messages of a topic, in the order of their first publication.
    #[cfg(test)]
    pub(crate) fn published(&self, topic: &str) -> Vec<Message> {
        let all = self.published.lock().unwrap();
        all.iter()
            .filter(|message| message.topic == topic)
            .cloned()
            .collect()
    }
}

impl Publisher for Broker {
    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        if self.refuses.is_some_and(|payload| message.payload == payload) {
            let reason = "too large".to_owned();
            return Err(PublishError::Refused { reason });
        }
        if message.topic == SAGA {
            self.deliver(Ok(message.clone()));
        }
        let mut published = self.published.lock().unwrap();
        if published.iter().all(|earlier| earlier.id != message.id) {
            published.push(message.clone());
        }
        Ok(())
    }
}

impl Subscriber for Subscription {
    type Receipt = ();

    async fn receive(&mut self) -> Result<Delivery<()>, SubscribeError> {
        match self.queue.recv().await {
            Some(message) => Ok(Delivery { message, receipt: () }),
            None => std::future::pending().await,
        }
    }

    async fn acknowledge(&mut self, receipts: Vec<()>) -> Result<(), SubscribeError> {
        self.unacknowledged.fetch_sub(receipts.len(), Ordering::SeqCst);
        Ok(())
    }
}
