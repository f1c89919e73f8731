//! A broker in memory that refuses or fails on request.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;
use unanimo_messages::{Message, PublishError, Publisher};
use unanimo_service_database::servers::TIMEOUT;

/// Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct RefusingBroker {
    state: Arc<Mutex<State>>,
    changed: Arc<Notify>,
}

#[derive(Debug, Default)]
struct State {
    /// The confirmed messages, without duplicates.
    confirmed: Vec<Message>,
    /// Their ids.
    ids: HashSet<String>,
    /// The number of confirmations, including duplicates.
    deliveries: usize,
    /// The topic and key of each running `publish` call.
    in_flight: HashSet<(String, String)>,
    /// The configured answers, by the text of a message or by topic.
    answers: HashMap<String, Answer>,
}

/// An answer other than a confirmation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Answer {
    Refusal,
    QueueFull,
    QueueMissing,
}

impl RefusingBroker {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Sets the answer for a message or a topic.
    pub(crate) fn answer(&self, which: &str, answer: Answer) {
        self.state().answers.insert(which.to_owned(), answer);
    }

    /// Removes the configured answer for a message or a topic, so that the broker confirms it from now on.
    pub(crate) fn confirm(&self, which: &str) {
        self.state().answers.remove(which);
    }

    /// Waits until this many messages are confirmed, and returns their texts. Duplicates count once.
    pub(crate) async fn texts(&self, count: usize) -> Vec<String> {
        let messages = self.messages(count).await;
        messages.iter().map(text).collect()
    }

    /// As [`texts`](Self::texts), but returns the messages. The timeout starts again when their number grows.
    pub(crate) async fn messages(&self, count: usize) -> Vec<Message> {
        let mut confirmed = self.state().confirmed.len();
        while confirmed < count {
            confirmed = self.wait_for_more_than(confirmed).await;
        }
        self.state().confirmed.clone()
    }

    /// The number of confirmed messages, including duplicates.
    pub(crate) fn deliveries(&self) -> usize {
        self.state().deliveries
    }

    /// Waits until more messages are confirmed, and returns their number.
    async fn wait_for_more_than(&self, before: usize) -> usize {
        let waiting = async {
            loop {
                let changed = self.changed.notified();
                let confirmed = self.state().confirmed.len();
                if confirmed > before {
                    return confirmed;
                }
                changed.await;
            }
        };
        let waited = timeout(TIMEOUT, waiting).await;
        waited.unwrap_or_else(|_| {
            let texts: Vec<String> = self.state().confirmed.iter().map(text).collect();
            panic!("timed out; confirmed: {texts:?}")
        })
    }
}

/// The payload, with the topic as a prefix unless that is `orders`.
fn text(message: &Message) -> String {
    let payload = String::from_utf8_lossy(&message.payload);
    match message.topic.as_str() {
        "orders" => payload.into_owned(),
        topic => format!("{topic}/{payload}"),
    }
}

impl Publisher for RefusingBroker {
    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        let key = (message.topic.clone(), message.key.clone());
        let is_alone = self.state().in_flight.insert(key.clone());
        assert!(is_alone, "two messages of one key in flight: {key:?}");
        // Leaves time for a second message of the key, which the assertion above would catch.
        tokio::time::sleep(Duration::from_millis(1)).await;
        let text = text(message);
        let mut state = self.state();
        state.in_flight.remove(&key);
        let answers = &state.answers;
        let answer = answers.get(&text).or(answers.get(&message.topic)).copied();
        let answered = match answer {
            None => {
                state.deliveries += 1;
                if state.ids.insert(message.id.clone()) {
                    state.confirmed.push(message.clone());
                }
                Ok(())
            }
            Some(Answer::Refusal) => Err(PublishError::Refused {
                reason: format!("{text} is not wanted"),
            }),
            Some(Answer::QueueFull) => Err(PublishError::Unavailable {
                reason: format!("the queue {} is full", message.topic),
            }),
            Some(Answer::QueueMissing) => Err(PublishError::Unavailable {
                reason: format!("there is no queue {}", message.topic),
            }),
        };
        drop(state);
        self.changed.notify_waiters();
        answered
    }
}
