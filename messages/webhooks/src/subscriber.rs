//! Delivers webhook messages to a consumer, while their HTTP requests wait for the acknowledgement.

use tokio::sync::{mpsc, oneshot};
use unanimo_messages::{Delivery, Message, SubscribeError, Subscriber};

/// A message, and the channel that acknowledges it to its HTTP request.
pub(crate) type PendingRequest = (Message, oneshot::Sender<()>);

/// Delivers the webhooks of one sender.
pub struct WebhookSubscriber {
    deliveries: mpsc::Receiver<PendingRequest>,
}

/// The receipt of a delivery. Acknowledging it makes the request succeed. If it is dropped, the request
/// fails, and the sender has to retry.
pub struct WebhookReceipt(oneshot::Sender<()>);

impl WebhookSubscriber {
    pub(crate) fn new(deliveries: mpsc::Receiver<PendingRequest>) -> Self {
        Self { deliveries }
    }
}

impl Subscriber for WebhookSubscriber {
    type Receipt = WebhookReceipt;

    async fn receive(&mut self) -> Result<Delivery<Self::Receipt>, SubscribeError> {
        // Delivers the message even if its request has timed out. Otherwise, under a constant overload,
        // messages would only time out in the queue, and none would be handled.
        match self.deliveries.recv().await {
            Some((message, answer)) => Ok(Delivery {
                message: Ok(message),
                receipt: WebhookReceipt(answer),
            }),
            None => Err(SubscribeError::Refused {
                reason: "the webhook service was dropped".to_owned(),
            }),
        }
    }

    async fn acknowledge(&mut self, receipts: Vec<Self::Receipt>) -> Result<(), SubscribeError> {
        for receipt in receipts {
            // If the request has timed out, the sender retries, and the inbox deduplicates the retry.
            let _ = receipt.0.send(());
        }
        Ok(())
    }
}
