//! Writes a run in the format of the fault tests' checkers: the history of requests, and the evidence at the
//! end. The format is that of `history` and `evidence` in `jepsen-style-tests`, on which this crate cannot
//! depend, because the two are built with different configurations of tokio.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use unanimo_core::{ParticipantId, TransactionId};

use super::bank::Changes;
use crate::environment::clock::EPOCH;
use crate::journals::Promises;

/// The answer to one call of an initiator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Committed,
    Aborted(String),
    /// Refused without any effect.
    Refused(String),
    Unknown(String),
}

impl Answer {
    /// Whether the answer reports a decision: committed or aborted.
    pub(crate) fn is_outcome(&self) -> bool {
        matches!(self, Self::Committed | Self::Aborted(_))
    }
}

/// The events of a history. A clone is another handle.
#[derive(Clone, Default)]
pub(crate) struct History {
    lines: Arc<Mutex<Vec<Value>>>,
}

impl History {
    /// Records the invocation of a request. Each request gets its own logical `process` number in the
    /// history.
    pub(crate) fn invoke(
        &self,
        at: Duration,
        transaction: TransactionId,
        branches: &BTreeMap<ParticipantId, Changes>,
    ) -> Invocation {
        let mut lines = self.lock();
        let invoked = Invocation {
            process: lines.len(),
            call: transact(transaction, branches),
        };
        let line = invoked.line(&lines, at, "invoke");
        lines.push(line);
        invoked
    }

    pub(crate) fn complete(&self, at: Duration, invoked: &Invocation, answer: &Answer) {
        let mut lines = self.lock();
        let (kind, reported, error) = match answer {
            Answer::Committed => ("ok", Some(json!("committed")), None),
            Answer::Aborted(reason) => ("fail", Some(json!({ "aborted": reason })), None),
            Answer::Refused(reason) => ("fail", None, Some(reason)),
            Answer::Unknown(reason) => ("info", None, Some(reason)),
        };
        let mut line = invoked.line(&lines, at, kind);
        if let Some(reported) = reported {
            line["answer"] = reported;
        }
        if let Some(error) = error {
            line["error"] = json!(error);
        }
        lines.push(line);
    }

    /// Writes the events, one per line. The file is renamed into place, so that a seed that crashes leaves no
    /// history: readers take a missing file as the sign of a crash.
    pub(crate) fn write(&self, file: &Path) -> io::Result<()> {
        let lines = self.lock();
        let text: Vec<String> = lines.iter().map(|line| format!("{line}\n")).collect();
        let partial = file.with_extension("partial");
        fs::write(&partial, text.concat())?;
        fs::rename(partial, file)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Value>> {
        self.lines.lock()
    }
}

/// A call in flight.
pub(crate) struct Invocation {
    process: usize,
    call: Value,
}

impl Invocation {
    fn line(&self, before: &[Value], at: Duration, kind: &str) -> Value {
        json!({
            "index": before.len(),
            "time_ns": at.as_nanos() as u64,
            "process": self.process,
            "type": kind,
            "call": self.call,
        })
    }
}

/// The operation of a request. Read-only members are omitted, because nothing is checked about them.
fn transact(transaction: TransactionId, branches: &BTreeMap<ParticipantId, Changes>) -> Value {
    let steps = branches
        .iter()
        .flat_map(|(participant, changes)| steps(participant.as_str(), &changes.0));
    json!({
        "f": "transact",
        "transaction": transaction.to_string(),
        "style": "one_shot",
        "steps": steps.collect::<Vec<_>>(),
    })
}

fn steps(participant: &str, changes: &BTreeMap<u64, i64>) -> Vec<Value> {
    let step = |(account, by): (&u64, &i64)| {
        json!({
            "participant": participant,
            "cell": account.to_string(),
            "action": { "add": { "delta": by, "floor": 0 } },
        })
    };
    changes.iter().map(step).collect()
}

/// The evidence at the end of a run.
pub(crate) struct Evidence {
    /// The opening balance of each account.
    pub(crate) balance: i64,
    pub(crate) participants: BTreeMap<String, ParticipantState>,
    /// The outcomes in each node's table, by node id.
    pub(crate) outcomes: BTreeMap<u64, BTreeMap<TransactionId, Value>>,
    /// The time of the evidence (Unix milliseconds), and the retention.
    pub(crate) at_unix_ms: u64,
    pub(crate) retention_ms: u64,
    pub(crate) panics: Vec<String>,
}

/// The evidence of one participant.
pub(crate) struct ParticipantState {
    pub(crate) balances: BTreeMap<u64, i64>,
    /// The changes of each transaction, with one entry for each time it was applied.
    pub(crate) applied: BTreeMap<TransactionId, Vec<Changes>>,
    pub(crate) promises: Promises,
    /// Number of messages that the participant has refused as protocol violations, over all restarts.
    pub(crate) refused_messages: u64,
    pub(crate) in_doubt: u64,
    /// Transactions with holds.
    pub(crate) holding: u64,
}

impl Evidence {
    pub(crate) fn write(&self, file: &Path) -> io::Result<()> {
        let participants: BTreeMap<&String, Value> = self
            .participants
            .iter()
            .map(|(name, found)| (name, found.evidence()))
            .collect();
        // The opening total, independent of the final balances.
        let opening = |found: &ParticipantState| {
            found
                .balances
                .keys()
                .map(|account| (*account, self.balance))
                .collect()
        };
        let opening: Vec<Value> = self
            .participants
            .iter()
            .flat_map(|(name, found)| steps(name, &opening(found)))
            .collect();
        let outcomes: BTreeMap<u64, BTreeMap<String, &Value>> = self
            .outcomes
            .iter()
            .map(|(node, outcomes)| {
                let outcomes = outcomes.iter().map(|(tx, answer)| (tx.to_string(), answer));
                (*node, outcomes.collect())
            })
            .collect();
        let panic = |line: &String| json!({ "member": "simulation", "line": line });
        let evidence = json!({
            "layout": { "coordinators": self.outcomes.len(), "participants": self.participants.len() },
            "opening": opening,
            "participants": participants,
            "outcomes": outcomes,
            "asked_unix_ms": self.at_unix_ms,
            "retention_ms": self.retention_ms,
            "began_unix_ms": EPOCH.as_millis() as u64,
            "panics": self.panics.iter().map(panic).collect::<Vec<_>>(),
            "missing": [],
        });
        fs::write(file, evidence.to_string())
    }
}

impl ParticipantState {
    fn evidence(&self) -> Value {
        let cells: BTreeMap<String, Value> = self
            .balances
            .iter()
            .map(|(account, balance)| (account.to_string(), json!({ "number": balance, "list": [] })))
            .collect();
        let mut evidence = json!({
            "answered": true,
            "cells": cells,
            "effects": self.effects(),
            "refused_messages": self.refused_messages,
            "in_doubt": self.in_doubt,
            "holding": self.holding,
        });
        self.promises.add_to(&mut evidence);
        evidence
    }

    /// The applied transactions, each with the number of times it was applied.
    fn effects(&self) -> Vec<Value> {
        let mut effects = Vec::new();
        for (transaction, applications) in &self.applied {
            // Merges consecutive equal changes into one effect with a count.
            for same in applications.chunk_by(|one, next| one == next) {
                effects.push(json!({
                    "transaction": transaction.to_string(),
                    // Effects omit the participant's own name.
                    "steps": steps("", &same[0].0),
                    "times": same.len(),
                }));
            }
        }
        effects
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;

    #[test]
    fn effects_count_duplicate_applications() {
        let transaction = TransactionId::new(Timestamp::from_unix_ms(1), 1);
        let changes = |by| Changes(BTreeMap::from([(0, by)]));
        let found = ParticipantState {
            balances: BTreeMap::from([(0, 5)]),
            applied: BTreeMap::from([(transaction, vec![changes(-5), changes(-5), changes(3)])]),
            promises: Promises::default(),
            refused_messages: 1,
            in_doubt: 2,
            holding: 3,
        };
        let evidence = found.evidence();
        let step = |by| json!([{ "participant": "", "cell": "0", "action": { "add": { "delta": by, "floor": 0 } } }]);
        assert_eq!(evidence["effects"][0]["times"], 2);
        assert_eq!(evidence["effects"][0]["steps"], step(-5));
        assert_eq!(evidence["effects"][1]["times"], 1);
        assert_eq!(evidence["effects"][1]["steps"], step(3));
        assert_eq!(evidence["refused_messages"], 1);
        assert_eq!(evidence["journal_whole"], false);
    }

    #[test]
    fn a_call_and_its_answer_are_two_lines_of_one_process() {
        let history = History::default();
        let transaction = TransactionId::new(Timestamp::from_unix_ms(1), 1);
        let branches = BTreeMap::from([(crate::plan::named("p1"), Changes(BTreeMap::from([(0, -5)])))]);
        let invoked = history.invoke(Duration::from_nanos(1), transaction, &branches);
        history.complete(
            Duration::from_nanos(2),
            &invoked,
            &Answer::Aborted("no".to_owned()),
        );
        let lines = history.lock();
        assert_eq!(lines[0]["type"], "invoke");
        assert_eq!(lines[1]["type"], "fail");
        assert_eq!(lines[1]["answer"], json!({ "aborted": "no" }));
        assert_eq!(
            (&lines[0]["process"], &lines[0]["call"]),
            (&lines[1]["process"], &lines[1]["call"])
        );
        assert_eq!(
            lines[0]["call"]["steps"][0]["action"],
            json!({ "add": { "delta": -5, "floor": 0 } })
        );
    }
}
