//! The metrics of a coordinator node, recorded through the `metrics` crate. A program that collects them installs a recorder
//! before the node starts.
//!
//! Labels have few values: never the id of a transaction, or free text (R14). The only label values that are not fixed are the ids of nodes
//! and registered participants, whose number is limited.

mod catalogue;
mod events;
mod gauges;
mod names;
mod process;

pub(crate) use catalogue::describe;
pub(crate) use events::{
    Alarm, Call, IgnoredReply, InquiryResult, Reply, address_failing, adopted, alarm, count_forgotten,
    count_refused_connections, count_tls, decided, forbidden, inquired, leader_changed, log_synced,
    participant_failing, record_decision_time, refused, reply_ignored,
};
pub(crate) use gauges::{
    NodeGauges, ParticipantGauges, WaitingDecisions, peer_gauges, plain_text_accepted, waiting_decisions,
};
pub(crate) use names::VOTE_TIME;
pub(crate) use process::{describe_process, update_process};
