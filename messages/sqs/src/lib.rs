//! Messages through FIFO queues of Amazon SQS.
//!
//! [`SqsPublisher`] returns when a queue has stored a message. [`SqsSubscriber`] receives the messages of a
//! queue, those of each key in order, with at-least-once delivery. Both use the application's own SQS client,
//! which `aws-config` configures.
//!
//! ```no_run
//! use unanimo_messages::{Publisher as _, Subscriber as _};
//! use unanimo_messages_sqs::{SqsOptions, SqsPublisher, SqsSubscriber};
//!
//! # async fn example(client: aws_sdk_sqs::Client, message: unanimo_messages::Message) -> Result<(), Box<dyn std::error::Error>> {
//! let options = SqsOptions::new(client);
//! let publisher = SqsPublisher::new(options.clone());
//! publisher.publish(&message).await?;
//!
//! let mut orders = SqsSubscriber::new(options, "orders");
//! let delivery = orders.receive().await?;
//! orders.acknowledge(vec![delivery.receipt]).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Left out: creating queues (the operator's task), queues of other accounts, and standard queues (they keep
//! no order).
//!
//! A service usually hands the publisher to a `Relay` and the subscriber to a `Consumer`, both of
//! `unanimo-messages`. The repository's `docs/reference/sqs.md` says what SQS must provide, and how to
//! operate it.

#![allow(
    clippy::result_large_err,
    reason = "an unreadable message is smaller than a readable one"
)]

mod endpoint;
mod entry;
mod options;
mod publisher;
mod queue;
mod reader;
mod settings;
mod source;
mod subscriber;

pub use options::SqsOptions;
pub use publisher::SqsPublisher;
pub use source::SqsReceipt;
pub use subscriber::SqsSubscriber;
