//! Building blocks for the broker crates: sockets and TLS, a connection for many callers, the task that reads
//! a subscription, and deliveries that are not acknowledged yet.

mod deliveries;
mod failure;
mod held;
mod limits;
mod link;
mod loss;
mod plain_text;
mod secrets;
mod socket;
mod start;

pub use crate::cloud_events::{
    CONTENT_TYPE, EXTENSION, PACKED_HEADERS, TRACE_PARENT, TRANSACTION, is_interpreted,
};
pub use deliveries::{Deliveries, DeliverySender};
pub use failure::Failure;
pub use held::{HeldDeliveries, Hold, Room};
pub use limits::{prefetch_limit, redelivery_time};
pub use link::{Link, Session, TopicLinks};
pub use loss::{refuse_setting, refuse_settings, unread_messages_lost};
pub use plain_text::{check_plain_text, is_local, plain_text_refusal};
pub use secrets::{AUTHORITIES, CERTIFICATE, KEY, file_roots, identify, password, system_roots, tls, trust};
pub use socket::{Transport, connect};
pub use start::Start;
pub use unanimo_core::error_chain;
pub use unanimo_core::normalize_pem;
