//! The status of a cluster as text and as JSON. Scripts parse both, so fields and words must not change.

use std::fmt::Write as _;

use serde_json::{Value, json};
use unanimo_proto::v1;
use unanimo_proto::v1::participant_status::Health;

use super::status::{ClusterStatus, gibibytes};
use super::upgrade::describe_version;
use super::view::NodeView;
use super::waits;
use crate::census::LONG_WAIT;
use crate::commands::participant_state::{ParticipantState, describe_participant, last_contact_ms, trouble};
use crate::commands::text::{answering, describe_role, describe_settings, format_age, format_count};

/// The leader counts the outcomes of participants for this long.
const OUTCOMES_MS: u64 = 300_000;
/// How many elections the text has. JSON has all that the nodes remember.
const ELECTIONS: usize = 3;

impl ClusterStatus {
    /// As text, for people.
    pub fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a string does not fail.
        if let Some(status) = self.view.status() {
            let _ = writeln!(
                text,
                "cluster      {}: {}, {}",
                status.cluster,
                self.condition().name(),
                answering(self.view.answering().count(), self.view.nodes.len(), "node")
            );
            describe_settings(&mut text, status);
            let running = match self.view.leader() {
                Some(_) => format!("{} in flight, {} completing", status.in_flight, status.completing),
                None => ParticipantState::Unknown.words().to_owned(),
            };
            let _ = writeln!(text, "running      {running}");
        }
        for node in &self.view.nodes {
            let _ = writeln!(
                text,
                "node         {} at {}: {}",
                node.id,
                node.address,
                self.describe(node)
            );
        }
        let id_if_plain_text = |(node, status): (&NodeView, &v1::GetStatusReply)| {
            status.accepts_plain_text.then(|| node.id.to_string())
        };
        let plain_text_nodes: Vec<String> = self.view.answering().filter_map(id_if_plain_text).collect();
        if !plain_text_nodes.is_empty() {
            let _ = writeln!(
                text,
                "plain text   accepted from other machines, without authentication, by node {}: see docs/operations/deploy.md, \
                 \"Certificates\"",
                plain_text_nodes.join(", ")
            );
        }
        for election in self.view.elections().iter().take(ELECTIONS) {
            let v1::Election {
                term,
                leader,
                seen_ms,
            } = election;
            let seen = format_age(*seen_ms);
            let _ = writeln!(
                text,
                "election     node {leader} in term {term}, first seen {seen} ago"
            );
        }
        for known in &self.participants {
            let line = describe_participant(known, self.view.leader_status());
            let _ = writeln!(text, "{line}{}", self.describe_waits(known));
        }
        if let Some(census) = &self.waiting {
            for group in &census.groups {
                let _ = writeln!(text, "waiting      {}", waits::describe_group(census, group));
            }
        }
        for aborts in self
            .participants
            .iter()
            .filter_map(|known| self.describe_aborts(known))
        {
            let _ = writeln!(text, "aborts       {aborts}");
        }
        for problem in self.problems() {
            let _ = writeln!(text, "problem      {problem}");
        }
        text
    }

    fn describe(&self, node: &NodeView) -> String {
        let status = match &node.answer {
            Ok(answer) => &answer.status,
            Err(error) => return format!("no answer: {error}"),
        };
        let disk = match status.disk_bytes {
            0 => String::new(),
            size => format!(
                ", {} of {} free",
                gibibytes(status.disk_available_bytes),
                gibibytes(size)
            ),
        };
        let leader = self.view.leader();
        let log = match leader {
            Some(_) => format_count(self.behind(status), "entry behind", "entries behind"),
            None => format_count(status.applied_index, "entry applied", "entries applied"),
        };
        // A deposed leader may still report itself as the leader.
        let leads = leader.is_some_and(|leader| leader.id == node.id);
        format!(
            "{}, {}, {log}, clock {:+} ms{disk}",
            describe_role(status, leads),
            describe_version(&status.version),
            self.clock_ahead_ms(node)
        )
    }

    /// The end of a participant's line.
    fn describe_waits(&self, known: &v1::ParticipantStatus) -> String {
        match (&self.waiting, self.waiting_for(&known.participant)) {
            (Some(census), Some(count @ 1..)) => format!(
                " ({}{} waited for it for over {LONG_WAIT:?})",
                waits::at_least(census),
                format_count(count, "transaction has", "transactions have")
            ),
            _ if self.view.leader().is_none() => format!(", {}", ParticipantState::Unknown.words()),
            _ => String::new(),
        }
    }

    /// None if the participant has aborted nothing lately.
    fn describe_aborts(&self, known: &v1::ParticipantStatus) -> Option<String> {
        let outcomes = known
            .outcomes
            .as_ref()
            .filter(|outcomes| !outcomes.aborts.is_empty())?;
        let causes = outcomes.aborts.iter();
        let causes = causes.map(|aborts| format!("{} {}", aborts.count, aborts.cause));
        Some(format!(
            "by {}: {}, of its {} in the last {}",
            known.participant,
            causes.collect::<Vec<_>>().join(", "),
            format_count(outcomes.decided, "transaction", "transactions"),
            format_age(self.outcomes_ms()?)
        ))
    }

    /// The time that the outcomes of participants cover. None if no leader reports them.
    fn outcomes_ms(&self) -> Option<u64> {
        let observed = self.view.leader_status()?.observed_ms;
        (observed > 0).then(|| observed.min(OUTCOMES_MS))
    }

    /// How many transactions have waited for a participant for longer than `LONG_WAIT`. None if they were not
    /// counted.
    pub(super) fn waiting_for(&self, participant: &str) -> Option<u64> {
        let groups = self.waiting.as_ref()?.groups.iter();
        let own = groups.filter(|group| group.participant == participant);
        Some(own.map(|group| group.count).sum())
    }

    /// As one JSON object, for programs.
    pub fn json(&self) -> String {
        format!("{}\n", self.object())
    }

    fn object(&self) -> Value {
        self.object_with(self.participants.iter(), &self.problems())
    }

    /// The JSON object with a selection of the participants and problems.
    pub(super) fn object_with<'a>(
        &self,
        participants: impl Iterator<Item = &'a v1::ParticipantStatus>,
        problems: &[String],
    ) -> Value {
        let status = self.view.status();
        let elections = self.view.elections().into_iter().map(
            |election| json!({ "term": election.term, "leader": election.leader, "seen_ms": election.seen_ms }),
        );
        json!({
            "cluster": status.map(|status| &status.cluster),
            "identity": status.map(|status| &status.identity),
            "condition": self.condition().name(),
            "problems": problems,
            "leader": self.view.leader().map(|leader| leader.id),
            "nodes": self.view.nodes.iter().map(|node| self.node_object(node)).collect::<Vec<_>>(),
            "elections": elections.collect::<Vec<_>>(),
            "participants": participants.map(|known| self.participant_object(known)).collect::<Vec<_>>(),
            "observed_ms": self.view.leader_status().map(|leader| leader.observed_ms),
            "outcomes_ms": self.outcomes_ms(),
            "waiting_transactions": self.waiting.as_ref().map(waits::object),
        })
    }

    fn node_object(&self, node: &NodeView) -> Value {
        let mut object = json!({
            "node": node.id,
            "address": node.address,
            "voter": node.is_voter,
            "answers": node.answer.is_ok(),
        });
        match &node.answer {
            Err(error) => object["error"] = json!(error),
            Ok(answer) => {
                let status = &answer.status;
                object["role"] = json!(status.role().as_str_name().to_lowercase());
                object["ready"] = json!(status.ready);
                object["term"] = json!(status.epoch);
                object["version"] = json!(status.version);
                object["commit"] = json!(status.commit);
                object["level"] = json!(status.level);
                object["applied_index"] = json!(status.applied_index);
                object["entries_behind"] = json!(self.behind(status));
                object["clock_ahead_ms"] = json!(self.clock_ahead_ms(node));
                object["disk_available_bytes"] = json!(status.disk_available_bytes);
                object["disk_bytes"] = json!(status.disk_bytes);
                object["in_flight"] = json!(status.in_flight);
                object["completing"] = json!(status.completing);
                object["certificate_expires_unix_ms"] = json!(status.certificate_expires_unix_ms);
                object["accepts_plain_text"] = json!(status.accepts_plain_text);
            }
        }
        object
    }

    fn participant_object(&self, known: &v1::ParticipantStatus) -> Value {
        let state = self.state(known);
        let aborts = known.outcomes.as_ref().map(|outcomes| {
            let aborts = outcomes.aborts.iter().map(|aborts| {
                json!({ "cause": aborts.cause, "count": aborts.count, "latest_transaction": aborts.latest_transaction })
            });
            aborts.collect::<Vec<_>>()
        });
        json!({
            "participant": known.participant,
            "address": known.address,
            "health": match (state, known.health()) {
                (ParticipantState::Unknown | ParticipantState::Idle | ParticipantState::Silent, _)
                | (_, Health::Unspecified) => "unknown".to_owned(),
                (_, health) => health.as_str_name().to_lowercase(),
            },
            "state": state.name(),
            "last_contact_ms": last_contact_ms(known),
            "decided": known.outcomes.as_ref().map(|outcomes| outcomes.decided),
            "aborts": aborts,
            "abort_reason": trouble(known),
            "since_ms": known.since_ms,
            "last_error": known.last_error,
            "overdue_votes": known.overdue_votes,
            "waiting_transactions": self.waiting_for(&known.participant),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use unanimo_proto::v1::get_status_reply::Role;

    use super::*;
    use crate::commands::cluster::status::ClusterCondition;
    use crate::commands::cluster::view::{ClusterView, NodeAnswer};

    /// A cluster whose nodes all answer.
    fn cluster(answers: [v1::GetStatusReply; 3]) -> ClusterStatus {
        let nodes = answers.into_iter().map(|status| NodeView {
            id: status.node,
            address: format!("node-{}:7101", status.node),
            is_voter: true,
            answer: Ok(NodeAnswer {
                status,
                arrived: Duration::ZERO,
                took: Duration::ZERO,
            }),
        });
        ClusterStatus {
            view: ClusterView {
                nodes: nodes.collect(),
                ..Default::default()
            },
            ..Default::default()
        }
    }

    #[test]
    fn plain_text_is_shown_but_not_a_problem() {
        let node = |node, accepts_plain_text| v1::GetStatusReply {
            node,
            leader: 1,
            ready: node == 1,
            accepts_plain_text,
            ..Default::default()
        };
        let status = cluster([node(1, true), node(2, false), node(3, true)]);
        let text = status.text();
        let line = text.lines().find(|line| line.starts_with("plain text   "));
        assert!(line.unwrap().contains("by node 1, 3:"), "{text}");
        let nodes = &status.object()["nodes"];
        let accepts = [0, 1, 2].map(|index: usize| nodes[index]["accepts_plain_text"].clone());
        assert_eq!(accepts, [json!(true), json!(false), json!(true)]);
        assert_eq!(status.condition(), ClusterCondition::Healthy);
    }

    #[test]
    fn a_certificate_is_a_problem_once_its_renewal_is_due() {
        const DAY_MS: u64 = 24 * 3600 * 1000;
        // The clocks show day 100. Node 3 has another certificate, which is due 30 days before it expires.
        for (expires, due, of_third, problems) in [(102, 101, 131, 0), (102, 100, 131, 2), (102, 101, 129, 1)]
        {
            let node = |node| v1::GetStatusReply {
                node,
                leader: 1,
                ready: node == 1,
                wall_clock_unix_ms: 100 * DAY_MS,
                certificate_expires_unix_ms: DAY_MS * if node == 3 { of_third } else { expires },
                certificate_renewal_due_unix_ms: DAY_MS * if node == 3 { of_third - 30 } else { due },
                ..Default::default()
            };
            let text = cluster([1, 2, 3].map(node)).text();
            assert_eq!(text.matches(": renew it with").count(), problems, "{text}");
        }
    }

    #[test]
    fn a_voter_that_does_not_follow_the_leader_is_a_problem() {
        // Node 3 answers the operator, but may be cut off from the leader.
        let node = |node, leader| v1::GetStatusReply {
            node,
            leader,
            ready: node == 1,
            ..Default::default()
        };
        for (leader, condition) in [
            (1, ClusterCondition::Healthy),
            (0, ClusterCondition::Degraded),
            (2, ClusterCondition::Degraded),
        ] {
            let status = cluster([node(1, 1), node(2, 1), node(3, leader)]);
            assert_eq!(status.condition(), condition, "{leader}");
            let text = status.text();
            let problem = text.contains("problem      node 3 does not follow the leader, which is node 1");
            assert_eq!(problem, leader != 1, "{text}");
        }
    }

    #[test]
    fn a_deposed_leader_does_not_mask_a_dead_leader() {
        let node = |node, leader, hears_leader| v1::GetStatusReply {
            node,
            leader,
            hears_leader,
            ..Default::default()
        };
        for (is_live, condition) in [
            (true, ClusterCondition::Degraded),
            (false, ClusterCondition::Unavailable),
        ] {
            // Node 1 does not know that node 3 has replaced it.
            let mut status = cluster([node(1, 1, true), node(2, 3, is_live), node(3, 3, true)]);
            status.view.nodes[2].answer = Err("refused".to_owned());
            assert_eq!(status.condition(), condition, "{}", status.text());
        }
    }

    #[test]
    fn at_most_one_node_is_shown_as_leader() {
        let elected = |node, epoch, ready| v1::GetStatusReply {
            node,
            role: Role::Leader.into(),
            epoch,
            ready,
            ..Default::default()
        };
        // Node 1 does not know yet that it is deposed, and node 3 has yet to take over.
        let status = cluster([elected(1, 7, true), elected(2, 8, true), elected(3, 9, false)]);
        let text = status.text();
        for (node, role) in [
            (1, "leader, not ready yet"),
            (2, "leader"),
            (3, "leader, not ready yet"),
        ] {
            let line = format!("node         {node} at node-{node}:7101: {role}, an unknown version, ");
            assert!(text.contains(&line), "{line}: {text}");
        }
        // The JSON object has the role as the node reports it.
        assert_eq!(status.object()["nodes"][0]["role"], "leader");
    }

    #[test]
    fn one_is_singular() {
        let node = |node| v1::GetStatusReply {
            node,
            ready: node == 1,
            last_log_index: 2,
            applied_index: 1,
            ..Default::default()
        };
        let mut status = cluster([1, 2, 3].map(node));
        status.participants.push(v1::ParticipantStatus {
            participant: "bank".to_owned(),
            health: Health::NoVote.into(),
            overdue_votes: 1,
            ..Default::default()
        });
        status.waiting = Some(v1::Census {
            count: 1,
            is_complete: true,
            groups: vec![v1::census::Group {
                participant: "bank".to_owned(),
                count: 1,
                ..Default::default()
            }],
            ..Default::default()
        });
        let text = status.text();
        for singular in [
            ", 1 entry behind,",
            ", 1 transaction waits for its vote",
            "(1 transaction has waited for it",
        ] {
            assert!(text.contains(singular), "{singular}: {text}");
        }
    }

    #[test]
    fn without_a_leader_no_lag_is_shown() {
        for (leads, log) in [(true, "3 entries behind"), (false, "4 entries applied")] {
            let answer = |node| v1::GetStatusReply {
                node,
                ready: leads && node == 1,
                last_log_index: 7,
                applied_index: 4,
                ..Default::default()
            };
            let text = cluster([1, 2, 3].map(answer)).text();
            assert_eq!(text.matches(log).count(), 3, "{text}");
        }
    }
}
