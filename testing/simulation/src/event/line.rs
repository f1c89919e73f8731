//! The lines of the transcript.

use std::collections::BTreeMap;
use std::fmt;

use unanimo_core::table::{Command, CommandResult, DecisionRecord};
use unanimo_core::{Record, RequestHash, TransactionId};

use super::Event;
use super::command_line::CommandLine;
use super::message_line::MessageLine;
use crate::log_message::Entry;
use crate::node::Node;

/// Formats an event.
pub(crate) struct Line<'a> {
    event: &'a Event<'a>,
    names: &'a Names,
}

impl<'a> Line<'a> {
    pub(super) fn new(event: &'a Event<'a>, names: &'a Names) -> Self {
        Self { event, names }
    }
}

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.names;
        let t = |id: &TransactionId| format!("t{}", names.number(*id));
        let r = |id: &TransactionId, hash: &RequestHash| names.request(*id, *hash);
        let p = |at: &u8| Node::Participant(*at);
        match self.event {
            Event::FaultInjected(fault_kind) => write!(f, "*** {fault_kind}"),
            Event::FaultEnded(node) => write!(f, "*** fault ended: {node}"),
            Event::FaultsStopped => f.write_str("*** the faults stop"),
            Event::Quiescent => f.write_str("*** the system is quiescent"),
            Event::Crashed {
                node,
                journal_tail,
                lost,
            } => match journal_tail {
                Some(journal_tail) => {
                    write!(
                        f,
                        "{node} crashes, {} records kept, {} lost",
                        journal_tail.kept, journal_tail.lost
                    )
                }
                None => write!(f, "{node} crashes, {lost} entries lost"),
            },
            Event::Started { node, incarnation } => write!(f, "{node} starts, incarnation {incarnation}"),
            Event::Outdated { node } => write!(f, "{node} stops: its data is an old copy"),
            Event::DiskReplaced { node, end, old } => {
                let what = if *old { "an old copy" } else { "its newest disk" };
                write!(f, "{node} gets {what}, journal @{end}")
            }
            Event::Sent { from, to, message } => {
                write!(f, "{from} → {to} {}", MessageLine { message, names })
            }
            Event::FateApplied { key, fate } => write!(f, "{key}: {fate:?}"),
            Event::Delivered { from, to, message } => {
                write!(f, "{to} ← {from} {}", MessageLine { message, names })
            }
            Event::Dropped {
                from,
                to,
                message,
                why,
            } => write!(
                f,
                "{to} ← {from} {} dropped: {why}",
                MessageLine { message, names }
            ),
            Event::Elected {
                node,
                term,
                last_index,
                ..
            } => {
                write!(f, "{node} is elected in term {term}, log @{last_index}")
            }
            Event::Resigned { node, term } => write!(f, "{node} steps down in term {term}"),
            Event::Ready { node, term } => write!(f, "{node} is ready to lead term {term}"),
            Event::Unready { node, why } => write!(f, "{node} stops being ready: {why}"),
            Event::Truncated { node, entries, .. } => write!(f, "{node} drops {entries} entries"),
            Event::Installed { node, index } => write!(f, "{node} installs a snapshot @{index}"),
            Event::Applied {
                node,
                index,
                entry,
                first,
                applied,
                ..
            } => {
                let mark = if *first { "commit point, " } else { "" };
                let command = CommandLine {
                    command: entry.command.as_ref(),
                    names,
                };
                write!(f, "{node} @{index} {mark}{command} of c{}", entry.by + 1)?;
                write_result(f, names, entry, *applied)
            }
            Event::Forgotten { transaction, record } => {
                write!(f, "table forgets {} {}", t(transaction), record.decision)
            }
            Event::TransactionMoved {
                node,
                transaction,
                request_hash,
                from,
                to,
            } => {
                let name = r(transaction, request_hash);
                match from {
                    None => write!(f, "{node} {name}: {to}"),
                    Some(from) => {
                        write!(f, "{node} {name}: {from} ⇒ {to}")
                    }
                }
            }
            Event::Adopted {
                node,
                transaction,
                request_hash,
            } => write!(f, "{node} adopts {}", r(transaction, request_hash)),
            Event::DeadlineFired {
                node, transaction, ..
            } => {
                write!(f, "{node} {}: the voting deadline passes", t(transaction))
            }
            Event::VoteReached {
                node,
                transaction,
                request_hash,
                vote,
                ..
            } => write!(f, "{node} {} receives {vote}", r(transaction, request_hash)),
            Event::Load { node, count, limit } => write!(f, "{node} runs {count} of {limit}"),
            Event::BranchMoved {
                at,
                transaction,
                from,
                to,
            } => write!(f, "{} {}: {from} ⇒ {to}", p(at), t(transaction)),
            Event::Written {
                at,
                position,
                record,
                forced,
            } => {
                let verb = if *forced { "force-writes" } else { "writes" };
                write!(f, "{} {verb} @{position} {}", p(at), record_line(record, names))
            }
            Event::Synced { at, upto } => write!(f, "{} syncs up to @{upto}", p(at)),
            Event::OnDisk { at, position, .. } => write!(f, "{} @{position} is on disk", p(at)),
            Event::SyncFailed { node } => write!(f, "{node} stops: a forced write fails"),
            Event::WorkBegan {
                at,
                transaction,
                what,
            } => {
                write!(f, "{} rm {what:?} {}", p(at), t(transaction))
            }
            Event::WorkDone {
                at,
                transaction,
                what,
                result,
                balance,
                ..
            } => write!(
                f,
                "{} rm {what:?} {} done: {result}, balance {balance}",
                p(at),
                t(transaction)
            ),
            Event::Restored { at, transaction } => {
                write!(f, "{} rm restores the hold of {}", p(at), t(transaction))
            }
            Event::Serving { at, generation, .. } => write!(f, "{} serves as {generation}", p(at)),
            Event::Registered { at, generation, .. } => write!(f, "{} is registered as {generation}", p(at)),
            Event::Closed { at, below } => {
                write!(f, "{} has closed all ids before {}", p(at), below.timestamp())
            }
            Event::Alarm {
                node,
                transaction,
                what,
                ..
            } => write!(f, "{node} {} ALARM: {what}", t(transaction)),
            Event::TimeRead { time, .. } => write!(f, "a majority of clocks reads {time}"),
            Event::Settled {
                at,
                balance,
                expected,
            } => write!(f, "{} has {balance}, expected {expected}", p(at)),
            Event::TableDiverged { node } => write!(f, "{node}: its table differs"),
            Event::Stuck { what } => write!(f, "no progress after the faults stopped: {what}"),
            Event::Concluded {
                initiator,
                transaction,
                conclusion,
                ..
            } => write!(f, "{initiator} {} concludes: {conclusion:?}", t(transaction)),
        }
    }
}

/// Appends the result of an applied entry, if the entry's line does not imply it.
fn write_result(
    f: &mut fmt::Formatter<'_>,
    names: &Names,
    entry: &Entry,
    applied: Option<&CommandResult>,
) -> fmt::Result {
    match applied {
        Some(CommandResult::Decided(record)) => {
            write!(
                f,
                ": table holds {} {}",
                request_name(names, entry, record),
                record.decision
            )
        }
        Some(CommandResult::Superseded { .. }) => f.write_str(": superseded"),
        Some(CommandResult::Expired { .. }) => f.write_str(": expired"),
        Some(CommandResult::Bound(binding)) => write!(f, ": t{}", names.number(binding.transaction)),
        Some(CommandResult::Outdated { .. }) => f.write_str(": outdated"),
        Some(CommandResult::TooManyRevoked { .. }) => f.write_str(": list full"),
        Some(
            CommandResult::Registered
            | CommandResult::Acknowledged
            | CommandResult::Advanced
            | CommandResult::Forgotten
            | CommandResult::Released
            | CommandResult::Configured(_)
            | CommandResult::Unregistered
            | CommandResult::Audited
            | CommandResult::Revoked,
        )
        | None => Ok(()),
    }
}

fn request_name(names: &Names, entry: &Entry, record: &DecisionRecord) -> String {
    match &entry.command {
        Some(Command::Decide(proposal)) => names.request(proposal.transaction, record.request_hash),
        _ => String::new(),
    }
}

fn record_line(record: &Record, names: &Names) -> String {
    match record {
        Record::Started { generation, .. } => format!("Started {generation}"),
        Record::Registered { generation, .. } => format!("Registered {generation}"),
        Record::Closed { below, .. } => format!("Closed before {}", below.timestamp()),
        Record::Prepared(id, prepared) => format!("Prepared {}", names.request(*id, prepared.request_hash)),
        Record::Committed {
            transaction,
            request_hash,
        } => format!("Committed {}", names.request(*transaction, *request_hash)),
        Record::Aborted { transaction, reason } => {
            format!("Aborted t{} ({reason})", names.number(*transaction))
        }
    }
}

/// Short names for transaction ids: `t7`, and `t7'` for a second request under the id of `t7`.
#[derive(Debug, Default)]
pub(crate) struct Names {
    numbers: BTreeMap<TransactionId, u32>,
    ids: BTreeMap<u32, TransactionId>,
    requests: BTreeMap<TransactionId, Vec<RequestHash>>,
}

impl Names {
    pub(crate) fn learn(&mut self, number: u32, id: TransactionId) {
        self.numbers.insert(id, number);
        self.ids.insert(number, id);
    }

    /// Records a request under this transaction id. One id may have several different requests.
    pub(crate) fn learn_request(&mut self, id: TransactionId, hash: RequestHash) {
        let known = self.requests.entry(id).or_default();
        if !known.contains(&hash) {
            known.push(hash);
        }
    }

    pub(crate) fn number(&self, id: TransactionId) -> u32 {
        self.numbers.get(&id).copied().unwrap_or(0)
    }

    pub(crate) fn id(&self, number: u32) -> Option<TransactionId> {
        self.ids.get(&number).copied()
    }

    pub(crate) fn request(&self, id: TransactionId, hash: RequestHash) -> String {
        let known = self.requests.get(&id);
        let index = known.and_then(|known| known.iter().position(|one| *one == hash));
        let ticks = "'".repeat(index.unwrap_or(0));
        format!("t{}{ticks}", self.number(id))
    }
}
