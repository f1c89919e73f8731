//! `unanimo upgrade status`: the progress of a rolling upgrade.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use unanimo_proto::v1;

use super::view::{ClusterView, NodeView};
use super::{ClusterOperator, OperatorError};

impl ClusterOperator {
    /// The versions of all nodes and participants, and what prevents raising the cluster's level, as text.
    pub async fn upgrade_status(&self) -> Result<String, OperatorError> {
        let view = self.view().await?;
        let participants = view.participants().await?;
        Ok(describe(&view, &participants))
    }
}

fn describe(view: &ClusterView, participants: &[v1::ParticipantStatus]) -> String {
    let Some(known) = view.status() else {
        return String::new();
    };
    let supported = view.answering().map(|(_, status)| status.highest_level);
    let highest = supported.max().unwrap_or(known.highest_level);
    let mut text = format!(
        "cluster      {}, level {} of {highest}\n",
        known.cluster, known.level
    );
    let (mut waits_for, mut versions) = (Vec::new(), BTreeSet::new());
    for NodeView {
        id, address, answer, ..
    } in &view.nodes
    {
        // Writing to a string does not fail.
        let _ = match answer {
            Ok(answer) => {
                let status = &answer.status;
                if status.highest_level < highest {
                    waits_for.push(format!("update node {id}"));
                }
                let version = match status.commit.as_str() {
                    "" => describe_version(&status.version),
                    commit => format!("{} ({commit})", describe_version(&status.version)),
                };
                versions.insert(version.clone());
                let level = status.highest_level;
                writeln!(
                    text,
                    "node         {id} at {address}: {version}, supports level {level}"
                )
            }
            Err(error) => {
                waits_for.push(format!("start node {id}, or remove it if it is permanently gone"));
                writeln!(text, "node         {id} at {address}: no answer, {error}")
            }
        };
    }
    for known in participants {
        let version = describe_version(&known.version);
        let _ = writeln!(text, "participant  {}: {version}", known.participant);
    }
    if versions.len() > 1 && (known.level >= highest || waits_for.is_empty()) {
        waits_for.push("run one version on all nodes".to_owned());
    }
    let next = match waits_for.as_slice() {
        [] if known.level < highest => {
            "run `unanimo upgrade finish`; after that no node can be downgraded".to_owned()
        }
        [] => "none: the upgrade is finished".to_owned(),
        waits_for => waits_for.join("; "),
    };
    let _ = writeln!(text, "next step    {next}");
    text
}

/// A reported version as text. A participant need not report one.
pub(super) fn describe_version(version: &str) -> String {
    match version {
        "" => "an unknown version".to_owned(),
        version => format!("version {version}"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::view::NodeAnswer;
    use super::*;

    /// A cluster at this level. `nodes` has each node's highest supported level (None if the node does not
    /// answer) and the Git commit of its build.
    fn cluster(level: u32, nodes: [(Option<u32>, &str); 2]) -> ClusterView {
        let nodes = (1..).zip(nodes).map(|(id, (highest_level, commit))| {
            let answer = |highest_level| NodeAnswer {
                status: v1::GetStatusReply {
                    node: id,
                    level,
                    highest_level,
                    version: "1.2.3".to_owned(),
                    commit: commit.to_owned(),
                    ..Default::default()
                },
                arrived: Duration::ZERO,
                took: Duration::ZERO,
            };
            NodeView {
                id,
                address: format!("node-{id}:7101"),
                is_voter: true,
                answer: highest_level.map(answer).ok_or("refused".to_owned()),
            }
        });
        ClusterView {
            nodes: nodes.collect(),
            ..Default::default()
        }
    }

    #[test]
    fn the_next_step_names_what_blocks_the_upgrade() {
        let cases = [
            (3, [(Some(4), "abc"), (Some(3), "abc")], "update node 2\n"),
            (3, [(Some(4), "abc"), (None, "")], "start node 2, or"),
            (
                3,
                [(Some(4), "abc"), (Some(4), "abc")],
                "run `unanimo upgrade finish`",
            ),
            (3, [(Some(4), "abc"), (Some(4), "def")], "run one version"),
            (4, [(Some(4), "abc"), (None, "")], "start node 2, or"),
            (4, [(Some(4), "abc"), (Some(4), "abc")], "none"),
            (
                4,
                [(Some(4), "abc"), (Some(4), "def")],
                "run one version on all nodes",
            ),
        ];
        for (level, nodes, next) in cases {
            let text = describe(&cluster(level, nodes), &[]);
            assert!(text.contains(&format!("next step    {next}")), "{next}: {text}");
            assert!(
                text.contains("node         1 at node-1:7101: version 1.2.3 (abc), supports level 4"),
                "{text}"
            );
        }
    }
}
