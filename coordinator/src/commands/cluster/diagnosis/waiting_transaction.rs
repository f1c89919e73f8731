//! Diagnoses why a transaction waits, from the reports of the nodes.

use unanimo_proto::v1::{
    self,
    transaction_status::{Origin, State},
};

use super::Diagnosis;
use super::awaited_member::of_member;
use crate::commands::cluster::leadership::NoLeader;
use crate::commands::cluster::transactions::{decided, is_awaited};
use crate::commands::cluster::view::ClusterView;

/// `participants` is the leader's list.
pub(in crate::commands::cluster) fn diagnose(
    view: &ClusterView,
    participants: &[v1::ParticipantStatus],
    known: Option<&v1::TransactionStatus>,
) -> Diagnosis {
    let state = known.map(v1::TransactionStatus::state);
    // Ended and expired transactions wait for nothing, even without a leader.
    match (known, state) {
        (Some(known), Some(State::Ended)) => {
            let explanation = format!("nothing: it is {}, and its members have finished", decided(known));
            let remedy = "none is needed. If a service's data differs, it was changed after the transaction";
            return Diagnosis::new("ended", explanation, remedy);
        }
        (Some(known), Some(State::Expired)) if known.origin() == Origin::LostCluster => {
            return Diagnosis::new(
                "expired",
                "nothing here: its id is older than the retention window, and it has no record. The lost cluster that this one replaces \
                 may have committed it",
                "if a service is still in doubt, apply the other members' outcome to its data; see docs/operations/runbook.md, \"All data \
                 folders empty\"",
            );
        }
        (_, Some(State::Expired)) => {
            return Diagnosis::new(
                "expired",
                "nothing: its id is older than the retention window, and it has no record",
                "none is needed: nothing will happen under this id",
            );
        }
        _ => {}
    }
    if let Some(why) = NoLeader::of(view) {
        return Diagnosis::new(why.name(), why.to_string(), why.remedy());
    }
    let (Some(known), Some(state)) = (known, state) else {
        return Diagnosis::new(
            "unknown",
            "no node knows it: it was not submitted, its application has not committed it yet, or the leader has just changed. If it \
             began before this cluster replaced a lost one, the lost cluster may have committed it: check the members' data",
            "submit or commit it again, under the same id. Participants release its abandoned work automatically",
        );
    };
    if known.origin() == Origin::LostCluster {
        return of_lost_decision(known, of_members(known, participants));
    }
    match state {
        State::Deciding => Diagnosis::new(
            "recording",
            "voting has ended, and a majority of the nodes has yet to record the decision",
            "wait a moment. If this persists, check the nodes' disks and network",
        ),
        State::InDoubt => Diagnosis::new(
            "not_adopted",
            "prepared members are inquiring, but the leader has not requested the votes",
            "wait a moment. If this persists, check the logs of the leader and these members for refused inquiries",
        ),
        State::Voting | State::Completing | State::Ended | State::Expired | State::Unspecified => {
            of_members(known, participants).unwrap_or_else(|| {
                let explanation = "nothing: its last member has just answered";
                Diagnosis::new("moving", explanation, "none is needed")
            })
        }
    }
}

/// The most severe diagnosis among the members that the transaction waits for.
fn of_members(known: &v1::TransactionStatus, participants: &[v1::ParticipantStatus]) -> Option<Diagnosis> {
    let awaited = known.members.iter().filter(|member| is_awaited(member));
    let causes = awaited.map(|member| {
        let health = participants
            .iter()
            .find(|status| status.participant == member.participant);
        of_member(known, member, health)
    });
    let worst = causes.max_by_key(|(severity, _)| *severity);
    worst.map(|(_, diagnosis)| diagnosis)
}

/// Diagnoses an undecided transaction that the lost cluster may have committed: no deadline aborts it.
/// `member` is the diagnosis of the member that it waits for.
fn of_lost_decision(known: &v1::TransactionStatus, member: Option<Diagnosis>) -> Diagnosis {
    let waits = member.map_or_else(String::new, |member| format!(": {}", member.explanation));
    Diagnosis::new(
        "lost_decision",
        format!(
            "the lost cluster that this one replaces may have committed it, and its members have not decided it yet{waits}"
        ),
        format!(
            "start the members that are down. If all are up and this persists for over a minute, get the outcome from the initiator or a \
             member that is not in doubt, and run `unanimo resolve commit {} --reason TEXT`, or the same with `abort`; see \
             docs/operations/recovery.md",
            known.transaction
        ),
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use unanimo_core::Decision;
    use unanimo_proto::Outcome;
    use unanimo_proto::v1::{branch_status::State as Branch, member_status::State as Member};

    use super::*;
    use crate::commands::cluster::view::{NodeAnswer, NodeView};

    /// Three voters; those in `answering` are reachable. If they are a majority, the last of them leads.
    fn view(answering: &[u64]) -> ClusterView {
        let leads = |id| answering.len() > 1 && answering.last() == Some(&id);
        let nodes = (1..=3).map(|id| NodeView {
            id,
            address: format!("node-{id}:7101"),
            is_voter: true,
            answer: match answering.contains(&id) {
                false => Err("refused".to_owned()),
                true => Ok(NodeAnswer {
                    status: v1::GetStatusReply {
                        node: id,
                        ready: leads(id),
                        leader: answering.last().copied().unwrap_or_default(),
                        ..Default::default()
                    },
                    arrived: Duration::ZERO,
                    took: Duration::ZERO,
                }),
            },
        });
        ClusterView {
            nodes: nodes.collect(),
            ..Default::default()
        }
    }

    fn known(state: State, member: Member) -> v1::TransactionStatus {
        let decided = !matches!(state, State::Voting | State::Deciding | State::InDoubt);
        v1::TransactionStatus {
            transaction: "t".to_owned(),
            state: state.into(),
            outcome: decided.then(|| Outcome(Decision::Commit).into()),
            members: vec![v1::MemberStatus {
                participant: "bank".to_owned(),
                state: member.into(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    #[test]
    fn the_cause_follows_from_the_state() {
        let cases = [
            (State::Voting, Member::NotVoted, "slow_participant"),
            (State::Deciding, Member::VotedYes, "recording"),
            (State::InDoubt, Member::InDoubt, "not_adopted"),
            (State::Completing, Member::Unacknowledged, "slow_participant"),
            (State::Completing, Member::Finished, "moving"),
            (State::Ended, Member::Finished, "ended"),
            (State::Expired, Member::Finished, "expired"),
        ];
        for (state, member, cause) in cases {
            let diagnosis = diagnose(&view(&[1, 2]), &[], Some(&known(state, member)));
            assert_eq!(diagnosis.cause, cause, "{diagnosis:?}");
        }
        assert_eq!(diagnose(&view(&[1, 2]), &[], None).cause, "unknown");
    }

    #[test]
    fn an_unknown_transaction_may_have_been_committed_by_a_lost_cluster() {
        let explanation = diagnose(&view(&[1, 2]), &[], None).explanation;
        assert!(
            explanation.contains("the lost cluster may have committed it"),
            "{explanation}"
        );
    }

    #[test]
    fn a_lost_decision_names_the_resolve_command_unless_expired() {
        let cases = [
            (State::Voting, Member::NotVoted, "lost_decision"),
            (State::Deciding, Member::VotedYes, "lost_decision"),
            (State::InDoubt, Member::InDoubt, "lost_decision"),
            (State::Expired, Member::Finished, "expired"),
        ];
        for (state, member, cause) in cases {
            let lost = v1::TransactionStatus {
                origin: Origin::LostCluster.into(),
                ..known(state, member)
            };
            let diagnosis = diagnose(&view(&[1, 2]), &[], Some(&lost));
            assert_eq!(diagnosis.cause, cause, "{diagnosis:?}");
            let command = "`unanimo resolve commit t --reason TEXT`";
            let is_named = diagnosis.remedy.contains(command);
            assert_eq!(is_named, cause == "lost_decision", "{diagnosis:?}");
        }
    }

    #[test]
    fn the_member_that_needs_an_operator_is_named_first() {
        let mut waiting = known(State::Completing, Member::Unacknowledged);
        let mut stuck = waiting.members[0].clone();
        (stuck.participant, stuck.error_reason) = ("stock".to_owned(), "BAD_STATE".to_owned());
        waiting.members.insert(0, stuck);
        let diagnosis = diagnose(&view(&[1, 2]), &[], Some(&waiting));
        assert_eq!(diagnosis.cause, "branch_set_aside");
        assert!(diagnosis.explanation.starts_with("stock"), "{diagnosis:?}");
    }

    #[test]
    fn a_blocked_member_is_named_before_a_slow_member() {
        let mut waiting = known(State::Voting, Member::NotVoted);
        let working = |lock_holders| v1::BranchStatus {
            state: Branch::Executing.into(),
            lock_holders,
            ..Default::default()
        };
        let mut blocked = waiting.members[0].clone();
        blocked.participant = "airline".to_owned();
        blocked.branch = Some(working(vec![v1::LockHolder::default()]));
        waiting.members[0].branch = Some(working(Vec::new()));
        waiting.members.insert(0, blocked);
        assert_eq!(diagnose(&view(&[1, 2]), &[], Some(&waiting)).cause, "lock_held");
    }

    #[test]
    fn a_missing_leader_is_the_cause_unless_the_transaction_has_ended() {
        let ended = known(State::Ended, Member::Finished);
        let waiting = known(State::Completing, Member::Unacknowledged);
        let cause = |view: &ClusterView, known| diagnose(view, &[], Some(known)).cause;
        assert_eq!(cause(&view(&[2]), &waiting), "no_quorum");
        assert_eq!(cause(&view(&[2]), &ended), "ended");
        // A follower names a dead leader until another is elected.
        for (hears_leader, named) in [(true, "leader_unreachable"), (false, "no_quorum")] {
            let mut follower = view(&[2]);
            if let Ok(answer) = &mut follower.nodes[1].answer {
                (answer.status.leader, answer.status.hears_leader) = (1, hears_leader);
            }
            assert_eq!(cause(&follower, &waiting), named);
        }
        let mut silent = view(&[1, 2]);
        for node in &mut silent.nodes {
            if let Ok(answer) = &mut node.answer {
                (answer.status.ready, answer.status.leader) = (false, 3);
            }
        }
        assert_eq!(cause(&silent, &waiting), "leader_silent");
        for node in &mut silent.nodes {
            if let Ok(answer) = &mut node.answer {
                answer.status.leader = 0;
            }
        }
        assert_eq!(cause(&silent, &waiting), "electing");
    }
}
