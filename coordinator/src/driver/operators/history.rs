//! What this node has seen lately: elections, and as the leader its decisions and the participants' activity.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use unanimo_core::ParticipantId;
use unanimo_proto::v1::{DecisionSample, ParticipantOutcomes};

use crate::driver::Driver;
use crate::raft::Leader;

const MAX_ELECTIONS: usize = 10;

/// The latest leaders, each with the time at which this node first saw it. Oldest first.
#[derive(Default)]
pub(in crate::driver) struct Elections(Mutex<VecDeque<(Leader, Instant)>>);

impl Elections {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(Leader, Instant)>> {
        self.0.lock()
    }
}

impl Driver {
    /// To be called at each change of the leader, and of this node's readiness.
    pub(crate) fn note_leadership(&self, leader: Option<&Leader>) {
        let now = self.shared.time.wall_clock();
        self.shared.recent_decisions.set_leading(now, self.is_ready());
        let mut elections = self.requests.elections.lock();
        if let Some(leader) = leader
            && elections.back().is_none_or(|(last, _)| last.term < leader.term)
        {
            if elections.len() == MAX_ELECTIONS {
                elections.pop_front();
            }
            elections.push_back((leader.clone(), Instant::now()));
        }
    }

    /// The latest leaders, each with the time since this node first saw it. Oldest first.
    pub(crate) fn elections(&self) -> Vec<(Leader, Duration)> {
        let elections = self.requests.elections.lock();
        let seen = elections
            .iter()
            .map(|(leader, at)| (leader.clone(), at.elapsed()));
        seen.collect()
    }

    /// The decisions of this leader in the last minutes, oldest first, and those of the current interval.
    pub(crate) fn recent_decisions(&self) -> (Vec<DecisionSample>, Option<DecisionSample>) {
        self.shared
            .recent_decisions
            .samples(self.shared.time.wall_clock())
    }

    /// How long this node has observed the participants. None unless it leads.
    pub(crate) fn observed(&self) -> Option<Duration> {
        self.shared.participants.activity.observed()
    }

    /// Time since a participant last registered with this leader.
    pub(crate) fn registered(&self, participant: &ParticipantId) -> Option<Duration> {
        self.shared.participants.activity.registered(participant)
    }

    /// None unless this node leads.
    pub(crate) fn participant_outcomes(&self, participant: &ParticipantId) -> Option<ParticipantOutcomes> {
        self.shared.participants.activity.outcomes(participant)
    }
}
