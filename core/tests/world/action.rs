//! Actions of scripts and random schedules. Each prints as the command that replays it, so that the actions
//! of a failing run are a script.

use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// `submit c1 t1 p1=yes p2=no`: an initiator submits a request. With `submit-blind`, the leader does not
    /// read the table first.
    Submit {
        node: usize,
        transaction: u64,
        branches: Vec<(usize, String)>,
        blind: bool,
    },
    /// `submit-keyed c1 t1 order-7 p1=yes`: as `submit`, under an idempotency key.
    SubmitWithKey {
        node: usize,
        transaction: u64,
        key: String,
        branches: Vec<(usize, String)>,
    },
    /// `join p1 t1 yes`: the application sends an operation of an interactive transaction.
    Join {
        participant: usize,
        transaction: u64,
        operation: String,
    },
    /// `expire p1 t1`: the deadline of joined work passes.
    Expire { participant: usize, transaction: u64 },
    /// `commit c1 t1 p1 p2`: the initiator commits an interactive transaction with these members.
    Commit {
        node: usize,
        transaction: u64,
        participants: Vec<usize>,
    },
    /// `abort c1 t1 p1 p2`: the initiator requests an abort. The members matter only if the node neither runs
    /// the transaction nor knows its decision.
    RequestAbort {
        node: usize,
        transaction: u64,
        participants: Vec<usize>,
    },
    /// `outcome c1 t1`: the initiator queries the outcome.
    QueryOutcome { node: usize, transaction: u64 },
    /// `deadline c1 t1`: the voting deadline passes.
    Deadline { node: usize, transaction: u64 },
    /// `resend c1 t1`: retry the unanswered calls.
    Resend { node: usize, transaction: u64 },
    /// `read c1 t1`: look the transaction up in the table.
    Read { node: usize, transaction: u64 },
    /// `take-over c1`: resume the decided transactions that have not ended.
    TakeOver { node: usize },
    /// `ask p1 t1 c1`: the in-doubt timer of the branch fires, and the branch sends an inquiry to that node.
    Ask {
        participant: usize,
        transaction: u64,
        node: usize,
    },
    /// `do c1 → p1 Commit t1`: runs the first pending step whose description contains these words.
    Do(String),
    /// `repeat c1 → p1 Commit t1`: the message is delivered, and stays in flight.
    Repeat(String),
    /// `lose c1 → p1 Commit t1`: the message or proposal is lost.
    Lose(String),
    /// `hold → p1 Commit`: `run` skips steps that contain these words.
    Hold(String),
    /// `release`: cancels all `hold` commands.
    Release,
    /// `run`: runs pending steps until none is left, except those that a `hold` matches.
    Run,
    /// `crash p1` or `crash p1 keep=1`: the participant crashes, and `keep` unsynced records survive.
    CrashParticipant { participant: usize, keep: usize },
    /// `restart p1`.
    RestartParticipant { participant: usize },
    /// `crash c1`.
    CrashCoordinator { node: usize },
    /// `restart c1`.
    RestartCoordinator { node: usize },
    /// `clock p1 5000`: sets the participant's wall clock, in milliseconds.
    SetParticipantClock { participant: usize, at_ms: u64 },
    /// `clock c1 5000`.
    SetCoordinatorClock { node: usize, at_ms: u64 },
    /// `tick c1 250`: that many milliseconds pass for a leader, and it advances the cluster time.
    TickCoordinator { node: usize, elapsed_ms: u64 },
    /// `tick p1 250 c1`: that many milliseconds pass for a participant, and the branches that are due inquire
    /// at that node.
    TickParticipant {
        participant: usize,
        elapsed_ms: u64,
        node: usize,
    },
    /// `watermark p1`: the participant receives the cluster's watermark.
    SendWatermark { participant: usize },
    /// `register p1 c1 host-a`: the participant registers this address through that node.
    Register {
        participant: usize,
        node: usize,
        address: String,
    },
    /// `fall-back p1 2`: replaces the disk of a stopped participant with an old copy that has that many
    /// records.
    RestoreOldCopy { participant: usize, records: usize },
    /// `forge c1 p1 commit t1`: a message that violates the protocol.
    Forge {
        node: usize,
        participant: usize,
        what: ForgedMessage,
        transaction: u64,
    },
}

/// Kinds of forged messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForgedMessage {
    /// `commit`: a Commit with the branch's own request hash.
    Commit,
    /// `commit-other`: a Commit with a different request hash.
    CommitOther,
    /// `abort`.
    Abort,
}

impl Action {
    /// Parses a command of a script.
    pub(crate) fn parse(line: &str) -> Result<Self, String> {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        let words: Vec<&str> = rest.split_whitespace().collect();
        let malformed = || format!("cannot parse the command {line:?}");
        let number = |index: usize, prefix: char| -> Result<usize, String> {
            let word = words.get(index).and_then(|word| word.strip_prefix(prefix));
            word.and_then(|digits| digits.parse().ok()).ok_or_else(malformed)
        };
        let node = |index| number(index, 'c');
        let participant = |index| number(index, 'p');
        let transaction = |index| number(index, 't').map(|number| number as u64);
        let plain = |index: usize| -> Result<u64, String> {
            words
                .get(index)
                .and_then(|word| word.parse().ok())
                .ok_or_else(malformed)
        };
        let branches = |from: usize| -> Result<Vec<_>, String> {
            let words = words.iter().skip(from);
            words
                .map(|word| parse_branch(word).ok_or_else(malformed))
                .collect()
        };
        let of_coordinator = words.first().is_some_and(|word| word.starts_with('c'));
        Ok(match verb {
            "submit" | "submit-blind" => Self::Submit {
                node: node(0)?,
                transaction: transaction(1)?,
                branches: branches(2)?,
                blind: verb == "submit-blind",
            },
            "submit-keyed" => Self::SubmitWithKey {
                node: node(0)?,
                transaction: transaction(1)?,
                key: (*words.get(2).ok_or_else(malformed)?).to_owned(),
                branches: branches(3)?,
            },
            "join" => Self::Join {
                participant: participant(0)?,
                transaction: transaction(1)?,
                operation: (*words.get(2).ok_or_else(malformed)?).to_owned(),
            },
            "expire" => Self::Expire {
                participant: participant(0)?,
                transaction: transaction(1)?,
            },
            "commit" => Self::Commit {
                node: node(0)?,
                transaction: transaction(1)?,
                participants: (2..words.len()).map(participant).collect::<Result<_, _>>()?,
            },
            "abort" => Self::RequestAbort {
                node: node(0)?,
                transaction: transaction(1)?,
                participants: (2..words.len()).map(participant).collect::<Result<_, _>>()?,
            },
            "outcome" => Self::QueryOutcome {
                node: node(0)?,
                transaction: transaction(1)?,
            },
            "deadline" => Self::Deadline {
                node: node(0)?,
                transaction: transaction(1)?,
            },
            "resend" => Self::Resend {
                node: node(0)?,
                transaction: transaction(1)?,
            },
            "read" => Self::Read {
                node: node(0)?,
                transaction: transaction(1)?,
            },
            "take-over" => Self::TakeOver { node: node(0)? },
            "ask" => Self::Ask {
                participant: participant(0)?,
                transaction: transaction(1)?,
                node: node(2)?,
            },
            "do" => Self::Do(rest.to_owned()),
            "repeat" => Self::Repeat(rest.to_owned()),
            "lose" => Self::Lose(rest.to_owned()),
            "hold" => Self::Hold(rest.to_owned()),
            "release" => Self::Release,
            "run" => Self::Run,
            "crash" if of_coordinator => Self::CrashCoordinator { node: node(0)? },
            "crash" => Self::CrashParticipant {
                participant: participant(0)?,
                keep: match words.get(1) {
                    Some(word) => word
                        .strip_prefix("keep=")
                        .and_then(|n| n.parse().ok())
                        .ok_or_else(malformed)?,
                    None => 0,
                },
            },
            "restart" if of_coordinator => Self::RestartCoordinator { node: node(0)? },
            "restart" => Self::RestartParticipant {
                participant: participant(0)?,
            },
            "clock" if of_coordinator => Self::SetCoordinatorClock {
                node: node(0)?,
                at_ms: plain(1)?,
            },
            "clock" => Self::SetParticipantClock {
                participant: participant(0)?,
                at_ms: plain(1)?,
            },
            "tick" if of_coordinator => Self::TickCoordinator {
                node: node(0)?,
                elapsed_ms: plain(1)?,
            },
            "tick" => Self::TickParticipant {
                participant: participant(0)?,
                elapsed_ms: plain(1)?,
                node: node(2)?,
            },
            "watermark" => Self::SendWatermark {
                participant: participant(0)?,
            },
            "register" => Self::Register {
                participant: participant(0)?,
                node: node(1)?,
                address: (*words.get(2).ok_or_else(malformed)?).to_owned(),
            },
            "fall-back" => Self::RestoreOldCopy {
                participant: participant(0)?,
                records: plain(1)? as usize,
            },
            "forge" => Self::Forge {
                node: node(0)?,
                participant: participant(1)?,
                what: match words.get(2) {
                    Some(&"commit") => ForgedMessage::Commit,
                    Some(&"commit-other") => ForgedMessage::CommitOther,
                    Some(&"abort") => ForgedMessage::Abort,
                    _ => return Err(malformed()),
                },
                transaction: transaction(3)?,
            },
            _ => return Err(malformed()),
        })
    }
}

fn parse_branch(word: &str) -> Option<(usize, String)> {
    let (participant, operation) = word.split_once('=')?;
    Some((participant.strip_prefix('p')?.parse().ok()?, operation.to_owned()))
}

fn write_branches(f: &mut fmt::Formatter<'_>, branches: &[(usize, String)]) -> fmt::Result {
    branches
        .iter()
        .try_for_each(|(participant, operation)| write!(f, " p{participant}={operation}"))
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Submit {
                node,
                transaction,
                branches,
                blind,
            } => {
                let verb = if *blind { "submit-blind" } else { "submit" };
                write!(f, "{verb} c{node} t{transaction}")?;
                write_branches(f, branches)
            }
            Self::SubmitWithKey {
                node,
                transaction,
                key,
                branches,
            } => {
                write!(f, "submit-keyed c{node} t{transaction} {key}")?;
                write_branches(f, branches)
            }
            Self::Join {
                participant,
                transaction,
                operation,
            } => write!(f, "join p{participant} t{transaction} {operation}"),
            Self::Expire {
                participant,
                transaction,
            } => write!(f, "expire p{participant} t{transaction}"),
            Self::Commit {
                node,
                transaction,
                participants,
            } => {
                write!(f, "commit c{node} t{transaction}")?;
                participants
                    .iter()
                    .try_for_each(|participant| write!(f, " p{participant}"))
            }
            Self::RequestAbort {
                node,
                transaction,
                participants,
            } => {
                write!(f, "abort c{node} t{transaction}")?;
                participants
                    .iter()
                    .try_for_each(|participant| write!(f, " p{participant}"))
            }
            Self::QueryOutcome { node, transaction } => write!(f, "outcome c{node} t{transaction}"),
            Self::Deadline { node, transaction } => write!(f, "deadline c{node} t{transaction}"),
            Self::Resend { node, transaction } => write!(f, "resend c{node} t{transaction}"),
            Self::Read { node, transaction } => write!(f, "read c{node} t{transaction}"),
            Self::TakeOver { node } => write!(f, "take-over c{node}"),
            Self::Ask {
                participant,
                transaction,
                node,
            } => write!(f, "ask p{participant} t{transaction} c{node}"),
            Self::Do(words) => write!(f, "do {words}"),
            Self::Repeat(words) => write!(f, "repeat {words}"),
            Self::Lose(words) => write!(f, "lose {words}"),
            Self::Hold(words) => write!(f, "hold {words}"),
            Self::Release => f.write_str("release"),
            Self::Run => f.write_str("run"),
            Self::CrashParticipant { participant, keep: 0 } => write!(f, "crash p{participant}"),
            Self::CrashParticipant { participant, keep } => write!(f, "crash p{participant} keep={keep}"),
            Self::RestartParticipant { participant } => write!(f, "restart p{participant}"),
            Self::CrashCoordinator { node } => write!(f, "crash c{node}"),
            Self::RestartCoordinator { node } => write!(f, "restart c{node}"),
            Self::SetParticipantClock { participant, at_ms } => write!(f, "clock p{participant} {at_ms}"),
            Self::SetCoordinatorClock { node, at_ms } => write!(f, "clock c{node} {at_ms}"),
            Self::TickCoordinator { node, elapsed_ms } => write!(f, "tick c{node} {elapsed_ms}"),
            Self::TickParticipant {
                participant,
                elapsed_ms,
                node,
            } => write!(f, "tick p{participant} {elapsed_ms} c{node}"),
            Self::SendWatermark { participant } => write!(f, "watermark p{participant}"),
            Self::Register {
                participant,
                node,
                address,
            } => write!(f, "register p{participant} c{node} {address}"),
            Self::RestoreOldCopy { participant, records } => write!(f, "fall-back p{participant} {records}"),
            Self::Forge {
                node,
                participant,
                what,
                transaction,
            } => {
                let what = match what {
                    ForgedMessage::Commit => "commit",
                    ForgedMessage::CommitOther => "commit-other",
                    ForgedMessage::Abort => "abort",
                };
                write!(f, "forge c{node} p{participant} {what} t{transaction}")
            }
        }
    }
}
