//! `unanimo status`: all nodes of a cluster, its participants, and any problems.

use std::collections::BTreeMap;
use std::time::Duration;

use unanimo_proto::v1;

use super::leadership::NoLeader;
use super::transactions::READ_TIMEOUT;
use super::view::{ClusterView, NodeView};
use super::waits::{self, read_census};
use super::{ClusterOperator, OperatorError};
use crate::commands::participant_state::ParticipantState;
use crate::commands::text::format_count;

/// A node that lags by more entries than this needs attention. Under load a few hundred entries are in
/// flight.
const FAR_BEHIND: u64 = 10_000;
/// Tolerated clock skew. Skew matters because transaction ids and log lines contain wall-clock times.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(1);
const DAY_MS: u64 = 24 * 3600 * 1000;

/// Whether a cluster needs an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterCondition {
    /// Nothing needs attention.
    Healthy,
    /// The cluster has a leader, but something needs attention.
    Degraded,
    /// The cluster has no leader, so no transaction can be decided.
    Unavailable,
}

/// The nodes and participants of a cluster.
#[cfg_attr(test, derive(Default))]
pub struct ClusterStatus {
    pub(super) view: ClusterView,
    pub(super) participants: Vec<v1::ParticipantStatus>,
    /// None without a leader, or if the call failed.
    pub(super) waiting: Option<v1::Census>,
    /// Errors that leave this status incomplete.
    pub(super) gaps: Vec<String>,
}

impl ClusterCondition {
    /// The exit code of `unanimo status`. Any other code means that the status could not be read.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Healthy => 0,
            Self::Degraded => 3,
            Self::Unavailable => 4,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

impl ClusterOperator {
    /// Asks all nodes for their status, and the leader for the participants.
    pub async fn status(&self) -> Result<ClusterStatus, OperatorError> {
        let view = self.view().await?;
        let participants = view.participants().await;
        let waiting = view.census(READ_TIMEOUT).await;
        Ok(ClusterStatus::new(view, participants, waiting))
    }
}

impl ClusterView {
    /// The participants, read from the leader or, without one, from any node.
    pub(super) async fn participants(&self) -> Result<Vec<v1::ParticipantStatus>, OperatorError> {
        match self.source() {
            Some(node) => self.operator(node)?.participants().await,
            None => Ok(Vec::new()),
        }
    }

    /// The waiting transactions, as far as the leader has counted them after `patience`. None without a leader.
    pub(super) async fn census(&self, patience: Duration) -> Result<Option<v1::Census>, OperatorError> {
        match self.leader() {
            Some(leader) => read_census(&self.operator(leader)?, patience).await.map(Some),
            None => Ok(None),
        }
    }
}

impl ClusterStatus {
    /// Errors are recorded in `gaps`.
    pub(super) fn new(
        view: ClusterView,
        participants: Result<Vec<v1::ParticipantStatus>, OperatorError>,
        waiting: Result<Option<v1::Census>, OperatorError>,
    ) -> Self {
        // A node may fail between two calls, and operators still need the rest of the status.
        let mut gaps = Vec::new();
        let participants = participants.unwrap_or_else(|error| {
            gaps.push(error.to_string());
            Vec::new()
        });
        let waiting = waiting.unwrap_or_else(|error| {
            gaps.push(error.to_string());
            None
        });
        gaps.dedup();
        Self {
            view,
            participants,
            waiting,
            gaps,
        }
    }
}

/// Warns instead of failing: a node may fail between two calls, and operators still need the rest of the
/// answer.
pub(super) fn warn_of_gap(error: &OperatorError) {
    tracing::warn!(%error, "call to a node failed; the output is incomplete");
}

impl ClusterStatus {
    /// Whether the cluster needs an operator.
    pub fn condition(&self) -> ClusterCondition {
        match NoLeader::of(&self.view) {
            None if self.problems().is_empty() => ClusterCondition::Healthy,
            None => ClusterCondition::Degraded,
            Some(why) if why.live_leader().is_some() => ClusterCondition::Degraded,
            Some(_) => ClusterCondition::Unavailable,
        }
    }

    /// The problems that need attention, each with its remedy.
    pub(super) fn problems(&self) -> Vec<String> {
        self.problems_with(self.participant_problems())
    }

    pub(super) fn state(&self, known: &v1::ParticipantStatus) -> ParticipantState {
        ParticipantState::of(known, self.view.leader_status())
    }

    pub(super) fn participant_problems(&self) -> Vec<String> {
        let participants = self.participants.iter();
        participants
            .filter_map(|known| self.state(known).problem(known))
            .collect()
    }

    /// All problems, with these for the participants.
    pub(super) fn problems_with(&self, of_participants: Vec<String>) -> Vec<String> {
        let mut problems = Vec::new();
        if let Some(why) = NoLeader::of(&self.view) {
            problems.push(format!("{why}: {}", why.remedy()));
        }
        for gap in &self.gaps {
            problems.push(format!("this status is not complete: {gap}"));
        }
        for node in &self.view.nodes {
            self.check_node(node, &mut problems);
        }
        problems.extend(self.check_roles());
        for node in &self.view.foreign {
            let identity = node.status().map_or("", |status| status.identity.as_str());
            problems.push(format!(
                "node {} at {} belongs to another cluster of the same name, with identity {identity}: if one of the two replaces the \
                 other, stop the nodes of the replaced one permanently",
                node.id, node.address
            ));
        }
        problems.extend(of_participants);
        problems.extend(self.waiting.as_ref().and_then(waits::problem));
        problems
    }

    fn check_roles(&self) -> Option<String> {
        let mut groups: BTreeMap<&[u8], Vec<String>> = BTreeMap::new();
        for (node, status) in self.view.answering() {
            groups
                .entry(&status.roles_fingerprint)
                .or_default()
                .push(node.id.to_string());
        }
        let mut groups: Vec<String> = groups
            .values()
            .map(|nodes| format!("node {}", nodes.join(", ")))
            .collect();
        groups.sort();
        (groups.len() > 1).then(|| {
            format!(
                "[[roles]] differ between {}: give all nodes the same entries, and restart the changed ones, one at a time",
                groups.join(" and ")
            )
        })
    }

    fn check_node(&self, node: &NodeView, problems: &mut Vec<String>) {
        let id = node.id;
        let status = match &node.answer {
            Ok(answer) => &answer.status,
            Err(error) => {
                problems.push(format!("node {id} at {} does not answer: {error}", node.address));
                return;
            }
        };
        let leader = self.view.leader().map(|leader| leader.id);
        if let Some(leader) = leader.filter(|leader| node.is_voter && *leader != status.leader) {
            problems.push(format!(
                "node {id} does not follow the leader, which is node {leader}: if this persists, repair the network between them"
            ));
        }
        let behind = self.behind(status);
        if behind > FAR_BEHIND {
            problems.push(format!("node {id} is {behind} entries behind the leader"));
        }
        let ahead = self.clock_ahead_ms(node);
        // A node reads its clock at some time during the call, so the duration of the call is tolerated, too.
        if Duration::from_millis(ahead.unsigned_abs()) > MAX_CLOCK_SKEW + self.view.slowest_answer() {
            problems.push(format!(
                "the clock of node {id} differs from the others by {ahead} ms: correct it"
            ));
        }
        let (available, size) = (status.disk_available_bytes, status.disk_bytes);
        if available < status.disk_reserve_bytes {
            problems.push(format!(
                "the disk of node {id} is nearly full, with {} left: the cluster refuses new transactions",
                gibibytes(available)
            ));
        } else if available < size / 10 {
            problems.push(format!(
                "the disk of node {id} is nearly full, with {} left: the node exits when the disk is full",
                gibibytes(available)
            ));
        }
        let (expires, now) = (status.certificate_expires_unix_ms, status.wall_clock_unix_ms);
        if expires > 0 && status.certificate_renewal_due_unix_ms <= now {
            let days = expires.saturating_sub(now) / DAY_MS;
            problems.push(format!(
                "the certificate of node {id} expires in {}: renew it with `unanimo cert node {id} --replace`",
                format_count(days, "day", "days")
            ));
        }
    }

    /// How many entries of the leader's log a node has yet to apply. The nodes reply at different times, so a
    /// small lag is noise.
    pub(super) fn behind(&self, status: &v1::GetStatusReply) -> u64 {
        let leader = self.view.leader().and_then(NodeView::status);
        leader.map_or(0, |leader| {
            leader.last_log_index.saturating_sub(status.applied_index)
        })
    }

    /// How far the clock of a node is ahead of the median, in milliseconds.
    pub(super) fn clock_ahead_ms(&self, node: &NodeView) -> i64 {
        let clock_offset = |node: &NodeView| {
            let answer = node.answer.as_ref().ok()?;
            let arrived = i64::try_from(answer.arrived.as_millis()).ok()?;
            Some(i64::try_from(answer.status.wall_clock_unix_ms).ok()? - arrived)
        };
        let mut all: Vec<i64> = self.view.nodes.iter().filter_map(clock_offset).collect();
        all.sort_unstable();
        let median = all.get(all.len().saturating_sub(1) / 2);
        match (clock_offset(node), median) {
            (Some(clock_offset), Some(median)) => clock_offset - median,
            _ => 0,
        }
    }
}

pub(super) fn gibibytes(bytes: u64) -> String {
    const GIBIBYTE: f64 = (1_u64 << 30) as f64;
    format!("{:.1} GiB", bytes as f64 / GIBIBYTE)
}
