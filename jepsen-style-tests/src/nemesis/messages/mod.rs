//! Late, duplicate and misdirected messages.
//!
//! A *tap* in each test participant records the calls that coordinators make to it, and can hold some of them
//! back. Faults replay the recorded calls: to the original receiver and to others, in any order, before and
//! after a restart. Every reply is counted and checked.

mod answers;
mod foreign;
mod garbage;
mod hold;
mod recorded_calls;
mod replay;
mod tap_calls;
mod to_coordinators;
mod to_participants;

use std::time::Duration;

pub(super) use hold::send_hold;
pub(super) use to_participants::late;
use tonic::transport::Channel;

use super::{Fault, NemesisError};
use crate::cluster::{Caller, Cluster, Member};

/// Timeout of one message.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the first call to be recorded, held or answered. On a busy machine a process may be starved of
/// CPU for seconds.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of messages in flight.
const CONCURRENT: usize = 16;

pub(super) fn all() -> Vec<Box<dyn Fault>> {
    let shared = recorded_calls::SharedCalls::default();
    vec![
        Box::new(hold::Hold::default()),
        Box::new(replay::Replay::while_retained(shared.clone())),
        Box::new(replay::Replay::after_forgetting(shared.clone())),
        Box::new(foreign::OtherCluster::new(shared)),
        Box::new(garbage::Garbage::default()),
    ]
}

/// A new connection to a process, authenticated as `caller`. The process refuses a call from the wrong role
/// without reading its message.
pub(super) fn channel(cluster: &Cluster, caller: &Caller, member: Member) -> Result<Channel, NemesisError> {
    let channel = cluster.channel(caller, member);
    channel.map_err(|error| NemesisError::Other(error.to_string()))
}

/// New connections to all processes of a participant.
pub(super) fn channels(
    cluster: &Cluster,
    caller: &Caller,
    member: Member,
) -> Result<Vec<Channel>, NemesisError> {
    let channels = cluster.channels(caller, member);
    channels.map_err(|error| NemesisError::Other(error.to_string()))
}

fn participants(cluster: &Cluster) -> Vec<Member> {
    (1..=cluster.layout().participants)
        .map(Member::Participant)
        .collect()
}

fn nodes(cluster: &Cluster) -> Vec<Member> {
    let nodes = cluster.addresses().nodes();
    nodes.map(|(node, _)| Member::Coordinator(node)).collect()
}
