//! The task of a subscription: reads the stream in order, and extends the deadlines of unacknowledged
//! messages.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use redis::{RedisError, Value};
use tokio::time::sleep;
use unanimo_messages::Delivery;
use unanimo_messages::broker::{DeliverySender, Failure, Start, redelivery_time, unread_messages_lost};

use crate::entry::{Entry, EntryId};
use crate::scripts::TakeReply;
use crate::session::{BLOCK, Connection, failure};
use crate::source::{RedisReceipt, Source};

/// Retry delay after a failure.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Polling interval while another process reads.
const STANDBY_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Reader {
    source: Arc<Source>,
    deliveries: DeliverySender<RedisReceipt>,
    is_standby: bool,
    /// Whether this process has used the subscription.
    has_subscribed: bool,
}

impl Reader {
    pub(crate) fn new(source: Arc<Source>, deliveries: DeliverySender<RedisReceipt>) -> Self {
        Self {
            source,
            deliveries,
            is_standby: false,
            has_subscribed: false,
        }
    }

    /// Runs until the subscriber is dropped.
    pub(crate) async fn run(mut self) {
        let source = Arc::clone(&self.source);
        tokio::select! {
            () = self.read() => {}
            () = extend_deadlines(&source) => {}
        }
    }

    async fn read(&mut self) {
        loop {
            let Err(failure) = self.follow().await;
            if self.deliveries.send(Err(failure.into())).await.is_err() {
                return;
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Delivers messages until an error occurs.
    async fn follow(&mut self) -> Result<Infallible, Failure> {
        let source = Arc::clone(&self.source);
        let (topic, consumer) = (&source.topic, source.consumer());
        let fail = |error: RedisError| failure(&error, topic);
        // A separate connection, because a blocking read delays all other commands on its connection.
        let connection = Connection::open(&source.options).await?;
        find_group(&connection, &source, self.has_subscribed).await?;
        self.has_subscribed = true;
        consumer.delete_dead_consumers(&connection).await.map_err(fail)?;

        let mut received = EntryId::default();
        let deadline =
            u64::try_from(redelivery_time(source.options.redeliver_after).as_millis()).unwrap_or(u64::MAX);
        loop {
            let room = source.room().await;
            match consumer
                .take(&connection, deadline, room, received)
                .await
                .map_err(fail)?
            {
                TakeReply::PendingLost(ids) => return Err(pending_lost(&source, &ids)),
                TakeReply::UnreadLost { count, last, removed } => {
                    let command = format!(
                        "XGROUP SETID {topic} {} {last} ENTRIESREAD {removed}",
                        source.name
                    );
                    return Err(unread_messages_lost(
                        topic,
                        &format!("at least {count} after the id {last}"),
                        &command,
                    ));
                }
                TakeReply::Entries(entries) => {
                    self.is_standby = false;
                    received = entries.iter().map(|entry| entry.id).fold(received, Ord::max);
                    self.deliver(entries).await?;
                }
                TakeReply::OtherReader => {
                    if !self.is_standby {
                        let name = &source.name;
                        tracing::info!(
                            topic,
                            name,
                            "another process reads this subscription; standing by"
                        );
                    }
                    self.is_standby = true;
                    sleep(STANDBY_INTERVAL).await;
                }
                TakeReply::Nothing(last) => {
                    let mut command = redis::cmd("XREAD");
                    command
                        .arg("COUNT")
                        .arg(1)
                        .arg("BLOCK")
                        .arg(BLOCK.as_millis() as u64);
                    command.arg("STREAMS").arg(topic).arg(last);
                    connection.run(&command).await.map_err(fail)?;
                }
            }
        }
    }

    async fn deliver(&self, entries: Vec<Entry>) -> Result<(), Failure> {
        let source = &self.source;
        for entry in entries {
            let (id, bytes) = (entry.id.to_string(), entry.size());
            // Skips the redelivery of a message whose receipt this process still has.
            let Some(guard) = source.outstanding.add(id.clone(), (), bytes) else {
                continue;
            };
            let Some(message) = entry.message(&source.topic) else {
                return Err(pending_lost(source, &id));
            };
            let receipt = RedisReceipt(guard);
            // An error means that the subscriber was dropped, which ends this task.
            let _ = self.deliveries.send(Ok(Delivery { message, receipt })).await;
        }
        Ok(())
    }
}

/// Finds the consumer group, or creates it.
async fn find_group(connection: &Connection, source: &Source, has_subscribed: bool) -> Result<(), Failure> {
    let (topic, name) = (&source.topic, &source.name);
    let fail = |error: RedisError| failure(&error, topic);
    // `IDLE` tests for Redis 6.2, whose commands the scripts need. The user may not be allowed to run `INFO`.
    let mut probe = redis::cmd("XPENDING");
    probe.arg(topic).arg(name).arg(&["IDLE", "0", "-", "+", "1"]);
    match connection.run(&probe).await {
        Ok(_) => return Ok(()),
        Err(error) if error.code() == Some("NOGROUP") => {}
        Err(error) => return Err(probe_failure(&error, topic)),
    }
    let length = connection
        .run(redis::cmd("XLEN").arg(topic))
        .await
        .map_err(fail)?;
    let has_messages = length != Value::Int(0);
    let start = Start::choose(source.options.start, has_subscribed, has_messages, topic, name)?;
    let mut command = redis::cmd("XGROUP");
    command.arg("CREATE").arg(topic).arg(name);
    command.arg(match start {
        Start::First => "0",
        Start::Next => "$",
    });
    match connection.run(command.arg("MKSTREAM")).await {
        Err(error) if error.code() != Some("BUSYGROUP") => Err(fail(error)),
        _ => Ok(()),
    }
}

fn probe_failure(error: &RedisError, topic: &str) -> Failure {
    match error.code() {
        Some("ERR") if error.to_string().contains("syntax error") => {
            Failure::Unavailable("this Redis is too old for subscribers, because it lacks XPENDING with IDLE: use Redis 6.2 or later".to_owned())
        }
        _ => failure(error, topic),
    }
}

fn pending_lost(source: &Source, ids: &str) -> Failure {
    let (topic, name) = (&source.topic, &source.name);
    let lost = "they were delivered, but removed before their acknowledgement";
    unread_messages_lost(topic, lost, &format!("XACK {topic} {name} {ids}"))
}

async fn extend_deadlines(source: &Source) {
    loop {
        sleep(redelivery_time(source.options.redeliver_after) / 3).await;
        let ids: Vec<String> = source.outstanding.all().into_iter().map(|(id, ())| id).collect();
        if ids.is_empty() {
            continue;
        }
        let extended = match source.connection().await {
            Ok(connection) => source.consumer().extend(&connection, &ids).await,
            // The reader reports the error.
            Err(_) => continue,
        };
        if let Err(error) = extended {
            tracing::debug!(topic = source.topic, %error, "cannot reset the idle time of pending messages");
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_that_cannot_parse_the_probe_is_too_old() {
        for (reply, is_too_old) in [("-ERR syntax error\r\n", true), ("-LOADING wait\r\n", false)] {
            let error = redis::parse_redis_value(reply.as_bytes()).and_then(Value::extract_error);
            let failure = probe_failure(&error.unwrap_err(), "orders").to_string();
            assert_eq!(failure.contains("use Redis 6.2"), is_too_old, "{failure}");
        }
    }
}
