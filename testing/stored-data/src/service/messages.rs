//! The service's messages and its consumer.

use std::future::pending;
use std::time::{Duration, UNIX_EPOCH};

use tokio::task::JoinHandle;
use unanimo_messages::{
    BoxError, Connection as _, Consumer, ConsumerOptions, Event, EventWithHeaders, Inbox, Message,
    OffsetStore, Outbox, Unreadable,
};

use super::broker::Subscription;
use super::{Connector, Effects as _};
use crate::facts::Headers;

pub(crate) const CONSUMER: &str = "billing";
pub(crate) const PARTITION: &str = "orders/0";
/// A Unix time long before any release.
const LONG_AGO: u64 = 1_700_000_000;

pub(crate) fn message(id: &str) -> Message {
    Message {
        id: id.to_owned(),
        source: "shop".to_owned(),
        topic: "orders".to_owned(),
        key: "Käufer 7".to_owned(),
        kind: "OrderPlaced".to_owned(),
        time: UNIX_EPOCH + Duration::from_secs(LONG_AGO),
        trace_parent: Some("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".to_owned()),
        transaction: Some("01890a5d-ac96-774b-bcce-b302099a8057".to_owned()),
        payload: b"\0\xff'\\\n".to_vec().into(),
        ..Message::default()
    }
}

pub(crate) fn with_headers(id: &str, headers: &Headers) -> Message {
    Message {
        content_type: headers.content_type.clone(),
        headers: headers.others.clone(),
        ..message(id)
    }
}

pub(crate) fn unreadable(headers: &Headers) -> Unreadable {
    Unreadable {
        headers: headers.others.clone(),
        reason: "it has no id".to_owned(),
        id: "position 9".to_owned(),
        topic: "orders".to_owned(),
        payload: b"\xfe".to_vec().into(),
        ..Unreadable::default()
    }
}

/// A message for each form of a mark: ids that are unique by themselves or within their source, and times
/// that are current, old or missing.
pub(crate) fn marked_messages(now: u64) -> Vec<Message> {
    let milliseconds = now * 1000;
    let with_time = format!(
        "{:08x}-{:04x}-7000-8000-000000000001",
        milliseconds >> 16,
        milliseconds & 0xffff
    );
    let (random, long) = ("8e03978e-40d5-43e8-bc93-6e3a0b3b8c0f", "long".repeat(100));
    let all = [
        (with_time.as_str(), "shop", now),
        (random, "shop", now),
        ("current", "shop", now),
        ("current", "shop in Zürich", now),
        (long.as_str(), "shop", now),
        ("old", "shop", LONG_AGO),
        ("undated", "shop", 0),
    ];
    let messages = all.into_iter().map(|(id, source, time)| Message {
        source: source.to_owned(),
        time: UNIX_EPOCH + Duration::from_secs(time),
        ..message(id)
    });
    messages.collect()
}

/// The message at an offset of [`PARTITION`].
pub(crate) fn at_offset(offsets: &OffsetStore, offset: i64) -> Message {
    Message {
        offset: Some(offsets.offset(PARTITION, offset, offset)),
        ..message(&format!("offset {offset}"))
    }
}

/// Marks a message, and returns whether it is new.
pub(crate) async fn mark(database: &impl Connector, consumer: &str, message: &Message) -> bool {
    let mut sql = database.connect().await.unwrap();
    sql.begin().await.unwrap();
    let is_new = Inbox::new(consumer).once(&mut sql, message).await.unwrap();
    sql.commit().await.unwrap();
    is_new
}

pub(crate) async fn send(
    database: &impl Connector,
    topic: &str,
    key: &str,
    payload: &str,
    headers: &Headers,
) {
    let mut sql = database.connect().await.unwrap();
    sql.begin().await.unwrap();
    let mut event = EventWithHeaders::from(Event {
        key,
        kind: "Sent",
        payload: payload.as_bytes(),
    });
    if let Some(content_type) = &headers.content_type {
        event = event.content_type(content_type);
    }
    for (name, value) in &headers.others {
        event = event.header(name, value);
    }
    Outbox::new(topic).send(&mut sql, event).await.unwrap();
    sql.commit().await.unwrap();
}

/// Runs the consumer. If it `fails`, each key stops at its first message.
pub(crate) fn consume<D: Connector>(database: &D, subscription: Subscription, fails: bool) -> JoinHandle<()> {
    let service = database.clone();
    let handler = async move |message: Message| -> Result<(), BoxError> {
        if fails {
            return Err("the printer is on fire".into());
        }
        let mut sql = service.connect().await?;
        sql.begin().await?;
        if Inbox::new(CONSUMER).once(&mut sql, &message).await? {
            sql.record(format!("billed {}", message.id)).await?;
        }
        sql.commit().await
    };
    let consumer = Consumer::new(Inbox::new(CONSUMER), subscription, database.clone());
    tokio::spawn(consumer.options(options(fails)).run(handler, pending()))
}

/// Options with which a handler that `fails` needs an operator at once.
pub(super) fn options(fails: bool) -> ConsumerOptions {
    let mut options = ConsumerOptions::default();
    if fails {
        options.attempts = 1;
    }
    options
}
