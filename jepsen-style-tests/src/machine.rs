//! Lists workloads, faults and networks, and what this machine supports.

use std::fmt::Write as _;

use crate::cluster::disks_unavailable;
use crate::{nemesis, network, workload};

/// What else runs with agents lack, each with the reason.
const LIMITS_WITH_AGENTS: [(&str, &str); 3] = [
    (
        "other disk faults",
        "affect only nodes: agents and services have no disk",
    ),
    ("clock-* of a service", "libfaketime has no effect on Go"),
    ("the checker promises", "the journal of agents is not read"),
];

/// Lists workloads, faults and networks, one per line. If a probe shows that this machine does not support
/// one, its line gives the reason.
pub fn list() -> String {
    let mut text = String::from("workloads\n");
    for workload in workload::all() {
        line(&mut text, workload.name(), None);
    }
    text.push_str("\nfaults\n");
    for fault in nemesis::all() {
        line(&mut text, fault.name(), fault.unavailable());
    }
    text.push_str("\nfaults with --databases\n");
    for fault in nemesis::of_databases() {
        line(&mut text, fault.name(), fault.unavailable());
    }
    text.push_str("\nfaults with --sdk\n");
    for fault in nemesis::of_agents() {
        line(&mut text, fault.name(), fault.unavailable());
    }
    text.push_str("\nleft out with --sdk\n");
    let excluded = workload::NOT_WITH_AGENTS
        .into_iter()
        .chain(nemesis::NOT_WITH_AGENTS);
    for (name, reason) in excluded.chain(LIMITS_WITH_AGENTS) {
        line(&mut text, &format!("{name:<24} {reason}"), None);
    }
    text.push_str("\nthis machine\n");
    line(&mut text, "a network of its own", network::unavailable());
    line(&mut text, "a disk for each process", disks_unavailable());
    text
}

fn line(text: &mut String, name: &str, unavailable: Option<String>) {
    let written = match unavailable {
        None => writeln!(text, "  {name}"),
        Some(reason) => writeln!(text, "  {name:<24} not available: {reason}"),
    };
    debug_assert!(written.is_ok(), "writing to a string cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_complete_and_marks_unsupported_faults() {
        let list = list();
        for fault in nemesis::all().into_iter().chain(nemesis::with_agents()) {
            let line = list
                .lines()
                .find(|line| line.split_whitespace().next() == Some(fault.name()))
                .unwrap();
            assert_eq!(
                line.contains("not available"),
                fault.unavailable().is_some(),
                "{line}"
            );
        }
        for workload in workload::all() {
            assert!(list.contains(workload.name()));
        }
    }
}
