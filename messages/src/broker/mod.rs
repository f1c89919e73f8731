//! Internal: what the crates of the brokers share. It may change in any release.
//!
//! An adapter implements [`Publisher`](crate::Publisher) and [`Subscriber`](crate::Subscriber) with its
//! broker's client library. The rest is much the same for every broker:
//!
//! - A [`Link`] opens one connection for many callers, and replaces it when it is lost.
//! - [`connect`], [`tls`] and [`password`] open a socket and read the secrets, again for each connection.
//! - [`Deliveries`] runs the task that reads a subscription, and [`OutstandingDeliveries`] bounds how far it
//!   reads ahead.
//! - A [`Failure`] says whether a retry can succeed, and [`refuse_settings`] refuses a broker that can lose
//!   confirmed messages.

mod deliveries;
mod failure;
mod link;
mod options;
mod secrets;
mod socket;

pub use crate::cloud_events::{
    CONTENT_TYPE, EXTENSION, PACKED_HEADERS, TRACE_PARENT, TRANSACTION, is_interpreted,
};
pub use deliveries::{Deliveries, DeliveryGuard, DeliverySender, OutstandingDeliveries, Room};
pub use failure::{Failure, refuse_setting, refuse_settings, unread_messages_lost};
pub use link::{Link, Session, TopicLinks};
pub use options::{Start, prefetch_limit, redelivery_time};
pub use secrets::{AUTHORITIES, CERTIFICATE, KEY, file_roots, identify, password, system_roots, tls, trust};
pub use socket::{Transport, check_plain_text, connect, is_local, plain_text_refusal};
pub use unanimo_values::{URL_ESCAPES, error_chain, has_late_at_sign, normalize_pem, trim_secret};
