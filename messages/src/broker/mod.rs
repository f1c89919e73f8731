//! Building blocks for the broker crates: sockets and TLS, a connection for many callers, the task that reads
//! a subscription, and deliveries that are not acknowledged yet.

mod deliveries;
mod failure;
mod link;
mod options;
mod secrets;
mod socket;

pub use crate::cloud_events::{
    CONTENT_TYPE, EXTENSION, PACKED_HEADERS, TRACE_PARENT, TRANSACTION, is_interpreted,
};
pub use deliveries::{Deliveries, DeliverySender, HeldDeliveries, Hold, Room};
pub use failure::{Failure, refuse_setting, refuse_settings, unread_messages_lost};
pub use link::{Link, Session, TopicLinks};
pub use options::{Start, prefetch_limit, redelivery_time};
pub use secrets::{AUTHORITIES, CERTIFICATE, KEY, file_roots, identify, password, system_roots, tls, trust};
pub use socket::{Transport, check_plain_text, connect, is_local, plain_text_refusal};
pub use unanimo_core::{error_chain, normalize_pem, trim_secret};
