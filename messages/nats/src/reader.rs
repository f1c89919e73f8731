//! The task of a subscription: reads the stream in order, and extends the deadlines of unacknowledged
//! messages.
//!
//! Two processes that read one consumer would handle its messages out of order. So the consumer allows a
//! single pull request at a time, and the process that has it is the reader. Its *lease* lasts for as long as
//! it renews the request in time, and the other processes stand by.
//!
//! A new reader may receive later messages before the server redelivers those that its predecessor has left
//! unacknowledged. So it buffers what arrives, and delivers it in the order of the stream once it has as many
//! messages as the server counts as unacknowledged.

use std::collections::BTreeMap;
use std::mem::replace;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_nats::StatusCode;
use async_nats::jetstream::consumer::{Info, PullConsumer};
use async_nats::jetstream::{self, AckKind};
use futures::StreamExt as _;
use tokio::time::{Instant, sleep, sleep_until};
use unanimo_messages::Delivery;
use unanimo_messages::broker::{DeliverySender, Failure, redelivery_time};

use crate::lease::{Order, StallDetector};
use crate::loss::{self, Cursor};
use crate::request::{HEARTBEAT, Request, failure};
use crate::session::Connection;
use crate::source::{LatestDelivery, Lease, NatsReceipt, Position, Source};
use crate::stream::is_dedicated;
use crate::{consumer, headers};

/// Retry delay after a failure, and polling interval while another process reads.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// If no message arrives for this long, the reader checks whether earlier ones are missing. Also the delay
/// before a reconnect.
const GAP_CHECK_DELAY: Duration = Duration::from_millis(20);

pub(crate) struct Reader {
    source: Arc<Source>,
    deliveries: DeliverySender<NatsReceipt>,
    /// Messages that wait for earlier ones, by position in the stream. The earlier ones may have been
    /// delivered to a process that has crashed, in which case the server redelivers them after their
    /// deadline.
    reorder_buffer: BTreeMap<Position, Delivery<NatsReceipt>>,
    /// The number of the latest lease.
    epoch: u64,
    /// Whether no process was reading at the last check.
    was_vacant: bool,
    is_standby: bool,
    /// Whether this process has used the subscription.
    has_subscribed: bool,
    stall: StallDetector,
    /// The number of the consumer's latest delivery at the last check.
    last_delivery: u64,
    /// The first message that the deliveries have skipped, until the next check has found out why.
    skipped: Option<u64>,
}

/// The reason that this process is not the active reader.
enum PullOutcome {
    /// The connection or the request was lost.
    Lost,
    /// No process reads, but the last reader may be about to renew its request.
    Vacant,
    OtherReader,
}

impl Reader {
    pub(crate) fn new(source: Arc<Source>, deliveries: DeliverySender<NatsReceipt>) -> Self {
        Self {
            source,
            deliveries,
            reorder_buffer: BTreeMap::new(),
            epoch: 0,
            was_vacant: false,
            is_standby: false,
            has_subscribed: false,
            stall: StallDetector::default(),
            last_delivery: 0,
            skipped: None,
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
        let mut is_watching = false;
        loop {
            let ended = self.pull(is_watching).await;
            is_watching = matches!(ended, Ok(PullOutcome::Vacant));
            self.source.lease.send_replace(None);
            match ended {
                Ok(PullOutcome::Lost) => {
                    sleep(GAP_CHECK_DELAY).await;
                    continue;
                }
                Ok(PullOutcome::Vacant) => {}
                Ok(PullOutcome::OtherReader) => {
                    if !self.is_standby {
                        let (topic, name) = (&self.source.topic, &self.source.name);
                        tracing::info!(
                            topic,
                            name,
                            "another process reads this subscription; standing by"
                        );
                    }
                    (self.is_standby, self.was_vacant) = (true, false);
                    // The other process also receives these messages, and delivers them.
                    self.reorder_buffer.clear();
                }
                Err(failure) => {
                    if self.deliveries.send(Err(failure.into())).await.is_err() {
                        return;
                    }
                }
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Requests and delivers messages while this process is the reader. `is_watching` if the previous attempt
    /// found no reader.
    async fn pull(&mut self, is_watching: bool) -> Result<PullOutcome, Failure> {
        let connection = self.source.connection().await?;
        let (stream, consumer) =
            consumer::find(&connection, &self.source, self.has_subscribed, self.skipped).await?;
        (self.has_subscribed, self.skipped) = (true, None);
        let info = consumer.cached_info();
        loss::check(info, &self.source.topic)?;
        // A reader with small batches often has no request at the server, but its deliveries show that it is
        // alive.
        let delivery = info.delivered.consumer_sequence;
        let has_progressed = replace(&mut self.last_delivery, delivery) != delivery;
        // Since NATS 2.11.6 the server drops a second request silently, so the reader cannot rely on
        // `Exceeded MaxWaiting`.
        if info.num_waiting > 0 || ((self.is_standby || is_watching) && has_progressed) {
            return Ok(PullOutcome::OtherReader);
        }
        if !self.begin_lease(&connection, consumer.cached_info()).await? {
            return Ok(PullOutcome::Vacant);
        }
        // Watches for denied pull requests and acknowledgements here, because the calls that send them get no
        // reply from the server.
        let mut failed = pin!(connection.until_failure(&[".API.CONSUMER.MSG.NEXT", "$JS.ACK"]));
        let mut cursor = is_dedicated(&stream, &self.source.topic).then(|| Cursor::new(&stream, info));
        let mut request = Request::send(&connection, &consumer, None).await?;
        let mut order = match info.num_ack_pending == 0 && self.reorder_buffer.is_empty() {
            true => Order::after_acknowledged(delivery),
            false => Order::default(),
        };
        let mut last_received = Instant::now();
        loop {
            let is_waiting = !order.is_intact && !self.reorder_buffer.is_empty();
            let message = tokio::select! {
                biased;
                message = request.messages.next() => message,
                failure = &mut failed => match failure {
                    Failure::Refused(_) => return Err(failure),
                    Failure::Unavailable(_) => None,
                },
                // Without heartbeats another process may have become the reader, so the lease must end.
                () = sleep_until(last_received + HEARTBEAT * 2) => return Ok(PullOutcome::Lost),
                () = sleep(GAP_CHECK_DELAY), if is_waiting => {
                    order.is_intact = self.holds_all_pending(&connection, &consumer).await?;
                    if order.is_intact {
                        self.deliver_buffered().await;
                    }
                    continue;
                }
            };
            let Some(message) = message else {
                self.stall.record_loss(consumer.cached_info(), order.is_intact)?;
                return Ok(PullOutcome::Lost);
            };
            last_received = Instant::now();
            match (message.status, message.description.as_deref()) {
                (None | Some(StatusCode::OK), _) => {
                    request.largest = request.largest.max(Some(message.length));
                    if let Some(number) = self.buffer(&connection, message, cursor.as_mut()) {
                        order.record(number);
                        request.remaining -= 1;
                    }
                    if self.skipped.is_some() {
                        self.reorder_buffer.clear();
                        return Ok(PullOutcome::Lost);
                    }
                    // The server ends a fulfilled request without a status.
                    if request.remaining == 0 {
                        request = Request::send(&connection, &consumer, request.largest).await?;
                    }
                    if order.is_intact {
                        self.deliver_buffered().await;
                    }
                }
                (Some(StatusCode::IDLE_HEARTBEAT), _) => {}
                // A standby may take over unacknowledged messages `RETRY_AFTER` after the expiry, so a later
                // renewal needs a new lease.
                (Some(StatusCode::TIMEOUT), _) if request.expires_at.elapsed() > RETRY_AFTER => {
                    return Ok(PullOutcome::Lost);
                }
                (Some(StatusCode::TIMEOUT), _) => {
                    request = Request::send(&connection, &consumer, request.largest).await?
                }
                (Some(_), Some("Exceeded MaxWaiting")) => return Ok(PullOutcome::OtherReader),
                (Some(status), description) => {
                    let (name, description) = (&self.source.name, description.unwrap_or_default());
                    return Err(Failure::Unavailable(format!(
                        "NATS ended the pull request of the consumer {name}: {status} {description}"
                    )));
                }
            }
            self.is_standby = false;
        }
    }

    /// Begins a lease. Returns false if the previous reader may be about to renew its pull request; the
    /// caller then retries.
    async fn begin_lease(&mut self, connection: &Connection, info: &Info) -> Result<bool, Failure> {
        if !replace(&mut self.was_vacant, true) && info.num_ack_pending > 0 {
            return Ok(false);
        }
        // Naks the messages of an earlier lease. Otherwise the server would redeliver them only after their
        // deadlines.
        let outstanding = self.source.outstanding.all().into_iter();
        let subjects = outstanding.map(|(_, delivery)| delivery.acknowledge_at);
        connection.acknowledge(subjects, AckKind::Nak(None)).await?;
        self.epoch += 1;
        self.source.lease.send_replace(Some(Lease {
            epoch: self.epoch,
            connection: connection.clone(),
        }));
        Ok(true)
    }

    /// Whether all unacknowledged messages have arrived under this lease. If not, the server will redeliver
    /// the missing ones.
    async fn holds_all_pending(
        &self,
        connection: &Connection,
        consumer: &PullConsumer,
    ) -> Result<bool, Failure> {
        let info = connection.run(".API.CONSUMER.INFO", consumer.get_info()).await?;
        let info = info.map_err(|error| failure(&error))?;
        let outstanding = self.source.outstanding.all().into_iter();
        let received = outstanding
            .filter(|(_, delivery)| delivery.epoch == self.epoch)
            .count();
        Ok(info.num_ack_pending <= received)
    }

    /// Adds a message to `reorder_buffer`, and returns the number of its delivery.
    fn buffer(
        &mut self,
        connection: &Connection,
        message: async_nats::Message,
        cursor: Option<&mut Cursor>,
    ) -> Option<u64> {
        let message = jetstream::Message {
            message,
            context: connection.jetstream.clone(),
        };
        // Status messages have no reply subject with delivery metadata, and are skipped.
        let (info, acknowledge_at) = (message.info().ok()?, message.reply.clone()?);
        let (position, number) = ((info.stream_sequence, info.published), info.consumer_sequence);
        self.skipped =
            cursor.and_then(|cursor| cursor.advance(number, info.stream_sequence, info.delivered > 1));
        // The id includes the publish time. Otherwise an unreadable message of a recreated stream could count
        // as a duplicate of a dead letter.
        let published = SystemTime::from(info.published).duration_since(UNIX_EPOCH);
        let nanos = published.unwrap_or_default().as_nanos();
        let id = format!("{} {} {nanos}", info.stream, info.stream_sequence);
        let delivery = LatestDelivery {
            acknowledge_at,
            epoch: self.epoch,
        };
        let bytes = message.payload.len();
        // None if this process still has the receipt of an earlier delivery.
        if let Some(guard) = self.source.outstanding.add(position, delivery, bytes) {
            let receipt = NatsReceipt(guard);
            let message = headers::read(message.into(), id);
            self.reorder_buffer
                .insert(position, Delivery { message, receipt });
        }
        Some(number)
    }

    async fn deliver_buffered(&mut self) {
        while let Some((_, delivery)) = self.reorder_buffer.pop_first() {
            // An error means that the subscriber was dropped, which ends this task.
            let _ = self.deliveries.send(Ok(delivery)).await;
        }
    }
}

async fn extend_deadlines(source: &Source) {
    loop {
        sleep(redelivery_time(source.options.redeliver_after) / 3).await;
        let outstanding: Vec<LatestDelivery> = source
            .outstanding
            .all()
            .into_iter()
            .map(|(_, delivery)| delivery)
            .collect();
        if outstanding.is_empty() {
            continue;
        }
        if let Err(failure) = source.acknowledge(outstanding, AckKind::Progress).await {
            tracing::debug!(
                topic = source.topic,
                ?failure,
                "cannot extend acknowledgement deadlines"
            );
        }
    }
}
