//! Diagnoses a cluster whose leader does not answer or does not exist, and names the remedy.

use std::fmt;

use super::view::ClusterView;
use crate::commands::text;

/// Why no node of a cluster answers as its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoLeader {
    /// The nodes have not formed a cluster yet.
    NotFormed,
    NoMajority {
        answering: usize,
        voters: usize,
    },
    /// This machine reaches no majority, for example because it uses a forwarded port, but a reachable node
    /// receives this leader's heartbeats.
    Unreachable {
        leader: u64,
    },
    /// The other nodes name this leader, which does not answer this machine.
    Silent {
        leader: u64,
        /// Whether one of the other nodes still receives the leader's heartbeats.
        is_live: bool,
    },
    Electing,
}

impl NoLeader {
    /// None if a node answers as the leader.
    pub(super) fn of(view: &ClusterView) -> Option<Self> {
        if view.leader().is_some() {
            return None;
        }
        let voters = view.nodes.iter().filter(|node| node.is_voter);
        let (answering, voters) = (
            voters.clone().filter(|node| node.answer.is_ok()).count(),
            voters.count(),
        );
        if voters == 0 {
            return Some(Self::NotFormed);
        }
        let is_silent = |leader: &u64| {
            let mut nodes = view.nodes.iter();
            nodes.any(|node| node.id == *leader && node.answer.is_err())
        };
        let hearing = view.answering().filter(|(_, status)| status.hears_leader);
        let live = hearing.map(|(_, status)| status.leader).find(is_silent);
        if answering * 2 <= voters {
            return Some(match live {
                Some(leader) => Self::Unreachable { leader },
                None => Self::NoMajority { answering, voters },
            });
        }
        let named = || view.answering().map(|(_, status)| status.leader).find(is_silent);
        Some(match live.or_else(named) {
            Some(leader) => Self::Silent {
                leader,
                is_live: live.is_some(),
            },
            None => Self::Electing,
        })
    }

    /// The id of a leader that does not answer this machine, but whose heartbeats another node still
    /// receives.
    pub(super) fn live_leader(self) -> Option<u64> {
        match self {
            Self::Unreachable { leader }
            | Self::Silent {
                leader,
                is_live: true,
            } => Some(leader),
            Self::NotFormed | Self::NoMajority { .. } | Self::Silent { .. } | Self::Electing => None,
        }
    }

    /// A machine-readable name of the cause.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::NotFormed => "not_formed",
            Self::NoMajority { .. } => "no_quorum",
            Self::Unreachable { .. } => "leader_unreachable",
            Self::Silent { .. } => "leader_silent",
            Self::Electing => "electing",
        }
    }

    /// The remedy, for an operator.
    pub(super) fn remedy(self) -> &'static str {
        match self {
            Self::NotFormed => {
                "start all nodes that the configuration files name as peers; see their logs for the cause"
            }
            Self::NoMajority { .. } => {
                "start the nodes that do not answer, or repair their network, and delete nothing. If they are permanently lost, see \
                 docs/operations/runbook.md, \"Lost majority\""
            }
            Self::Unreachable { .. } => {
                "if this persists, run the command on a machine that reaches all nodes"
            }
            Self::Silent { .. } => {
                "the other nodes elect a new leader within seconds. If not, run the command on a machine that reaches all nodes. Restart \
                 the process if it is paused or hung"
            }
            Self::Electing => {
                "wait for a few seconds. If no node wins, disks or the network stall for longer than raft.election_min_ms"
            }
        }
    }
}

impl fmt::Display for NoLeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFormed => f.write_str("no node leads: the cluster has not formed yet"),
            Self::NoMajority { answering, voters } => {
                let answering = text::answering(*answering, *voters, "voter");
                write!(f, "no node leads: {answering}, which is not a majority")
            }
            Self::Unreachable { leader } => {
                write!(f, "node {leader} leads, and this machine does not reach it")
            }
            Self::Silent { leader, .. } => write!(f, "node {leader} leads, and does not answer"),
            Self::Electing => f.write_str("no node leads: the nodes are electing one"),
        }
    }
}
