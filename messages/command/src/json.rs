//! Messages as JSON objects. Scripts read them, so names and meanings must not change.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use unanimo_values::Timestamp;

use crate::letter::{Letter, timestamp};

/// A message, with its saga if it is a saga's command.
#[derive(Serialize)]
pub(crate) struct LetterObject<'a> {
    #[serde(flatten)]
    pub(crate) fields: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    saga: Option<SagaObject<'a>>,
}

/// A saga with its state as raw JSON: a [`Value`] would round numbers beyond 64 bits.
#[derive(Serialize)]
pub(crate) struct SagaObject<'a> {
    #[serde(flatten)]
    fields: Value,
    /// None if the state is not JSON.
    state: Option<&'a RawValue>,
}

impl<'a> SagaObject<'a> {
    pub(crate) fn new(fields: Value, state: &'a [u8]) -> Self {
        let state = serde_json::from_slice(state).ok();
        Self { fields, state }
    }
}

/// The fields that `list` shows.
pub(crate) fn summary(letter: &Letter) -> Value {
    let (message, topic, key, kind) = match &letter.message {
        Ok(message) => (
            &message.id,
            &message.topic,
            Some(&message.key),
            Some(&message.kind),
        ),
        Err(unreadable) => (&unreadable.id, &unreadable.topic, None, None),
    };
    json!({
        "id": letter.id.to_string(),
        "consumer": letter.consumer,
        "topic": topic,
        "key": key,
        "kind": kind,
        "message_id": message,
        "since_unix_ms": letter.since.unix_ms(),
        "attempts": letter.attempts,
        "next_attempt_unix_ms": letter.next_attempt.map(Timestamp::unix_ms),
        "waiting": letter.waiting,
        "error": letter.error,
    })
}

/// All fields of a message.
pub(crate) fn details(letter: &Letter) -> LetterObject<'_> {
    let mut object = summary(letter);
    if let Ok(message) = &letter.message {
        object["source"] = letter.source().into();
        object["time_unix_ms"] = timestamp(message.time).unix_ms().into();
        object["trace_parent"] = message.trace_parent.clone().into();
        object["transaction"] = message.transaction.clone().into();
    }
    match &letter.message {
        Ok(message) if message.content_type.is_none() && message.headers.is_empty() => {}
        Ok(message) => {
            object["content_type"] = message.content_type.clone().into();
            object["headers"] = json!(message.headers);
        }
        Err(unreadable) => object["headers"] = json!(unreadable.headers),
    }
    let saga = letter.saga.as_ref().map(|saga| {
        let fields = json!({
            "step": saga.step,
            "since_unix_ms": timestamp(saga.since).unix_ms(),
            "compensated_because": saga.reason,
        });
        SagaObject::new(fields, &saga.state)
    });
    let payload = letter.payload();
    match std::str::from_utf8(payload) {
        Ok(text) => object["payload"] = text.into(),
        Err(_) => object["payload_base64"] = STANDARD.encode(payload).into(),
    }
    LetterObject { fields: object, saga }
}
