//! The gauges of a node, its peers and the participants.

use std::time::Duration;

use metrics::{Gauge, Histogram, gauge, histogram};
use unanimo_core::ParticipantId;

use super::catalogue::{
    CLUSTER_TIME_STILL, COMPLETING, DISK_AVAILABLE, DISK_RESERVE, DISK_SIZE, IN_FLIGHT, IS_LEADER,
    LEADER_KNOWN, OLDEST_COMPLETING, OLDEST_IN_FLIGHT, OVERDUE_VOTES, PEER_LAG, PEER_SILENT,
    PLAIN_TEXT_ACCEPTED, RETENTION, TERM, UNAPPLIED, VOTE_TIME, WAITING_DECISIONS, WATERMARK_AGE,
};

/// One sample of a node's gauges.
pub(crate) struct NodeGauges {
    pub(crate) leads: bool,
    pub(crate) leader_known: bool,
    pub(crate) term: u64,
    pub(crate) in_flight: usize,
    pub(crate) completing: usize,
    pub(crate) oldest_in_flight: Duration,
    pub(crate) oldest_completing: Duration,
    pub(crate) unapplied: u64,
    /// The retention window.
    pub(crate) retention: Duration,
    /// None before the first watermark.
    pub(crate) watermark_age: Option<Duration>,
    /// Time since cluster time last advanced.
    pub(crate) cluster_time_age: Duration,
    pub(crate) disk_available_bytes: u64,
    pub(crate) disk_size_bytes: u64,
    pub(crate) disk_reserve_bytes: u64,
}

impl NodeGauges {
    #[allow(
        clippy::cast_precision_loss,
        reason = "a gauge is a float, and counts stay far below 2^53"
    )]
    pub(crate) fn set(&self) {
        gauge!(IS_LEADER).set(f64::from(u8::from(self.leads)));
        gauge!(LEADER_KNOWN).set(f64::from(u8::from(self.leader_known)));
        gauge!(TERM).set(self.term as f64);
        gauge!(IN_FLIGHT).set(self.in_flight as f64);
        gauge!(COMPLETING).set(self.completing as f64);
        gauge!(OLDEST_IN_FLIGHT).set(self.oldest_in_flight.as_secs_f64());
        gauge!(OLDEST_COMPLETING).set(self.oldest_completing.as_secs_f64());
        gauge!(UNAPPLIED).set(self.unapplied as f64);
        gauge!(RETENTION).set(self.retention.as_secs_f64());
        gauge!(WATERMARK_AGE).set(self.watermark_age.unwrap_or_default().as_secs_f64());
        gauge!(CLUSTER_TIME_STILL).set(self.cluster_time_age.as_secs_f64());
        gauge!(DISK_AVAILABLE).set(self.disk_available_bytes as f64);
        gauge!(DISK_RESERVE).set(self.disk_reserve_bytes as f64);
        gauge!(DISK_SIZE).set(self.disk_size_bytes as f64);
    }
}

/// Sets how far another node is behind this leader.
#[allow(
    clippy::cast_precision_loss,
    reason = "a gauge is a float, and the log has far less than 2^53 entries"
)]
pub(crate) fn set_peer_gauges(node: u64, lag: u64, silent: Duration) {
    gauge!(PEER_LAG, "node" => node.to_string()).set(lag as f64);
    gauge!(PEER_SILENT, "node" => node.to_string()).set(silent.as_secs_f64());
}

/// The metrics of one participant's votes.
pub(crate) struct ParticipantGauges {
    vote_time: Histogram,
    overdue_votes: Gauge,
}

impl ParticipantGauges {
    pub(crate) fn new(participant: &ParticipantId) -> Self {
        Self {
            vote_time: histogram!(VOTE_TIME, "participant" => participant.to_string()),
            overdue_votes: gauge!(OVERDUE_VOTES, "participant" => participant.to_string()),
        }
    }

    pub(crate) fn record_vote_time(&self, time: Duration) {
        self.vote_time.record(time);
    }

    /// Increments or decrements the number of transactions that wait for an overdue vote.
    pub(crate) fn adjust_overdue_votes(&self, waits: bool) {
        if waits {
            self.overdue_votes.increment(1.0);
        } else {
            self.overdue_votes.decrement(1.0);
        }
    }
}

/// The number of decisions that wait for a permit from a participant's delivery window.
pub(crate) type WaitingDecisions = Gauge;

pub(crate) fn waiting_decisions(participant: &ParticipantId) -> WaitingDecisions {
    gauge!(WAITING_DECISIONS, "participant" => participant.to_string())
}

/// Sets whether other machines may call this node in plain text.
pub(crate) fn set_plain_text_accepted(is_accepted: bool) {
    gauge!(PLAIN_TEXT_ACCEPTED).set(f64::from(u8::from(is_accepted)));
}
