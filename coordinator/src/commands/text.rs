//! The text of `unanimo status --node` and `unanimo audit`, and the phrases that other commands share with
//! them. Scripts parse the text, so lines and words must not change.

use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};
use unanimo_core::Timestamp;
use unanimo_core::table::Level;
use unanimo_proto::v1;
use unanimo_proto::v1::get_status_reply::Role;

use super::participant_state::describe_participant;

/// Protections, each with the lowest level that provides it.
const PROTECTIONS: &[(Level, &str)] = &[
    (
        Level::SETTINGS,
        "one identity and one retention window for the cluster, counted from the decision",
    ),
    (
        Level::SHARED_JOURNAL,
        "services whose processes share their journal",
    ),
    (Level::AUDIT, "the audit trail"),
    (Level::AUDIT, "revoking certificates"),
    (Level::OWNERSHIP, "idempotency keys that belong to clients"),
    (Level::RECOVERY, "accepting the participants of a lost cluster"),
    (Level::PINNING, "clients that notice a restored cluster"),
];

pub(super) fn describe(status: &v1::GetStatusReply) -> String {
    let role = describe_role(status, status.ready);
    let mut text = String::new();
    // Writing to a string does not fail.
    let _ = writeln!(text, "cluster      {}", status.cluster);
    let _ = writeln!(
        text,
        "node         {} ({role}, term {})",
        status.node, status.epoch
    );
    if !status.version.is_empty() {
        let commit = match status.commit.as_str() {
            "" => String::new(),
            commit => format!(" ({commit})"),
        };
        let _ = writeln!(text, "version      {}{commit}", status.version);
    }
    if !status.formed {
        let waits = if status.waiting_to_form {
            "waiting to form a cluster"
        } else {
            "looking for its peers"
        };
        let _ = writeln!(text, "formed       no, {waits}");
    }
    match status.leader {
        0 => drop(writeln!(text, "leader       none known")),
        leader => drop(writeln!(
            text,
            "leader       {leader} at {}",
            status.leader_address
        )),
    }
    let _ = writeln!(
        text,
        "log          last {}, applied {}, snapshot {}, purged {}, {} forced writes",
        status.last_log_index,
        status.applied_index,
        status.snapshot_index,
        status.purged_index,
        status.log_syncs
    );
    let _ = writeln!(
        text,
        "running      {} in flight, {} completing",
        status.in_flight, status.completing
    );
    if status.cluster_time_unix_ms > 0 {
        let _ = writeln!(
            text,
            "time         {} ms, transactions below {} are closed",
            status.cluster_time_unix_ms, status.watermark
        );
    }
    describe_settings(&mut text, status);
    describe_security(&mut text, status);
    for node in &status.nodes {
        let kind = if node.voter { "voter" } else { "learner" };
        let _ = writeln!(text, "member       {} at {} ({kind})", node.node, node.address);
    }
    for known in &status.participants {
        let _ = writeln!(
            text,
            "{}",
            describe_participant(known, status.ready.then_some(status))
        );
    }
    text
}

/// `leads` is true for the cluster's active leader, and false for an elected node that has yet to take over
/// or has lost its majority.
pub(super) fn describe_role(status: &v1::GetStatusReply, leads: bool) -> &'static str {
    match status.role() {
        Role::Leader if leads => "leader",
        Role::Leader => "leader, not ready yet",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Stopped => "stopped",
        Role::Unspecified => "unknown",
    }
}

fn describe_security(text: &mut String, status: &v1::GetStatusReply) {
    if status.accepts_plain_text {
        let _ = writeln!(
            text,
            "plain text   accepted from other machines, without authentication: see docs/operations/deploy.md, \"Certificates\""
        );
    }
    if status.certificate_expires_unix_ms > 0 {
        let left = status
            .certificate_expires_unix_ms
            .saturating_sub(status.wall_clock_unix_ms);
        let days = Duration::from_millis(left).as_secs() / (24 * 3600);
        let _ = writeln!(
            text,
            "certificate  valid for {}",
            format_count(days, "day", "days")
        );
    }
}

pub(super) fn describe_settings(text: &mut String, status: &v1::GetStatusReply) {
    let (level, highest) = (status.level, status.highest_level);
    let off = PROTECTIONS
        .iter()
        .filter(|(from, _)| (level + 1..=highest).contains(&from.0));
    let off: Vec<&str> = off.map(|(_, name)| *name).collect();
    let off = match off.as_slice() {
        [] => String::new(),
        off => format!(
            ", which lacks {}; run `unanimo upgrade finish` once all nodes run this version",
            off.join(", ")
        ),
    };
    let of = if level < highest {
        format!(" of {highest}")
    } else {
        String::new()
    };
    let identity = match Level(level) {
        Level::FIRST => String::new(),
        _ => format!(", identity {}", status.identity),
    };
    let _ = writeln!(text, "level        {level}{of}{identity}{off}");
    let (window, configured) = (status.retention_window_ms, status.configured_window_ms);
    let differs = match window == configured {
        true => String::new(),
        false => format!(
            ", and the {} s in this node's file are ignored",
            configured / 1000
        ),
    };
    let _ = writeln!(text, "remembers    {} s{differs}", window / 1000);
}

/// A count with its noun, such as `1 entry` or `2 entries`.
pub(super) fn format_count(count: u64, one: &str, many: &str) -> String {
    let noun = if count == 1 { one } else { many };
    format!("{count} {noun}")
}

/// A time for people, rounded down: to tenths of a second (at least 100 ms) below ten seconds, and to two units
/// from a minute on, such as `3h 20m`.
pub(super) fn format_age(ms: u64) -> String {
    let seconds = ms / 1000;
    let (minutes, hours) = (seconds / 60, seconds / 3600);
    match seconds {
        0..10 => format!("{:?}", Duration::from_millis(ms.max(100) / 100 * 100)),
        10..60 => format!("{seconds}s"),
        60..3600 => format!("{minutes}m {}s", seconds % 60),
        3600..86_400 => format!("{hours}h {}m", minutes % 60),
        _ => format!("{}d {}h", hours / 24, hours % 24),
    }
}

/// How many of all nodes or voters answer, such as `2 of 3 nodes answer`.
pub(super) fn answering(answering: usize, all: usize, noun: &str) -> String {
    let plural = if all == 1 { "" } else { "s" };
    let verb = if answering == 1 { "answers" } else { "answer" };
    format!("{answering} of {all} {noun}{plural} {verb}")
}

/// A line of `unanimo audit`.
pub(super) fn audit_line(entry: &v1::AuditEntry) -> String {
    let v1::AuditEntry {
        caller,
        node,
        command,
        failure,
        ..
    } = entry;
    let time = Timestamp::from_unix_ms(entry.time_unix_ms).date();
    let result = match failure {
        None => "done".to_owned(),
        Some(failure) => format!("failed: {failure}"),
    };
    format!("{time}  {caller} at node {node}  {command}  {result}\n")
}

/// A line of `unanimo audit --json`.
pub(super) fn audit_json(entry: &v1::AuditEntry) -> String {
    format!("{}\n", audit_object(entry))
}

pub(crate) fn audit_object(entry: &v1::AuditEntry) -> Value {
    let result = if entry.failure.is_none() { "done" } else { "failed" };
    json!({
        "time_unix_ms": entry.time_unix_ms,
        "caller": entry.caller,
        "node": entry.node,
        "command": entry.command,
        "result": result,
        "error": entry.failure,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_names_the_protections_that_are_off_and_no_others() {
        for level in 0..=Level::HIGHEST.0 {
            let status = v1::GetStatusReply {
                level,
                highest_level: Level::HIGHEST.0,
                ..Default::default()
            };
            let text = describe(&status);
            for &(from, name) in PROTECTIONS {
                assert_eq!(text.contains(name), from.0 > level, "{name}: {text}");
            }
            assert_eq!(text.contains("which lacks"), level < Level::HIGHEST.0, "{text}");
        }
    }

    #[test]
    fn the_retention_window_is_shown() {
        let text = describe(&v1::GetStatusReply {
            retention_window_ms: 60_000,
            ..Default::default()
        });
        assert!(text.contains("remembers    60 s"), "{text}");
    }

    #[test]
    fn long_ages_have_larger_units() {
        let ages = [0, 2_345, 59_999, 125_000, 12_000_000, 200_000_000].map(format_age);
        assert_eq!(ages, ["100ms", "2.3s", "59s", "2m 5s", "3h 20m", "2d 7h"]);
    }

    #[test]
    fn one_is_singular() {
        for (count, text) in [(0, "0 entries"), (1, "1 entry"), (2, "2 entries")] {
            assert_eq!(format_count(count, "entry", "entries"), text);
        }
        for (answers, all, text) in [
            (0, 3, "0 of 3 nodes answer"),
            (1, 1, "1 of 1 node answers"),
            (1, 3, "1 of 3 nodes answers"),
            (3, 3, "3 of 3 nodes answer"),
        ] {
            assert_eq!(answering(answers, all, "node"), text);
        }
    }
}
