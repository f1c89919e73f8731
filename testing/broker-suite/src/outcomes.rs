//! Waits for the expected result of a publication or a subscription.

use std::fmt::Debug;

use tokio::time::timeout;
use unanimo_harness::retry_until_ok;
use unanimo_messages::{Message, PublishError, Publisher, SubscribeError, Subscriber};

use crate::support::{TIMEOUT, is_timeout, message, next_delivery};

/// Publishes a message, and panics unless the broker confirms it.
pub async fn publish(publisher: &impl Publisher, message: &Message) {
    outcome(publisher, message).await.unwrap();
}

/// Publishes a message, and retries if the connection times out.
pub async fn outcome(publisher: &impl Publisher, message: &Message) -> Result<(), PublishError> {
    let publishing = async {
        loop {
            match publisher.publish(message).await {
                Err(PublishError::Unavailable { reason }) if is_timeout(&reason) => {}
                outcome => return outcome,
            }
        }
    };
    timeout(TIMEOUT, publishing).await.unwrap()
}

/// Retries a publish until the outcome is the expected one.
pub async fn publish_until(publisher: &impl Publisher, expected: impl Fn(&Result<(), PublishError>) -> bool) {
    let attempt = async || match publisher.publish(&message("orders", "a", 1)).await {
        outcome if expected(&outcome) => Ok(()),
        outcome => Err(outcome),
    };
    retry_until_ok("the expected outcome of a publish", attempt).await;
}

/// Publishes a message that fails. Returns whether the broker refuses it permanently, and the reason.
pub async fn refusal(publisher: &impl Publisher, message: &Message) -> (bool, String) {
    match outcome(publisher, message).await {
        Err(PublishError::Refused { reason }) => (true, reason),
        Err(PublishError::Unavailable { reason }) => (false, reason),
        Ok(()) => panic!("published"),
    }
}

/// As [`refusal`], for a subscription.
pub async fn subscription_refusal(mut subscriber: impl Subscriber<Receipt: Debug>) -> (bool, String) {
    let received = timeout(TIMEOUT, next_delivery(&mut subscriber)).await;
    match received.unwrap() {
        Err(SubscribeError::Refused { reason }) => (true, reason),
        Err(SubscribeError::Unavailable { reason }) => (false, reason),
        Ok(delivery) => panic!("{delivery:?}"),
    }
}

/// Checks the result of [`refusal`]: whether it is permanent, and a part of its reason.
pub fn assert_failure((is_refused, reason): (bool, String), expected: (bool, &str)) {
    assert!(
        is_refused == expected.0 && reason.contains(expected.1),
        "{is_refused}: {reason}"
    );
}

/// Waits for an error with this text.
pub async fn wait_for_error(subscriber: &mut impl Subscriber, text: &str) {
    let waiting = async {
        while !subscriber
            .receive()
            .await
            .is_err_and(|error| error.to_string().contains(text))
        {}
    };
    timeout(TIMEOUT, waiting).await.unwrap();
}

/// Waits for the next delivery, after any number of errors.
pub async fn wait_for_delivery(subscriber: &mut impl Subscriber) {
    let waiting = async { while subscriber.receive().await.is_err() {} };
    timeout(TIMEOUT, waiting).await.unwrap();
}
