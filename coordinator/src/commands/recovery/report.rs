//! The output of `unanimo backup`, `restore` and `recover`.

use std::fmt::Write as _;
use std::path::Path;

use crate::raft::{BackupContents, FirstNode, NodeId};

/// A summary of a backup's contents.
pub(super) fn describe(file: &Path, contents: &BackupContents) -> String {
    let BackupContents {
        cluster,
        settings,
        index,
        term,
        nodes,
        time,
        decisions,
        unacknowledged,
        participants,
        keys,
        ..
    } = contents;
    let mut text = format!("backup       {}, complete and undamaged\n", file.display());
    // Writing to a string does not fail.
    let _ = match settings {
        Some(settings) => writeln!(
            text,
            "cluster      {cluster}, identity {}, level {}",
            settings.identity, settings.level
        ),
        None => writeln!(text, "cluster      {cluster}, level 0"),
    };
    let _ = writeln!(text, "until        {}, entry {index} of term {term}", time.date());
    let _ = writeln!(
        text,
        "holds        {decisions} decisions, {unacknowledged} of them not acknowledged by all members; {keys} idempotency keys; \
         {participants} participants"
    );
    for (node, address) in nodes {
        let _ = writeln!(text, "member       {} at {address}", node.0);
    }
    text
}

/// Reports where the log of a survivor ends, and which decisions may be missing.
pub(super) fn describe_survivor(contents: &BackupContents, node: NodeId, committed: u64) -> String {
    let BackupContents { index, term, .. } = contents;
    let last = contents
        .last_decision
        .map_or("none".to_owned(), |last| last.date().to_string());
    format!(
        "The log of node {} ends with entry {index} of term {term}, and the node knew that entry {committed} was committed. The \
         participants determine the outcome of later decisions. Its last certain decision: {last}.\nUse the node whose last entry has the \
         highest term, and break ties by the highest index.\nIf other nodes have led since, their decisions are lost: initiators may \
         know them, and participants may have applied them.",
        node.0
    )
}

/// The next steps for an operator after a cluster was created with this data. `running` are nodes of the lost
/// cluster that still answer.
pub(super) fn describe_next_steps(
    contents: &BackupContents,
    first: &FirstNode,
    running: &[String],
) -> String {
    let BackupContents { index, term, .. } = contents;
    let FirstNode {
        cluster,
        node: NodeId(node),
        address,
        identity,
        ..
    } = first;
    let stop = match running {
        [] => "make sure that no node of the lost cluster runs or is ever started".to_owned(),
        running => format!(
            "stop the nodes of the lost cluster that still run ({}), and never start one again",
            running.join(", ")
        ),
    };
    format!(
        "Node {node} is the first of a new cluster {cluster} with identity {identity}. It contains the decisions up to entry {index} of \
         term {term}.\nLater changes are lost: a request that is retried under its idempotency key runs again, and certificates that were \
         revoked are accepted.\nNext: {stop}. Then start node {node}, and add others. Participants that look for nodes at {address} \
         reconnect automatically, but need `unanimo accept-participants` if they have registered with an earlier restore; clients that \
         were given the lost identity need the new one. The log of the leader names transactions \
         that need `unanimo resolve`: see docs/operations/recovery.md\n"
    )
}
