//! Waits for the expected result of a publication or a subscription.

use std::fmt::Debug;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use unanimo_messages::{Message, PublishError, Publisher, SubscribeError, Subscriber};

use crate::support::{TIMEOUT, is_timeout, message, next_delivery};

pub(crate) async fn publish(publisher: &impl Publisher, message: &Message) {
    outcome(publisher, message).await.unwrap();
}

/// Publishes a message, and retries if the connection times out.
pub(crate) async fn outcome(publisher: &impl Publisher, message: &Message) -> Result<(), PublishError> {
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
pub(crate) async fn publish_until(
    publisher: &impl Publisher,
    expected: impl Fn(&Result<(), PublishError>) -> bool,
) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let outcome = publisher.publish(&message("orders", "a", 1)).await;
        if expected(&outcome) {
            return;
        }
        assert!(Instant::now() < deadline, "{outcome:?}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Publishes a message that fails. Returns whether the broker refuses it permanently, and the reason.
pub(crate) async fn refusal(publisher: &impl Publisher, message: &Message) -> (bool, String) {
    match outcome(publisher, message).await {
        Err(PublishError::Refused { reason }) => (true, reason),
        Err(PublishError::Unavailable { reason }) => (false, reason),
        Ok(()) => panic!("published"),
    }
}

/// As [`refusal`], for a subscription.
pub(crate) async fn subscription_refusal(mut subscriber: impl Subscriber<Receipt: Debug>) -> (bool, String) {
    let received = timeout(TIMEOUT, next_delivery(&mut subscriber)).await;
    match received.unwrap() {
        Err(SubscribeError::Refused { reason }) => (true, reason),
        Err(SubscribeError::Unavailable { reason }) => (false, reason),
        Ok(delivery) => panic!("{delivery:?}"),
    }
}

pub(crate) fn assert_failure((is_refused, reason): (bool, String), expected: (bool, &str)) {
    assert!(
        is_refused == expected.0 && reason.contains(expected.1),
        "{is_refused}: {reason}"
    );
}
