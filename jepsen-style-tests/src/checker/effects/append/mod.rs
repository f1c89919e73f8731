//! Isolation of transactions on lists, after Elle: appended values are unique, so each list shows the order
//! of its writes and the writes that each reader observed.
//!
//! The order of each list implies dependencies between transactions: ww (appended next), wr (read an append),
//! rw (did not see an append). A real-time edge orders two transactions if the first completed before the
//! second started. The stores promise strict serializability, so the graph must have no cycle. A cycle is
//! named after its kinds of edges: G0 has only ww, G1c also has wr, G-single has one rw, and G2 has several.
//! A name gets the suffix `-realtime` if the cycle needs a real-time edge. The checker reports one cycle of
//! the worst kind for each strongly connected component, and describes its edges.

mod graph;
mod lists;
#[cfg(test)]
mod tests;

use self::graph::{DependencyKind, Edge, Graph};
use self::lists::Lists;
use crate::checker::transactions::LikelyOutcome;
use crate::checker::{Case, Checker, Findings, needs};
use crate::history::Action;

/// V13: transactions on lists are strictly serializable.
pub(crate) struct Append;

/// The names of cycles, with the allowed kinds of edges; worst first.
const NAMES: [(&str, &[DependencyKind]); 6] = [
    ("G0", &[DependencyKind::WriteWrite]),
    ("G1c", &[DependencyKind::WriteWrite, DependencyKind::WriteRead]),
    (
        "G2",
        &[
            DependencyKind::WriteWrite,
            DependencyKind::WriteRead,
            DependencyKind::ReadWrite,
        ],
    ),
    (
        "G0-realtime",
        &[DependencyKind::WriteWrite, DependencyKind::RealTime],
    ),
    (
        "G1c-realtime",
        &[
            DependencyKind::WriteWrite,
            DependencyKind::WriteRead,
            DependencyKind::RealTime,
        ],
    ),
    (
        "G2-realtime",
        &[
            DependencyKind::WriteWrite,
            DependencyKind::WriteRead,
            DependencyKind::ReadWrite,
            DependencyKind::RealTime,
        ],
    ),
];

impl Checker for Append {
    fn name(&self) -> &'static str {
        "append"
    }

    fn checks(&self) -> &'static str {
        "V13: transactions on lists are strictly serializable (G0, G1a, G1b, G1c, G-single, G2, with real time)"
    }

    fn applies(&self, case: &Case<'_>) -> bool {
        let mut steps = case.history.events.iter().flat_map(|event| event.call.steps());
        steps.any(|step| matches!(step.action, Action::Append(_)))
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let lists = Lists::of(case, &mut findings);
        lists.judge(&mut findings);
        let txns = lists.txns.len();
        let mut edges = edges(&lists);
        let completion_nodes = add_real_time_edges(&lists, &mut edges);
        let mut graph = Graph::new(txns + completion_nodes, edges);
        search(&mut graph, &lists, &mut findings);
        findings.count("edges", graph.len() as u64);
        findings.count("steps", graph.steps);
        needs::nonzero_count(&mut findings, "appends");
        needs::nonzero_count(&mut findings, "reads");
        findings
    }
}

/// Derives dependencies from the orders of the lists.
fn edges(lists: &Lists<'_>) -> Vec<Edge> {
    let mut edges = Vec::new();
    let committed = |list: u32, value: u64| {
        let writer = lists.writer(list, value)?;
        (lists.txns[writer as usize].outcome == LikelyOutcome::Committed).then_some(writer)
    };
    let mut add = |from: u32, to: u32, why, list, value| {
        edges.push(Edge {
            from,
            to,
            why,
            list,
            value,
        });
    };
    for (list, order) in lists.orders.iter().enumerate() {
        let list = list as u32;
        for pair in order.windows(2) {
            if let (Some(from), Some(to)) = (committed(list, pair[0]), committed(list, pair[1])) {
                add(from, to, DependencyKind::WriteWrite, list, pair[1]);
            }
        }
    }
    for (reader, txn) in lists
        .txns
        .iter()
        .enumerate()
        .filter(|(_, txn)| txn.outcome == LikelyOutcome::Committed)
    {
        let reader = reader as u32;
        for read in &txn.reads {
            let seen = &read.values[..read.others];
            if let Some(last) = seen.last()
                && let Some(writer) = committed(read.list, *last)
            {
                add(writer, reader, DependencyKind::WriteRead, read.list, *last);
            }
            let order = lists.orders[read.list as usize];
            if order.starts_with(seen)
                && let Some(next) = order.get(seen.len())
                // If the reader has seen `next` already, the value is a duplicate, which is reported
                // separately.
                && !seen.contains(next)
                && let Some(writer) = committed(read.list, *next)
            {
                add(reader, writer, DependencyKind::ReadWrite, read.list, *next);
            }
        }
    }
    edges
}

/// Adds real-time dependencies. To keep the number of edges linear, they run through a chain of extra nodes,
/// one for each completion. Returns the number of added nodes.
fn add_real_time_edges(lists: &Lists<'_>, edges: &mut Vec<Edge>) -> usize {
    let mut lines: Vec<(u64, bool, u32)> = Vec::new();
    for (number, txn) in lists
        .txns
        .iter()
        .enumerate()
        .filter(|(_, txn)| txn.outcome == LikelyOutcome::Committed)
    {
        // The opening transaction precedes all others.
        if number > 0 {
            lines.push((txn.asked, true, number as u32));
            lines.extend(txn.reported.map(|reported| (reported, false, number as u32)));
        }
    }
    lines.sort_unstable();
    let mut completion_nodes = 0;
    let mut add = |from, to| {
        edges.push(Edge {
            from,
            to,
            why: DependencyKind::RealTime,
            list: 0,
            value: 0,
        });
    };
    let mut last = None;
    for (_, asked, txn) in lines {
        if asked {
            if let Some(last) = last {
                add(last, txn);
            }
            continue;
        }
        let completion = (lists.txns.len() + completion_nodes) as u32;
        completion_nodes += 1;
        add(txn, completion);
        if let Some(last) = last {
            add(last, completion);
        }
        last = Some(completion);
    }
    completion_nodes
}

/// Reports one cycle for each strongly connected component, worst kind of anomaly first.
fn search(graph: &mut Graph, lists: &Lists<'_>, findings: &mut Findings) {
    let all = NAMES[NAMES.len() - 1].1;
    if graph.components(all).is_empty() {
        return;
    }
    // The step budget that all calls of `find_single_rw_cycle` share.
    let mut budget = 4 * graph.len() as u64;
    let mut named = vec![false; lists.txns.len()];
    for (name, follow) in NAMES {
        for component in graph.components(follow) {
            let txns: Vec<u32> = component
                .iter()
                .copied()
                .filter(|node| (*node as usize) < named.len())
                .collect();
            // A cycle in this component was already reported as a more severe anomaly.
            if txns.iter().any(|node| named[*node as usize]) {
                continue;
            }
            for node in &txns {
                named[*node as usize] = true;
            }
            let Some(first) = txns.first() else { continue };
            let step_limit = graph.steps + budget;
            let single = find_single_rw_cycle(graph, &component, follow, step_limit);
            budget = step_limit.saturating_sub(graph.steps);
            let path = single
                .or_else(|| graph.shortest_path(*first, *first, &component, follow, u64::MAX))
                .unwrap_or_default();
            let rw_count = path
                .iter()
                .filter(|edge| edge.why == DependencyKind::ReadWrite)
                .count();
            let name = if rw_count == 1 {
                name.replace("G2", "G-single")
            } else {
                name.to_owned()
            };
            let line = txns.iter().map(|node| lists.txns[*node as usize].line).max();
            findings.violate(&name, format!("{name}: {}", describe_cycle(&path, lists)), line);
        }
    }
}

/// Searches for a cycle with exactly one rw edge, which distinguishes G-single from G2. Gives up when
/// `graph.steps` reaches `step_limit`.
fn find_single_rw_cycle(
    graph: &mut Graph,
    component: &[u32],
    follow: &[DependencyKind],
    step_limit: u64,
) -> Option<Vec<Edge>> {
    if !follow.contains(&DependencyKind::ReadWrite) {
        return None;
    }
    let others: Vec<DependencyKind> = follow
        .iter()
        .copied()
        .filter(|why| *why != DependencyKind::ReadWrite)
        .collect();
    let rw_edges: Vec<Edge> = graph.between(component, DependencyKind::ReadWrite).collect();
    for edge in rw_edges {
        let left = step_limit.saturating_sub(graph.steps);
        if left == 0 {
            return None;
        }
        if let Some(mut path) = graph.shortest_path(edge.to, edge.from, component, &others, left) {
            path.insert(0, edge);
            return Some(path);
        }
    }
    None
}

/// The edges of a cycle in words.
fn describe_cycle(path: &[Edge], lists: &Lists<'_>) -> String {
    let txns = lists.txns.len();
    // Completion nodes are omitted: the path through them is one step.
    let start = path
        .iter()
        .position(|edge| (edge.from as usize) < txns)
        .unwrap_or_default();
    let mut parts = Vec::new();
    let mut before = None;
    for edge in path[start..].iter().chain(&path[..start]) {
        let (from, to) = (edge.from as usize, edge.to as usize);
        if edge.why == DependencyKind::RealTime {
            if from < txns {
                before = Some(from);
            }
            if to < txns
                && let Some(before) = before
            {
                let (one, other) = (&lists.txns[before], &lists.txns[to]);
                parts.push(format!(
                    "{one} completed before {other} started at line {}",
                    other.asked
                ));
            }
            continue;
        }
        let (one, other) = (&lists.txns[from], &lists.txns[to]);
        let (list, value) = (lists.name(edge.list), edge.value);
        parts.push(match edge.why {
            DependencyKind::WriteWrite => format!("{other} appended {value} to {list} after {one}"),
            DependencyKind::WriteRead => format!("{other} read {value} in {list}, which {one} appended"),
            DependencyKind::ReadWrite | DependencyKind::RealTime => {
                format!("{one} did not see {value} in {list}, which {other} appended")
            }
        });
    }
    parts.join("; ")
}
