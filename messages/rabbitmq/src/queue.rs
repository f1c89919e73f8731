//! Declares a queue, or checks that the existing one neither loses nor reorders messages.
//!
//! AMQP cannot read the settings of a queue. But the server rejects a declaration that differs from the
//! existing queue, and names the first difference. So the check begins with the declaration that the library
//! prefers, and adopts one difference after the other, until a setting is unsafe or the server agrees. Only
//! that agreement proves a queue safe, so a misread reply cannot let an unsafe one pass. No unsafe
//! declaration is ever sent, because it would bring back a queue that an operator has just deleted.
//!
//! Left out: policies, which AMQP does not show.

use std::collections::BTreeMap;

use lapin::options::QueueDeclareOptions;
use lapin::protocol::constants::REPLY_SUCCESS;
use lapin::protocol::{AMQPErrorKind, AMQPSoftError};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use unanimo_messages::broker::{Failure, refuse_setting};

use crate::connection::Connection;
use crate::failure::{self, reply};
use crate::properties::to_short_string;

const DURABLE: &str = "durable";
const AUTO_DELETE: &str = "auto_delete";
const TYPE: &str = "x-queue-type";
const SINGLE_CONSUMER: &str = "x-single-active-consumer";
const OVERFLOW: &str = "x-overflow";
const DELIVERY_LIMIT: &str = "x-delivery-limit";

/// Bounds the declarations of one check. Each adopts one setting, and no queue has this many.
const MAX_DIFFERENCES: usize = 32;

/// A queue that has passed the check.
#[derive(Default)]
pub(crate) struct Queue {
    /// Whether it was missing.
    pub(crate) is_new: bool,
    /// Whether the server would share its messages among several consumers, unless one of them is exclusive.
    pub(crate) is_shared: bool,
}

/// Declares the queue if it is missing, and checks it otherwise.
pub(crate) async fn declare(
    connection: &Connection,
    queue: &str,
    is_cluster: bool,
) -> Result<Queue, Failure> {
    // The server would make up a name, or remove the line breaks.
    if queue.is_empty() || queue.contains(['\r', '\n']) {
        return Err(Failure::Refused(format!(
            "{queue:?} cannot name a queue: use one line of text"
        )));
    }
    let name = to_short_string("queue", queue)?;
    let passive = QueueDeclareOptions::default().passive();
    let is_new = match send(connection, &name, passive, FieldTable::default()).await? {
        Ok(()) => false,
        Err(error) => match reply(&error) {
            Some((AMQPErrorKind::Soft(AMQPSoftError::NOTFOUND), text)) if text.contains("no queue") => true,
            _ => return unchecked(&error, queue),
        },
    };
    let mut declaration = Declaration::preferred(connection.major_version(), is_cluster);
    for _ in 0..MAX_DIFFERENCES {
        let Err(error) = send(connection, &name, declaration.options(), declaration.arguments()).await?
        else {
            let is_shared = !declaration.is_set(SINGLE_CONSUMER) && declaration.has(TYPE, "classic");
            return Ok(Queue { is_new, is_shared });
        };
        if !reply(&error).is_some_and(|(_, text)| declaration.adopt(text)) {
            return unchecked(&error, queue);
        }
        for (setting, consequence) in declaration.hazards() {
            let problem = format!(
                "the queue {queue} {consequence}. Replace it: once it is empty, run rabbitmqctl delete_queue {queue}. The library then \
                 declares a safe one; bind that to your exchange if you use one"
            );
            refuse_setting(setting, &problem)?;
        }
    }
    let problem = format!("RabbitMQ does not show the settings of the queue {queue}. Use a shorter name");
    refuse_setting("unchecked_queue", &problem).map(|()| Queue::default())
}

/// Sends a declaration on a channel of its own, because a rejection closes the channel. The inner error is
/// the server's answer.
async fn send(
    connection: &Connection,
    name: &ShortString,
    options: QueueDeclareOptions,
    arguments: FieldTable,
) -> Result<lapin::Result<()>, Failure> {
    let channel = connection.channel().await?;
    if let Err(error) = channel.queue_declare(name.clone(), options, arguments).await {
        return Ok(Err(error));
    }
    Ok(channel.close(REPLY_SUCCESS, "OK".into()).await)
}

/// Answers an error that hides the queue's settings.
fn unchecked(error: &lapin::Error, queue: &str) -> Result<Queue, Failure> {
    let (text, remedy) = match reply(error) {
        Some((AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED), text)) => (
            text,
            "Give the user the permission to configure it, with rabbitmqctl set_permissions",
        ),
        Some((AMQPErrorKind::Soft(AMQPSoftError::RESOURCELOCKED), text)) => (
            text,
            "An exclusive queue ends with its connection: close that, and the library declares a durable one",
        ),
        Some((AMQPErrorKind::Soft(AMQPSoftError::PRECONDITIONFAILED), text)) => (
            text,
            "If the queue exists and is empty, delete it, and the library declares a safe one",
        ),
        _ => return Err(failure::consume_failure(error, queue)),
    };
    let problem = format!(
        "the queue {queue} cannot be declared or checked, so it may lose messages ({text}). {remedy}"
    );
    refuse_setting("unchecked_queue", &problem).map(|()| Queue::default())
}

/// The flags and arguments of a queue, by the names that the server's replies have for them.
struct Declaration {
    settings: BTreeMap<String, AMQPValue>,
    /// RabbitMQ 4 drops a message of a quorum queue after 20 deliveries, unless the limit is negative.
    /// Earlier versions have no default limit, and with a negative one they drop a message at its first
    /// redelivery.
    has_default_limit: bool,
}

impl Declaration {
    fn preferred(major_version: u32, is_cluster: bool) -> Self {
        let has_default_limit = major_version >= 4;
        // On a single node of RabbitMQ 3.10 a quorum queue may stay without a leader after a restart.
        let kind = if has_default_limit || is_cluster {
            "quorum"
        } else {
            "classic"
        };
        let settings = [
            (DURABLE, AMQPValue::Boolean(true)),
            (TYPE, text(kind)),
            (SINGLE_CONSUMER, AMQPValue::Boolean(true)),
            // Takes effect if a policy limits the length.
            (OVERFLOW, text("reject-publish")),
        ];
        let limit = has_default_limit.then_some((DELIVERY_LIMIT, AMQPValue::LongLongInt(-1)));
        let settings = settings.into_iter().chain(limit);
        Self {
            settings: settings.map(|(name, value)| (name.to_owned(), value)).collect(),
            has_default_limit,
        }
    }

    fn has(&self, name: &str, value: &str) -> bool {
        self.settings.get(name) == Some(&text(value))
    }

    fn is_set(&self, name: &str) -> bool {
        self.settings
            .get(name)
            .is_some_and(|value| *value != AMQPValue::Boolean(false))
    }

    fn options(&self) -> QueueDeclareOptions {
        QueueDeclareOptions {
            durable: self.is_set(DURABLE),
            auto_delete: self.is_set(AUTO_DELETE),
            ..QueueDeclareOptions::default()
        }
    }

    fn arguments(&self) -> FieldTable {
        let mut arguments = FieldTable::default();
        for (name, value) in self.settings.iter().filter(|(name, _)| name.starts_with("x-")) {
            arguments.insert(name.as_str().into(), value.clone());
        }
        arguments
    }

    /// Adopts the difference that a reply names, as in `inequivalent arg 'x-expires' for queue …: received
    /// none but current is the value '60000' of type 'long'`. False if it names none.
    fn adopt(&mut self, reply: &str) -> bool {
        let name = reply.split_once("inequivalent arg '");
        let Some((name, _)) = name.and_then(|(_, rest)| rest.split_once('\'')) else {
            return false;
        };
        // The server cuts a reply to 255 bytes, so after a long name the value is missing. The usual one is
        // tried then.
        let current = reply.rsplit_once(" but current is ");
        let current = current.and_then(|(_, current)| parse_value(current));
        let current = match (name, current) {
            (TYPE, None) if self.has(TYPE, "classic") => Some(text("quorum")),
            (TYPE, None) => Some(text("classic")),
            (AUTO_DELETE, None) => Some(AMQPValue::Boolean(true)),
            (_, current) => current,
        };
        let previous = match current.clone() {
            Some(value) => self.settings.insert(name.to_owned(), value),
            None => self.settings.remove(name),
        };
        // The server compares the type after these two, which only a classic queue makes safe.
        if name == SINGLE_CONSUMER || name == OVERFLOW && self.has(OVERFLOW, "reject-publish-dlx") {
            self.settings.insert(TYPE.to_owned(), text("classic"));
        }
        if !self.has(TYPE, "quorum") {
            self.settings.remove(DELIVERY_LIMIT);
        } else if name == TYPE && self.has_default_limit {
            self.settings
                .insert(DELIVERY_LIMIT.to_owned(), AMQPValue::LongLongInt(-1));
        }
        previous != current
    }

    /// The settings that lose or reorder messages, each with its consequence.
    fn hazards(&self) -> impl Iterator<Item = (&'static str, &'static str)> + Send + use<> {
        let is_quorum = self.has(TYPE, "quorum");
        let is_bounded = self.is_set("x-max-length") || self.is_set("x-max-length-bytes");
        let rejects =
            self.has(OVERFLOW, "reject-publish") || !is_quorum && self.has(OVERFLOW, "reject-publish-dlx");
        let limits_deliveries = match self.settings.get(DELIVERY_LIMIT) {
            Some(AMQPValue::LongLongInt(..0)) => !self.has_default_limit,
            Some(_) => true,
            None => self.has_default_limit,
        };
        let hazards = [
            (
                !self.is_set(DURABLE),
                DURABLE,
                "is not durable, so a restart of the server deletes its messages",
            ),
            (
                self.is_set(AUTO_DELETE),
                AUTO_DELETE,
                "is deleted with its messages when its last consumer stops",
            ),
            (
                self.is_set("x-expires"),
                "x-expires",
                "is deleted with its messages after a time without a consumer",
            ),
            (
                self.is_set("x-message-ttl"),
                "x-message-ttl",
                "drops messages that wait too long, and tells no consumer",
            ),
            (
                self.has(TYPE, "stream"),
                TYPE,
                "is a stream, whose subscribers miss what arrives while they are away",
            ),
            (
                is_bounded && !rejects,
                OVERFLOW,
                "has a length limit without x-overflow=reject-publish, so it drops its oldest messages",
            ),
            (
                is_quorum && limits_deliveries,
                DELIVERY_LIMIT,
                "drops a message after some redeliveries (RabbitMQ 4 needs the limit -1, and earlier versions no limit)",
            ),
            // A quorum queue ignores that a consumer is exclusive.
            (
                is_quorum && !self.is_set(SINGLE_CONSUMER),
                SINGLE_CONSUMER,
                "shares its messages among consumers, so those of one key overtake each other",
            ),
        ];
        let hazards = hazards.into_iter().filter(|(applies, ..)| *applies);
        hazards.map(|(_, setting, consequence)| (setting, consequence))
    }
}

/// Parses `the value '7' of type 'long'`, or `'7'`. The server treats all integer types as equal. None for
/// `none`.
fn parse_value(current: &str) -> Option<AMQPValue> {
    let (_, quoted) = current.split_once('\'')?;
    let (value, kind) = match current.starts_with("the value") {
        true => quoted.rsplit_once("' of type '")?,
        false => quoted.rsplit_once('\'')?,
    };
    Some(match (value.parse(), value.parse()) {
        _ if kind.starts_with("longstr") => text(value),
        (Ok(flag), _) => AMQPValue::Boolean(flag),
        (_, Ok(number)) => AMQPValue::LongLongInt(number),
        _ => text(value),
    })
}

fn text(value: &str) -> AMQPValue {
    AMQPValue::LongString(value.into())
}
