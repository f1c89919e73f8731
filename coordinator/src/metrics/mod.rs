//! The metrics of a coordinator node, recorded through the `metrics` crate. A program that collects them
//! installs a recorder before the node starts.
//!
//! Labels have few values: never the id of a transaction, or free text (R14). The only label values that are
//! not fixed are the ids of nodes and registered participants, whose number is limited.

mod catalogue;
mod events;
mod gauges;

pub(crate) use catalogue::describe;
pub(crate) use events::{
    Alarm, Call, IgnoredReply, InquiryResult, Reply, aborting_members, count_adoption, count_alarm,
    count_decision, count_forbidden, count_forgotten, count_ignored_replies, count_inquiries,
    count_leader_change, count_refusal, count_refused_connections, count_tls, record_decision_time,
    record_log_sync, set_address_failing, set_participant_failing,
};
pub(crate) use gauges::{
    NodeGauges, ParticipantGauges, WaitingDecisions, set_peer_gauges, set_plain_text_accepted,
    waiting_decisions,
};
