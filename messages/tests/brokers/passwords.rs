//! Helpers for tests that rotate the password or key of a subscriber.

use tokio::time::timeout;
use unanimo_messages::Subscriber;

use crate::support::TIMEOUT;

/// Waits for an error with this text.
pub(crate) async fn wait_for_error(subscriber: &mut impl Subscriber, text: &str) {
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
pub(crate) async fn wait_for_delivery(subscriber: &mut impl Subscriber) {
    let waiting = async { while subscriber.receive().await.is_err() {} };
    timeout(TIMEOUT, waiting).await.unwrap();
}
