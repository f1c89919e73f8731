//! The text of `show`.

use std::fmt::{Display, Write as _};

use unanimo_messages::saga::{Instance, Status};

use crate::letter::{Letter, timestamp};
use crate::output::{printable, printable_lines};
use crate::sagas::{SagaId, step};

/// Describes a message and the possible remedies. The payload comes last, so that its lines cannot be
/// mistaken for other fields.
pub(crate) fn describe(letter: &Letter) -> String {
    let mut text = String::new();
    let mut field = |name: &str, value: &str| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name:<13}{}", printable(value));
    };
    field("id", &letter.id.to_string());
    let since = letter.since.date();
    match &letter.consumer {
        Some(consumer) => field(
            "dead letter",
            &format!("since {since}, in the consumer {consumer}"),
        ),
        None => field("refused", &format!("{since} by the broker")),
    }
    // A message that was queued behind another one of its key has no error until its first attempt.
    if !letter.error.is_empty() {
        field("error", &letter.error);
    }
    if let Some(attempts) = letter.attempts {
        field("attempts", &attempts.to_string());
    }
    if let Some(time) = letter.next_attempt {
        field("next attempt", &time.date().to_string());
    }
    field("waiting", &format!("{} messages behind it", letter.waiting));
    match &letter.message {
        Ok(message) => {
            field("topic", &message.topic);
            field("key", &message.key);
            field("kind", &message.kind);
            field("message id", &message.id);
            if let Some(source) = letter.source() {
                field("source", source);
            }
            field("written", &timestamp(message.time).date().to_string());
            field("transaction", message.transaction.as_deref().unwrap_or("none"));
            field("trace parent", message.trace_parent.as_deref().unwrap_or("none"));
        }
        Err(unreadable) => {
            field("topic", &unreadable.topic);
            field("message id", &unreadable.id);
            field("unreadable", &unreadable.reason);
        }
    }
    if let Some(saga) = &letter.saga {
        field("saga", &progress(saga));
        field("state", &String::from_utf8_lossy(&saga.state));
    }
    field("to do", &remedy(letter));
    let payload = letter.payload();
    match std::str::from_utf8(payload) {
        Ok(payload) => text + "payload\n" + &printable_lines(payload) + "\n",
        Err(_) => {
            text + &format!(
                "payload      {} bytes of binary data; --json has them in base64\n",
                payload.len()
            )
        }
    }
}

/// Describes a saga and the possible remedies.
pub(crate) fn describe_saga(id: &SagaId, saga: &Instance) -> String {
    let remedy = match saga.status {
        Status::Finished | Status::Compensated => "nothing, it has ended".to_owned(),
        Status::Running | Status::Compensating => format!(
            "nothing, if the step may take this long. If a message to the saga was lost, send it again; `unanimo messages retry {id}` \
             retries the step now. Or {}",
            saga_remedy(id, saga)
        ),
        Status::NeedsOperator => stuck_saga_remedy(id, saga),
    };
    let fields = [
        ("saga", progress(saga)),
        ("error", saga.error.clone().unwrap_or("none".to_owned())),
        ("state", String::from_utf8_lossy(&saga.state).into_owned()),
        ("to do", remedy),
    ];
    let lines = fields.map(|(name, value)| format!("{name:<13}{}\n", printable(&value)));
    lines.concat()
}

/// Describes the current step of a saga, and when the saga reached it.
fn progress(saga: &Instance) -> String {
    let since = timestamp(saga.since).date();
    match &saga.reason {
        _ if saga.step.is_empty() => format!("ended {since}"),
        Some(reason) => format!("compensating {} since {since}, because of: {reason}", saga.step),
        None => format!("at the step {} since {since}", saga.step),
    }
}

fn remedy(letter: &Letter) -> String {
    let id = letter.id;
    match (&letter.message, letter.next_attempt, &letter.saga) {
        (Err(_), _, _) => format!(
            "map it with Consumer::map_unreadable, then run `unanimo messages retry {id}`; or have its producer send it again in a \
             readable form, then run `unanimo messages drop {id} --reason TEXT`"
        ),
        (Ok(_), Some(_), _) => {
            format!("nothing, the consumer retries it; `unanimo messages retry {id}` makes it retry now")
        }
        (Ok(_), None, Some(saga)) => stuck_saga_remedy(&id, saga),
        (Ok(_), None, None) => format!(
            "correct the cause, then run `unanimo messages retry {id}`; or discard it with `unanimo messages drop {id} --reason TEXT`"
        ),
    }
}

/// The commands for a saga that needs an operator.
fn stuck_saga_remedy(id: &impl Display, saga: &Instance) -> String {
    format!(
        "correct the cause, then run `unanimo messages retry {id}`; or {}",
        saga_remedy(id, saga)
    )
}

/// The commands for a saga whose error cannot be corrected.
pub(crate) fn saga_remedy(id: &impl Display, saga: &Instance) -> String {
    let step = step(saga);
    format!(
        "do the work by hand, and run `unanimo messages skip {id} --step {step}`; or undo the whole saga with \
         `unanimo messages compensate {id}`"
    )
}
