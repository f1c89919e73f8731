//! Selects the processes that a fault affects, by role and at random.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::NemesisError;
use crate::cluster::{Cluster, Layout, Member};

/// How long a fault waits for a leader, or for a node's status.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(180);

/// The processes that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Leader,
    /// A node other than the leader.
    Follower,
    /// One process among the participants.
    Participant,
    /// All agents of one participant.
    Agents,
    /// At least one node and one participant.
    Several,
    /// Every process.
    All,
}

impl Target {
    /// The leader, another node or a participant, with equal probability.
    pub(super) fn any_one(layout: Layout, random: &mut StdRng) -> Self {
        let mut targets = vec![Self::Leader, Self::Participant];
        if layout.coordinators > 1 {
            targets.push(Self::Follower);
        }
        targets.choose(random).copied().unwrap_or(Self::Participant)
    }

    /// Selects the single process of this target.
    pub(super) async fn member(self, cluster: &Cluster, random: &mut StdRng) -> Result<Member, NemesisError> {
        match self.members(cluster, random).await?[..] {
            [member] => Ok(member),
            _ => Err(NemesisError::Other(format!("{self:?} is not one process"))),
        }
    }

    /// Selects the processes of this target.
    pub(super) async fn members(
        self,
        cluster: &Cluster,
        random: &mut StdRng,
    ) -> Result<Vec<Member>, NemesisError> {
        let leader = match self {
            Self::Leader | Self::Follower => Some(cluster.wait_for_leader(LEADER_TIMEOUT).await?),
            Self::Participant | Self::Agents | Self::Several | Self::All => None,
        };
        let hosts = self.draw(cluster.layout(), leader, random);
        let hosts =
            hosts.ok_or_else(|| NemesisError::Other(format!("{self:?}: there are too few processes")))?;
        let at_host = |host| match (self, cluster.targets_at(host)) {
            (Self::Agents, _) => cluster.replicas(host),
            (_, targets) if self == Self::All || targets.len() == 1 => targets,
            (_, targets) => targets.sample(random, 1).copied().collect(),
        };
        Ok(hosts.into_iter().flat_map(at_host).collect())
    }

    fn draw(self, layout: Layout, leader: Option<u64>, random: &mut StdRng) -> Option<Vec<Member>> {
        let mut nodes: Vec<Member> = layout.nodes().map(Member::Coordinator).collect();
        let mut participants: Vec<Member> = (1..=layout.participants).map(Member::Participant).collect();
        nodes.shuffle(random);
        participants.shuffle(random);
        let leader = leader.map(Member::Coordinator);
        Some(match self {
            Self::Leader => vec![leader?],
            Self::Follower => vec![nodes.into_iter().find(|node| Some(*node) != leader)?],
            Self::Participant | Self::Agents => vec![participants.pop()?],
            Self::Several => {
                // At least one of each kind, and not all.
                let mut members = vec![nodes.pop()?, participants.pop()?];
                let mut rest = [nodes, participants].concat();
                rest.shuffle(random);
                rest.truncate(random.random_range(0..rest.len().max(1)));
                members.extend(rest);
                members
            }
            Self::All => layout.members().collect(),
        })
    }
}

pub(super) fn process_of(cluster: &Cluster, member: Member) -> Result<u32, NemesisError> {
    cluster
        .process(member)
        .ok_or_else(|| NemesisError::Other(format!("{member} is not running")))
}

pub(super) fn names(members: &[Member]) -> String {
    let names: Vec<String> = members.iter().map(Member::to_string).collect();
    names.join(" ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::random::Seed;

    const LAYOUT: Layout = Layout {
        coordinators: 3,
        participants: 3,
        replaced: 2,
    };

    fn draw(target: Target, turn: u64) -> Vec<Member> {
        target
            .draw(LAYOUT, Some(4), &mut Seed(turn).stream("target"))
            .unwrap()
    }

    #[test]
    fn targets_are_existing_processes() {
        let mut numbers = BTreeSet::new();
        for turn in 0..100 {
            assert_eq!(draw(Target::Leader, turn), [Member::Coordinator(4)]);
            let follower = draw(Target::Follower, turn);
            assert!(
                matches!(follower[..], [Member::Coordinator(3 | 5)]),
                "{follower:?}"
            );
            let participant = draw(Target::Participant, turn);
            assert!(
                matches!(participant[..], [Member::Participant(1..=3)]),
                "{participant:?}"
            );
            assert_eq!(draw(Target::All, turn).len(), 6);
            let several: BTreeSet<Member> = draw(Target::Several, turn).into_iter().collect();
            assert!(
                several
                    .iter()
                    .any(|member| matches!(member, Member::Coordinator(3..=5)))
            );
            assert!(
                several
                    .iter()
                    .any(|member| matches!(member, Member::Participant(_)))
            );
            numbers.insert(several.len());
        }
        assert_eq!(numbers, (2..=5).collect());
    }

    #[test]
    fn a_single_node_has_no_follower() {
        let layout = Layout {
            coordinators: 1,
            ..LAYOUT
        };
        let random = &mut Seed(1).stream("target");
        assert_eq!(Target::Follower.draw(layout, Some(3), random), None);
    }
}
