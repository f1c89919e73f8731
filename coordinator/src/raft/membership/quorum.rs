//! Refuses membership changes after which the cluster would have no quorum.
//!
//! A membership is in force once the leader has appended it. If a majority of the new voters is not
//! reachable, the cluster can commit nothing, not even the reverse change.

use std::collections::BTreeSet;
use std::fmt;

use openraft::{BasicNode, ChangeMembers};

use crate::raft::adapter::type_config::Membership;
use crate::raft::types::NodeId;

/// The voters after `change`. An interrupted earlier change counts as finished.
pub(super) fn voters_after(current: &Membership, change: &ChangeMembers<u64, BasicNode>) -> BTreeSet<u64> {
    let voters = current.get_joint_config().last().cloned().unwrap_or_default();
    apply(voters, change)
}

fn apply(mut voters: BTreeSet<u64>, change: &ChangeMembers<u64, BasicNode>) -> BTreeSet<u64> {
    match change {
        ChangeMembers::AddVoterIds(added) => voters.extend(added),
        ChangeMembers::AddVoters(added) => voters.extend(added.keys()),
        ChangeMembers::RemoveVoters(removed) => voters.retain(|voter| !removed.contains(voter)),
        ChangeMembers::ReplaceAllVoters(all) => voters.clone_from(all),
        ChangeMembers::AddNodes(_)
        | ChangeMembers::SetNodes(_)
        | ChangeMembers::RemoveNodes(_)
        | ChangeMembers::ReplaceAllNodes(_) => {}
        ChangeMembers::Batch(changes) => voters = changes.iter().fold(voters, apply),
    }
    voters
}

/// Fails unless `answering` contains a majority of the voters.
pub(in crate::raft) fn check(voters: &BTreeSet<u64>, answering: &BTreeSet<u64>) -> Result<(), NoMajority> {
    let silent: Vec<NodeId> = voters.difference(answering).copied().map(NodeId).collect();
    if (voters.len() - silent.len()) * 2 > voters.len() {
        return Ok(());
    }
    Err(NoMajority {
        voters: voters.len(),
        silent,
    })
}

/// The number of voters after a change, and the unreachable voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NoMajority {
    voters: usize,
    silent: Vec<NodeId>,
}

impl fmt::Display for NoMajority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { voters, silent } = self;
        let names: Vec<String> = silent.iter().map(ToString::to_string).collect();
        write!(
            f,
            "the leader reaches {} of the {voters} voters in the new membership, but needs {}; no answer from {}",
            voters - silent.len(),
            voters / 2 + 1,
            names.join(", ")
        )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    #[test]
    fn a_change_needs_a_reachable_majority_of_the_new_voters() {
        type Ids = &'static [u64];
        let cases: [(Ids, Ids, Option<Ids>); 12] = [
            (&[1], &[1], None),
            (&[1], &[], Some(&[1])),
            (&[1, 2], &[1, 2], None),
            // A live node is removed from a cluster of three in which one node is dead.
            (&[1, 3], &[1, 2], Some(&[3])),
            // Three live nodes: one of them is removed.
            (&[1, 2], &[1, 2, 3], None),
            (&[1, 2, 3], &[1, 2], None),
            (&[1, 2, 3], &[1], Some(&[2, 3])),
            // A fourth node is added while one is dead. The new node is reachable, then unreachable.
            (&[1, 2, 3, 4], &[1, 2, 4], None),
            (&[1, 2, 3, 4], &[1, 2], Some(&[3, 4])),
            (&[1, 2, 3, 4, 5], &[1, 2, 5], None),
            // Replies from non-voters do not count.
            (&[4, 5, 6], &[1, 2, 3, 4], Some(&[5, 6])),
            (&[], &[1], Some(&[])),
        ];
        for (voters, answering, silent) in cases {
            let expected = silent.map_or(Ok(()), |silent| {
                Err(NoMajority {
                    voters: voters.len(),
                    silent: silent.iter().copied().map(NodeId).collect(),
                })
            });
            assert_eq!(
                check(&set(voters), &set(answering)),
                expected,
                "{voters:?} of which {answering:?} answer"
            );
        }
        let refused = check(&set(&[1, 3]), &set(&[1])).unwrap_err().to_string();
        assert_eq!(
            refused,
            "the leader reaches 1 of the 2 voters in the new membership, but needs 2; no answer from n3"
        );
    }

    #[test]
    fn voters_after_applies_every_kind_of_change() {
        let node = |id: u64| BTreeMap::from([(id, BasicNode::new("host:1"))]);
        let cases: [(ChangeMembers<u64, BasicNode>, &[u64]); 9] = [
            (ChangeMembers::AddVoterIds(set(&[4])), &[1, 2, 3, 4]),
            (ChangeMembers::AddVoterIds(set(&[])), &[1, 2, 3]),
            (ChangeMembers::AddVoters(node(5)), &[1, 2, 3, 5]),
            (ChangeMembers::RemoveVoters(set(&[2])), &[1, 3]),
            (ChangeMembers::ReplaceAllVoters(set(&[3, 4])), &[3, 4]),
            (ChangeMembers::AddNodes(node(5)), &[1, 2, 3]),
            (ChangeMembers::SetNodes(node(1)), &[1, 2, 3]),
            (ChangeMembers::RemoveNodes(set(&[4])), &[1, 2, 3]),
            (
                ChangeMembers::Batch(vec![
                    ChangeMembers::AddVoterIds(set(&[4])),
                    ChangeMembers::RemoveVoters(set(&[1])),
                ]),
                &[2, 3, 4],
            ),
        ];
        // The second membership is a joint one, left by an interrupted change.
        for configs in [vec![set(&[1, 2, 3])], vec![set(&[1, 2]), set(&[1, 2, 3])]] {
            let current = Membership::new_with_defaults(configs, [4]);
            for (change, expected) in &cases {
                assert_eq!(voters_after(&current, change), set(expected), "{change}");
            }
        }
    }
}
