//! Forming a cluster, and adding and removing nodes.
//!
//! A change has two steps (joint consensus). Changes run one at a time, in tasks of their own, so that a
//! cancelled call does not leave the cluster between the steps. If the leader dies between them, the next
//! change first finishes the interrupted one.
//!
//! Raising the level is serialised with membership changes, because every member has to support it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::errors::{InitializeError, RaftError};
use openraft::type_config::TypeConfigExt as _;
use openraft::{BasicNode, ChangeMembers, LogIdOptionExt as _};
use tokio::time::{Instant, timeout_at};
use unanimo_core::table::{Level, Settings};

use super::error::MembershipError;
use super::member_state::MemberState;
use super::quorum;
use super::transfer::{MAX_LAG, lag};
use crate::raft::adapter::type_config::{Metrics, TypeConfig, leads};
use crate::raft::replica::Replica;
use crate::raft::types::NodeId;

const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

impl Replica {
    /// Forms a new cluster of these members, which have to include this node. If several nodes call this, the
    /// members have to be the same.
    ///
    /// # Errors
    ///
    /// [`MembershipError::Formed`] if this node belongs to a cluster already,
    /// [`MembershipError::NotAMember`].
    pub(crate) async fn form(&self, members: BTreeMap<NodeId, String>) -> Result<(), MembershipError> {
        let nodes: BTreeMap<u64, BasicNode> = members
            .into_iter()
            .map(|(id, address)| (id.0, BasicNode::new(address)))
            .collect();
        match self.shared.raft.initialize(nodes).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Err(MembershipError::Formed),
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => Err(MembershipError::NotAMember {
                node: self.shared.options.node,
            }),
            Err(
                error @ (RaftError::APIError(InitializeError::InvalidMembership(_)) | RaftError::Fatal(_)),
            ) => Err(MembershipError::Failed(error.to_string())),
        }
    }

    /// Adds an empty node as a learner, and makes it a voter once it has caught up. After an error the node
    /// may remain a learner; a retry continues from there. An existing member's address is updated; for a
    /// voter at this address the call is a no-op. The caller has to check that the node answers, and pass the
    /// highest level that it supports as `highest`.
    ///
    /// # Errors
    ///
    /// [`MembershipError::UsedBefore`] for the id of a removed voter, and [`MembershipError::TooOld`].
    pub(crate) async fn add_node(
        &self,
        node: NodeId,
        address: impl Into<String>,
        highest: Level,
    ) -> Result<(), MembershipError> {
        let address = address.into();
        self.change(move |replica| async move { replica.try_add(node, address, highest).await })
            .await
    }

    /// Like [`add_node`](Self::add_node), for a node that has to be a member already.
    ///
    /// # Errors
    ///
    /// The errors of [`add_node`](Self::add_node), and [`MembershipError::NoMember`].
    pub(crate) async fn update_member(
        &self,
        node: NodeId,
        address: String,
        highest: Level,
    ) -> Result<(), MembershipError> {
        self.change(move |replica| async move {
            // Read after earlier changes, which may have removed the node.
            let state = replica.member_state(node, &address).await?;
            if matches!(state, MemberState::Unknown | MemberState::RemovedLearner) {
                return Err(MembershipError::NoMember { node });
            }
            replica.try_add(node, address, highest).await
        })
        .await
    }

    /// Removes a node permanently. A leader that removes itself steps down. Idempotent.
    ///
    /// # Errors
    ///
    /// [`MembershipError::NoMember`] for a node that never was a member, and [`MembershipError::LastVoter`]
    /// for the only voter.
    pub(crate) async fn remove_node(&self, node: NodeId) -> Result<(), MembershipError> {
        self.change(move |replica| async move { replica.try_remove(node).await })
            .await
    }

    /// Removes a learner that acknowledges no heartbeats and whose process `is_dead`. Missing heartbeats
    /// alone prove nothing: the node may be installing a snapshot. Returns whether the learner was removed.
    /// `is_dead` runs after earlier changes have ended.
    pub(crate) async fn remove_dead_learner(
        &self,
        node: NodeId,
        is_dead: impl Future<Output = bool> + Send + 'static,
    ) -> Result<bool, MembershipError> {
        self.change(move |replica| async move { replica.try_remove_learner(node, is_dead).await })
            .await
    }

    /// Finishes a change that was interrupted between its steps.
    pub(crate) async fn finish_change(&self) -> Result<(), MembershipError> {
        if !is_joint_consensus(&self.require_leader()?) {
            return Ok(());
        }
        self.change(|replica| async move { replica.finish_interrupted_change().await })
            .await
    }

    /// The node's match index: the last entry that it has acknowledged to this leader.
    pub(crate) fn match_index(&self, node: NodeId) -> Option<u64> {
        let metrics = self.metrics();
        metrics.replication.as_ref()?.get(&node.0)?.index()
    }

    /// Runs a change after the earlier ones, in a task of its own.
    pub(crate) async fn change<T, E, F>(
        &self,
        run: impl FnOnce(Replica) -> F + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<MembershipError> + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let replica = self.clone();
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        // The wait needs a timeout, because an earlier change that has lost its quorum keeps the lock.
        let locking = self.shared.membership_lock.clone().lock_owned();
        let Ok(lock) = timeout_at(deadline, locking).await else {
            return Err(MembershipError::Busy.into());
        };
        let task = tokio::spawn(async move {
            let done = run(replica).await;
            drop(lock);
            done
        });
        match timeout_at(deadline, task).await {
            Ok(Ok(done)) => done,
            Ok(Err(error)) => Err(MembershipError::Failed(error.to_string()).into()),
            Err(_) => Err(MembershipError::Unfinished {
                timeout: CHANGE_TIMEOUT,
            }
            .into()),
        }
    }

    async fn try_add(&self, node: NodeId, address: String, highest: Level) -> Result<(), MembershipError> {
        self.finish_interrupted_change().await?;
        // After the barrier the settings include all changes that earlier leaders committed.
        self.read_barrier().await?;
        check_level(node, &address, highest, self.settings())?;
        let nodes = BTreeMap::from([(node.0, BasicNode::new(&address))]);
        match self.member_state(node, &address).await? {
            MemberState::Voter => return Ok(()),
            MemberState::Learner => {}
            MemberState::Unknown | MemberState::RemovedLearner => {
                self.change_membership(ChangeMembers::AddNodes(nodes), true)
                    .await?;
            }
            MemberState::AtOtherAddress { .. } => {
                self.change_membership(ChangeMembers::SetNodes(nodes), true)
                    .await?;
                if self.is_voter(node)? {
                    return Ok(());
                }
            }
        }
        self.until_caught_up(node).await?;
        let voter = BTreeSet::from([node.0]);
        self.change_membership(ChangeMembers::AddVoterIds(voter), true)
            .await
    }

    async fn try_remove_learner(
        &self,
        node: NodeId,
        is_dead: impl Future<Output = bool> + Send,
    ) -> Result<bool, MembershipError> {
        let is_listed = self
            .require_leader()?
            .membership_config
            .get_node(&node.0)
            .is_some();
        if !is_listed || self.is_voter(node)? {
            return Ok(false);
        }
        let answering = self.answering(|answering| answering.contains(&node.0)).await?;
        if answering.contains(&node.0) || !is_dead.await {
            return Ok(false);
        }
        // openraft refuses this if the node has become a voter.
        let nodes = BTreeSet::from([node.0]);
        self.change_membership(ChangeMembers::RemoveNodes(nodes), false)
            .await?;
        Ok(true)
    }

    async fn try_remove(&self, node: NodeId) -> Result<(), MembershipError> {
        self.finish_interrupted_change().await?;
        let metrics = self.require_leader()?;
        let membership = &metrics.membership_config;
        if membership.get_node(&node.0).is_none() {
            // Another leader may have changed the members meanwhile. Confirming the leadership also updates
            // the known nodes.
            self.prove_leadership(metrics.current_term).await?;
            return match self.shared.storage.applied().known_nodes.contains(&node.0) {
                true => Ok(()),
                false => Err(MembershipError::NoMember { node }),
            };
        }
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        if voters.len() == 1 && voters.contains(&node.0) {
            return Err(MembershipError::LastVoter { node });
        }
        let nodes = BTreeSet::from([node.0]);
        let changes = if voters.contains(&node.0) {
            ChangeMembers::RemoveVoters(nodes)
        } else {
            ChangeMembers::RemoveNodes(nodes)
        };
        self.change_membership(changes, false).await
    }

    async fn finish_interrupted_change(&self) -> Result<(), MembershipError> {
        if !is_joint_consensus(&self.require_leader()?) {
            return Ok(());
        }
        tracing::info!("finishing an interrupted membership change");
        // openraft refuses the second step before the first one is committed.
        let committed = |metrics: &Metrics| {
            !leads(metrics) || metrics.last_applied >= *metrics.membership_config.log_id()
        };
        let wait = self.shared.raft.wait(Some(self.election_timeout()));
        drop(wait.metrics(committed, "first step committed").await);
        self.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), false)
            .await
    }

    async fn until_caught_up(&self, node: NodeId) -> Result<(), MembershipError> {
        let is_caught_up_or_deposed = |metrics: &Metrics| {
            !leads(metrics) || lag(metrics, node).is_some_and(|entries| entries <= MAX_LAG)
        };
        // Leaves half of the timeout for the promotion to voter.
        let wait = self.shared.raft.wait(Some(CHANGE_TIMEOUT / 2));
        if wait
            .metrics(is_caught_up_or_deposed, "new node caught up")
            .await
            .is_err()
        {
            return Err(MembershipError::CatchingUp { node });
        }
        self.require_leader().map(drop)
    }

    /// Applies a change, unless the cluster would have no quorum afterwards. Every change passes through
    /// here.
    async fn change_membership(
        &self,
        changes: ChangeMembers<u64, BasicNode>,
        retain: bool,
    ) -> Result<(), MembershipError> {
        let voters = quorum::voters_after(self.require_leader()?.membership_config.membership(), &changes);
        let answering = self
            .answering(|answering| quorum::check(&voters, answering).is_ok())
            .await?;
        quorum::check(&voters, &answering).map_err(MembershipError::NoMajority)?;
        // Keeps a leadership transfer from running during the change.
        let _proposing = self.shared.proposal_lock.read().await;
        self.require_leader()?;
        match self.shared.raft.change_membership(changes, retain).await {
            Ok(changed) => {
                // Waits until the metrics show the change, because the next change and `status` read the
                // members from the metrics.
                let shown = |metrics: &Metrics| {
                    !leads(metrics) || *metrics.membership_config.log_id() >= Some(changed.log_id)
                };
                let wait = self.shared.raft.wait(Some(self.election_timeout()));
                drop(wait.metrics(shown, "change shown").await);
                Ok(())
            }
            // Even `ForwardToLeader` is an indefinite error: a change of voters may take two entries, and the
            // first may be committed.
            Err(RaftError::APIError(error)) => Err(MembershipError::Unknown {
                reason: error.to_string(),
            }),
            Err(RaftError::Fatal(fatal)) => Err(MembershipError::Failed(fatal.to_string())),
        }
    }

    /// Sends a heartbeat, and returns the nodes that acknowledge it and store entries, including this one.
    /// Waits until `is_sufficient` accepts these nodes, or for an election timeout.
    pub(super) async fn answering(
        &self,
        is_sufficient: impl Fn(&BTreeSet<u64>) -> bool + Send + Sync,
    ) -> Result<BTreeSet<u64>, MembershipError> {
        let (since, before) = (TypeConfig::now(), self.require_leader()?);
        // A node whose disk hangs still acknowledges heartbeats.
        let stores = |metrics: &Metrics, node: u64| {
            let matched = |metrics: &Metrics| Some(metrics.replication.as_ref()?.get(&node)?.as_ref()?.index);
            matched(metrics) >= before.last_log_index || matched(metrics) > matched(&before)
        };
        let heartbeat = self.shared.raft.trigger().heartbeat().await;
        heartbeat.map_err(|fatal| MembershipError::Failed(fatal.to_string()))?;
        let answered = |metrics: &Metrics| {
            let heartbeats = metrics.heartbeat.iter().flatten();
            let answered = heartbeats.filter(|(_, at)| at.as_ref().is_some_and(|at| **at >= since));
            answered
                .map(|(node, _)| *node)
                .filter(|node| stores(metrics, *node))
                .chain([metrics.id])
                .collect::<BTreeSet<u64>>()
        };
        let wait = self.shared.raft.wait(Some(self.election_timeout()));
        let wanted = |metrics: &Metrics| !leads(metrics) || is_sufficient(&answered(metrics));
        // After a timeout the missing nodes count as unreachable.
        drop(wait.metrics(wanted, "members answer").await);
        Ok(answered(&self.require_leader()?))
    }
}

/// Refuses a node that does not support the cluster's level: it would stop at the first entry that it cannot
/// apply.
fn check_level(
    node: NodeId,
    address: &str,
    highest: Level,
    settings: Option<Settings>,
) -> Result<(), MembershipError> {
    match settings {
        Some(Settings { level, .. }) if highest < level => Err(MembershipError::TooOld {
            node,
            address: address.to_owned(),
            highest,
            level,
        }),
        _ => Ok(()),
    }
}

fn is_joint_consensus(metrics: &Metrics) -> bool {
    metrics.membership_config.get_joint_config().len() > 1
}
