//! Helpers for the tests of all brokers.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use tokio::time::timeout;
use unanimo_messages::{Delivery, Message, SubscribeError, Subscriber};

/// Long enough for a disk that stalls.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A folder that does not exist, for a server.
pub(crate) fn fresh_folder() -> PathBuf {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let (broker, process) = (env!("CARGO_CRATE_NAME"), std::process::id());
    std::env::temp_dir().join(format!("unanimo-{broker}-{process}-{number}"))
}

/// The n-th message of a key.
pub(crate) fn message(topic: &str, key: &str, n: usize) -> Message {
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
pub(crate) fn is_timeout(reason: &str) -> bool {
    let texts = [
        "answer within",
        "connection attempt timed out",
        "(timed out)",
        "operation timed out",
    ];
    texts.into_iter().any(|text| reason.contains(text))
}

/// Receives a message, and retries connection attempts and requests that time out.
pub(crate) async fn next_delivery<S: Subscriber>(
    subscriber: &mut S,
) -> Result<Delivery<S::Receipt>, SubscribeError> {
    loop {
        match subscriber.receive().await {
            Err(SubscribeError::Unavailable { reason }) if is_timeout(&reason) => {}
            received => return received,
        }
    }
}

pub(crate) async fn receive<S: Subscriber>(subscriber: &mut S) -> Delivery<S::Receipt> {
    let received = timeout(TIMEOUT, next_delivery(subscriber)).await;
    received.unwrap().unwrap()
}

/// The number in a message.
pub(crate) fn number<R>(delivery: &Delivery<R>) -> usize {
    let payload = delivery.message.as_ref().unwrap().payload.to_vec();
    String::from_utf8(payload).unwrap().parse().unwrap()
}
