//! Numbered messages, and receiving that outlasts a stall of the machine.

use std::time::{Duration, SystemTime};

use tokio::time::timeout;
use unanimo_messages::{Delivery, Message, SubscribeError, Subscriber};

/// Long enough for a disk that stalls.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The n-th message of a key.
pub fn message(topic: &str, key: &str, n: usize) -> Message {
    Message {
        id: format!("{topic}-{key}-{n}"),
        source: "shop".to_owned(),
        topic: topic.to_owned(),
        key: key.to_owned(),
        kind: "OrderPlaced".to_owned(),
        time: SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000),
        trace_parent: None,
        transaction: None,
        payload: n.to_string().into(),
        ..Message::default()
    }
}

/// Whether a connection attempt or a request has timed out, for example during a stall of the machine. The
/// next one may succeed.
pub fn is_timeout(reason: &str) -> bool {
    let texts = [
        "answer within",
        "connection attempt timed out",
        "(timed out)",
        "operation timed out",
    ];
    texts.into_iter().any(|text| reason.contains(text))
}

/// Receives a message, and retries connection attempts and requests that time out.
pub async fn next_delivery<S: Subscriber>(
    subscriber: &mut S,
) -> Result<Delivery<S::Receipt>, SubscribeError> {
    loop {
        match subscriber.receive().await {
            Err(SubscribeError::Unavailable { reason }) if is_timeout(&reason) => {}
            received => return received,
        }
    }
}

/// Receives a message, and panics after an error or [`TIMEOUT`].
pub async fn receive<S: Subscriber>(subscriber: &mut S) -> Delivery<S::Receipt> {
    let received = timeout(TIMEOUT, next_delivery(subscriber)).await;
    received.unwrap().unwrap()
}

/// The number in a message.
pub fn number<R>(delivery: &Delivery<R>) -> usize {
    let payload = delivery.message.as_ref().unwrap().payload.to_vec();
    String::from_utf8(payload).unwrap().parse().unwrap()
}
