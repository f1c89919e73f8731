//! The events of the world. Transcripts print them, and invariants read them.

use unanimo_core::table::{Command, CommandResult};
use unanimo_core::{
    BranchPhase, Decision, Finish, Generation, IgnoreReason, JoinAnswer, ParticipantId, Record, RequestHash,
    TransactionId, TransactionPhase, Violation,
};

use super::message::Envelope;
use super::names::{Names, NodeRun, transaction_name};
use super::resource::{Work, WorkResult};

#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// An action of the script or the schedule.
    Performed(String),
    Sent(Envelope),
    Delivered(Envelope),
    /// The network lost the message.
    Lost(Envelope),
    /// The message was not accepted, for this reason.
    Undeliverable(Envelope, &'static str),
    /// A coordinator's transaction started or changed its phase.
    TransactionMoved {
        at: NodeRun,
        transaction: TransactionId,
        request_hash: RequestHash,
        from: Option<TransactionPhase>,
        to: TransactionPhase,
    },
    TransactionIgnored {
        at: NodeRun,
        transaction: TransactionId,
        why: IgnoreReason,
    },
    TransactionAlarmed {
        at: NodeRun,
        transaction: TransactionId,
        violation: Violation,
    },
    /// A leader adopted a transaction (R6).
    Adopted {
        at: NodeRun,
        transaction: TransactionId,
        request_hash: RequestHash,
    },
    /// The voting deadline passed by a leader's clock.
    DeadlineFired {
        at: NodeRun,
        transaction: TransactionId,
    },
    /// The initiator requested an abort.
    AbortRequested {
        at: NodeRun,
        transaction: TransactionId,
    },
    /// The initiator got the outcome of its request.
    OutcomeReported {
        at: NodeRun,
        transaction: TransactionId,
        request_hash: RequestHash,
        decision: Decision,
    },
    /// The initiator got a request mismatch.
    MismatchReported {
        at: NodeRun,
        transaction: TransactionId,
        request_hash: RequestHash,
    },
    Proposed {
        by: NodeRun,
        command: Command,
    },
    /// A proposal was lost with its leader.
    ProposalLost {
        by: NodeRun,
        command: Command,
    },
    Applied {
        by: NodeRun,
        command: Command,
        applied: CommandResult,
    },
    BranchMoved {
        at: ParticipantId,
        transaction: TransactionId,
        from: BranchPhase,
        to: BranchPhase,
    },
    /// The application sent an operation.
    JoinRequested {
        at: ParticipantId,
        transaction: TransactionId,
        operation: String,
    },
    /// The application got the answer to its operation.
    JoinAnswered {
        at: ParticipantId,
        transaction: TransactionId,
        answer: JoinAnswer,
    },
    BranchIgnored {
        at: ParticipantId,
        transaction: TransactionId,
        why: IgnoreReason,
    },
    BranchRefused {
        at: ParticipantId,
        transaction: TransactionId,
        violation: Violation,
    },
    /// A record was appended to the journal. `lazily` is true if no effect waits for the sync.
    Written {
        at: ParticipantId,
        record: Record,
        lazily: bool,
    },
    Synced {
        at: ParticipantId,
        records: Vec<Record>,
    },
    ResourceStarted {
        at: ParticipantId,
        work: Work,
    },
    ResourceFinished {
        at: ParticipantId,
        work: Work,
        finished: WorkResult,
    },
    /// The holds of a branch in doubt were taken again.
    ResourceRestored {
        at: ParticipantId,
        transaction: TransactionId,
    },
    ParticipantCrashed {
        at: ParticipantId,
        /// Records that reached the disk without a sync.
        kept: Vec<Record>,
        lost: Vec<Record>,
    },
    /// The disk was replaced by an old copy.
    OldCopyRestored {
        at: ParticipantId,
        records: Vec<Record>,
    },
    Recovering {
        at: ParticipantId,
        generation: Generation,
    },
    Serving {
        at: ParticipantId,
    },
    CoordinatorCrashed(NodeRun),
    CoordinatorStarted(NodeRun),
    /// A free-form line for the transcript.
    Remark(String),
}

impl Event {
    /// The event as a line of a transcript.
    pub(crate) fn line(&self, names: &Names) -> String {
        let tx = |id: &TransactionId| transaction_name(*id);
        match self {
            Self::Performed(action) => format!("> {action}"),
            Self::Sent(envelope) => envelope.line(names),
            Self::Delivered(envelope) => {
                format!("{} ← {} {}", envelope.to, envelope.from, envelope.content(names))
            }
            Self::Lost(envelope) => format!("network loses {}", envelope.line(names)),
            Self::Undeliverable(envelope, why) => {
                format!(
                    "{} does not receive {}: {why}",
                    envelope.to,
                    envelope.content(names)
                )
            }
            Self::TransactionMoved {
                at,
                transaction,
                request_hash,
                from,
                to,
            } => {
                let name = names.request(*transaction, *request_hash);
                match from {
                    Some(from) => format!("{at} {name}: {from} ⇒ {to}"),
                    None => format!("{at} {name}: {to}"),
                }
            }
            Self::TransactionIgnored { at, transaction, why } => {
                format!("{at} {} ignores it: {why:?}", tx(transaction))
            }
            Self::TransactionAlarmed {
                at,
                transaction,
                violation,
            } => format!("{at} {} ALARM: {violation}", tx(transaction)),
            Self::Adopted {
                at,
                transaction,
                request_hash,
            } => format!("{at} adopts {}", names.request(*transaction, *request_hash)),
            Self::DeadlineFired { at, transaction } => format!("{at} deadline of {} fires", tx(transaction)),
            Self::AbortRequested { at, transaction } => {
                format!("{at} ← initiator Abort {}", tx(transaction))
            }
            Self::OutcomeReported {
                at,
                transaction,
                request_hash,
                decision,
            } => format!(
                "{at} → initiator {} {decision}",
                names.request(*transaction, *request_hash)
            ),
            Self::MismatchReported {
                at,
                transaction,
                request_hash,
            } => format!(
                "{at} → initiator {} refused: request mismatch",
                names.request(*transaction, *request_hash)
            ),
            Self::Proposed { by, command } => format!("{by} proposes {}", command_line(command, names)),
            Self::ProposalLost { by, command } => {
                format!("table never gets {} of {by}", command_line(command, names))
            }
            Self::Applied { command, applied, .. } => applied_line(command, applied, names),
            Self::BranchMoved {
                at,
                transaction,
                from,
                to,
            } => format!("{at} {}: {from} ⇒ {to}", tx(transaction)),
            Self::JoinRequested {
                at,
                transaction,
                operation,
            } => format!("{at} ← application Join {} {operation}", tx(transaction)),
            Self::JoinAnswered {
                at,
                transaction,
                answer,
            } => {
                let answer = match answer {
                    JoinAnswer::Joined => "Joined".to_owned(),
                    JoinAnswer::Refused { reason } => format!("Refused({reason})"),
                    JoinAnswer::Busy => "Busy".to_owned(),
                    JoinAnswer::Repeated => "Repeated".to_owned(),
                };
                format!("{at} → application {} {answer}", tx(transaction))
            }
            Self::BranchIgnored { at, transaction, why } => {
                format!("{at} {} ignores it: {why:?}", tx(transaction))
            }
            Self::BranchRefused {
                at,
                transaction,
                violation,
            } => format!("{at} {} refuses it, ALARM: {violation}", tx(transaction)),
            Self::Written { at, record, lazily } => {
                let how = if *lazily { "writes" } else { "force-writes" };
                format!("{at} {how} {}", record_line(record))
            }
            Self::Synced { at, records } => format!("{at} syncs {}", record_lines(records)),
            Self::ResourceStarted { at, work } => format!("{at} rm starts to {work}"),
            Self::ResourceFinished { at, work, finished } => format!("{at} rm {work}: {finished}"),
            Self::ResourceRestored { at, transaction } => {
                format!("{at} rm restores the holds of {}", tx(transaction))
            }
            Self::ParticipantCrashed { at, kept, lost } => {
                let mut line = format!("{at} crashes");
                if !kept.is_empty() {
                    line += &format!(", keeping unsynced {}", record_lines(kept));
                }
                if !lost.is_empty() {
                    line += &format!(", losing {}", record_lines(lost));
                }
                line
            }
            Self::OldCopyRestored { at, records } => {
                format!("{at} disk is an old copy: {}", record_lines(records))
            }
            Self::Recovering { at, generation } => format!("{at} recovers as {generation}"),
            Self::Serving { at } => format!("{at} serves"),
            Self::CoordinatorCrashed(node_run) => format!("{node_run} crashes"),
            Self::CoordinatorStarted(node_run) => format!("{node_run} starts"),
            Self::Remark(text) => text.clone(),
        }
    }
}

/// A short form of a record.
pub(crate) fn record_line(record: &Record) -> String {
    match record {
        Record::Started { generation, .. } => format!("Started {generation}"),
        Record::Registered { generation, .. } => format!("Registered {generation}"),
        Record::Closed { below, .. } => format!("Closed {below}"),
        Record::Prepared(transaction, _) => format!("Prepared {}", transaction_name(*transaction)),
        Record::Committed { transaction, .. } => format!("Committed {}", transaction_name(*transaction)),
        Record::Aborted { transaction, .. } => format!("Aborted {}", transaction_name(*transaction)),
    }
}

fn record_lines(records: &[Record]) -> String {
    let lines: Vec<String> = records.iter().map(record_line).collect();
    lines.join(", ")
}

/// A short form of a command.
pub(crate) fn command_line(command: &Command, names: &Names) -> String {
    match command {
        Command::Decide(proposal) => format!(
            "{} {}",
            names.request(proposal.transaction, proposal.request_hash),
            proposal.decision
        ),
        Command::Acknowledge { transactions, .. } => {
            let names: Vec<String> = transactions.iter().map(|id| transaction_name(*id)).collect();
            format!("{} Acknowledged", names.join(", "))
        }
        Command::Register {
            participant,
            registration,
        } => format!(
            "registration of {participant} at {} as {}{}",
            registration.addresses, registration.witness.generation, registration.witness.position
        ),
        Command::Advance(horizon) => {
            let (time, closed) = (horizon.time.unix_ms(), horizon.watermark.timestamp().unix_ms());
            format!("cluster time {time}, closed before {closed}")
        }
        Command::Forget { transactions } => {
            let names: Vec<String> = transactions.iter().map(|id| transaction_name(*id)).collect();
            format!("{} forgotten", names.join(", "))
        }
        Command::Bind { key, binding, .. } => {
            format!(
                "key {key} of {}",
                names.request(binding.transaction, binding.request_hash)
            )
        }
        Command::Release { keys } => format!("keys {keys:?} free"),
        Command::Configure(setting) => format!("{setting:?}"),
        Command::Unregister { participant } => format!("{participant} forgotten"),
        Command::Audit(entry) => format!("{} by {}", entry.command, entry.caller),
        Command::Revoke { serial, .. } => format!("certificate {serial} revoked"),
    }
}

fn applied_line(command: &Command, applied: &CommandResult, names_of: &Names) -> String {
    match applied {
        CommandResult::Decided(record) => {
            let Command::Decide(proposal) = command else {
                unreachable!("only Decide decides")
            };
            let held = format!(
                "{} {}",
                names_of.request(proposal.transaction, record.request_hash),
                record.decision
            );
            let proposed = command_line(command, names_of);
            if held == proposed {
                format!("table holds {held}")
            } else {
                format!("table keeps {held} against {proposed}")
            }
        }
        CommandResult::Bound(kept) if matches!(command, Command::Bind { binding, .. } if binding != kept) => {
            let kept = names_of.request(kept.transaction, kept.request_hash);
            format!("table keeps {kept} against {}", command_line(command, names_of))
        }
        CommandResult::Expired { .. } => {
            format!("table refuses {}: it is closed", command_line(command, names_of))
        }
        CommandResult::TooManyRevoked { .. } => {
            format!(
                "table refuses {}: the list is full",
                command_line(command, names_of)
            )
        }
        CommandResult::Acknowledged
        | CommandResult::Registered
        | CommandResult::Advanced
        | CommandResult::Forgotten
        | CommandResult::Bound(_)
        | CommandResult::Released
        | CommandResult::Configured(_)
        | CommandResult::Unregistered
        | CommandResult::Audited
        | CommandResult::Revoked => {
            format!("table holds {}", command_line(command, names_of))
        }
        CommandResult::Superseded { participants } => {
            let names: Vec<String> = participants.iter().map(ToString::to_string).collect();
            format!(
                "table refuses {}: {} restarted after the vote",
                command_line(command, names_of),
                names.join(", ")
            )
        }
        CommandResult::Outdated { known } => format!(
            "table refuses the {}: it knows {}{} at {}",
            command_line(command, names_of),
            known.witness.generation,
            known.witness.position,
            known.addresses
        ),
    }
}
