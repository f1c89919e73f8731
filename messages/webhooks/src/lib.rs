//! Webhooks as messages.
//!
//! [`webhooks`] returns a service and a subscriber. The [`WebhookService`] receives requests, checks their
//! signatures according to the sender's [`Scheme`], and replies with success when the message is
//! acknowledged: its effects are committed, or it is a dead letter. The [`WebhookSubscriber`] delivers the
//! messages to a consumer, like the subscriber of a broker. If a request does not succeed, the sender retries
//! it with the same id, by which the inbox detects a duplicate.
//!
//! ```no_run
//! use unanimo_messages_webhooks::{WebhookOptions, webhooks};
//!
//! # fn example() -> Result<axum::Router, Box<dyn std::error::Error>> {
//! let options = WebhookOptions::new("payments", ["whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD"]);
//! let (service, subscriber) = webhooks(options)?;
//! let router = axum::Router::new().route_service("/webhooks/payments", service);
//! // `subscriber` goes to a consumer.
//! # drop(subscriber);
//! # Ok(router)
//! # }
//! ```
//!
//! That is for a sender of Standard Webhooks. For Stripe and GitHub, use [`WebhookOptions::stripe`] and
//! [`WebhookOptions::github`].
//!
//! Left out: other kinds of signatures; the time of a message, which appears only in its payload; and the
//! order of messages, which no sender guarantees.
//!
//! The repository's `docs/guides/webhooks.md` is the guide.

mod options;
mod refusal;
mod scheme;
mod secrets;
mod service;
mod signature;
mod subscriber;

pub use options::WebhookOptions;
pub use scheme::Scheme;
pub use service::WebhookService;
pub use signature::SecretError;
pub use subscriber::{WebhookReceipt, WebhookSubscriber};

/// Creates the service and the subscriber for the webhooks of one sender.
///
/// # Errors
///
/// A secret cannot be used, or there is none.
pub fn webhooks(options: WebhookOptions) -> Result<(WebhookService, WebhookSubscriber), SecretError> {
    let (waiting, deliveries) = tokio::sync::mpsc::channel(options.waiting.max(1));
    let service = WebhookService::new(options, waiting)?;
    Ok((service, WebhookSubscriber::new(deliveries)))
}
