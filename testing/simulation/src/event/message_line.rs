//! Messages, as the transcript shows them.

use std::fmt;

use unanimo_core::registration::RegistrationReply;
use unanimo_core::table::Witness;
use unanimo_core::{BranchInput, Operation, RequestHash, TransactionId};

use super::command_line::CommandLine;
use super::line::Names;
use crate::log_message::LogMessage;
use crate::message::{CoordinatorReply, CoordinatorRequest, InquiryAnswer, Message, Reply};

pub(super) struct MessageLine<'a> {
    pub(super) message: &'a Message,
    pub(super) names: &'a Names,
}

impl fmt::Display for MessageLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.names;
        let r = |id: &TransactionId, hash: &RequestHash| names.request(*id, *hash);
        match self.message {
            Message::Call { request, .. } => match request {
                CoordinatorRequest::Submit {
                    transaction,
                    request,
                    key,
                    after,
                } => {
                    write!(f, "Submit {}", r(transaction, &request.hash()))?;
                    if let Some(key) = key {
                        write!(f, " key k{key}")?;
                    }
                    if let Some(after) = after {
                        write!(f, " after t{}", names.number(*after))?;
                    }
                    request.branches().iter().try_for_each(|(member, operation)| {
                        write!(f, " {member}={}", String::from_utf8_lossy(operation.as_bytes()))
                    })
                }
                CoordinatorRequest::Begin => f.write_str("Begin"),
                CoordinatorRequest::Commit {
                    transaction, members, ..
                } => {
                    write!(f, "Commit t{} {members:?}", names.number(*transaction))
                }
                CoordinatorRequest::Abort { transaction, members } => {
                    write!(f, "Abort t{} {members:?}", names.number(*transaction))
                }
                CoordinatorRequest::Outcome { transaction } => {
                    write!(f, "GetOutcome t{}", names.number(*transaction))
                }
                CoordinatorRequest::Register(command, _) => {
                    let command = Some(command);
                    write!(f, "{}", CommandLine { command, names })
                }
                CoordinatorRequest::Inquire(inquiries) => {
                    f.write_str("Inquire")?;
                    inquiries
                        .iter()
                        .try_for_each(|one| write!(f, " {}", r(&one.transaction, &one.request_hash)))
                }
            },
            Message::Answered { answer, .. } => match answer {
                CoordinatorReply::Decided(transaction, decision, answer) => {
                    write!(f, "Outcome t{} {decision}", names.number(*transaction))?;
                    answer.results.iter().try_for_each(|(member, result)| {
                        write!(f, " {member}={}", String::from_utf8_lossy(result.as_bytes()))
                    })
                }
                CoordinatorReply::Begun(at) => write!(f, "Begun {at}"),
                CoordinatorReply::Undecided => f.write_str("Undecided"),
                CoordinatorReply::Registered(_, reply) => match reply {
                    RegistrationReply::Accepted => f.write_str("Registered: confirmed"),
                    RegistrationReply::LaterPosition(seen) => write!(f, "Registered: overtaken by {seen}"),
                    RegistrationReply::Outdated => f.write_str("Registered: outdated"),
                },
                CoordinatorReply::Inquired(answers) => {
                    f.write_str("Answered")?;
                    answers.iter().try_for_each(|(id, hash, answer)| match answer {
                        InquiryAnswer::Decided(decision) => write!(f, " {} {decision}", r(id, hash)),
                        InquiryAnswer::Undecided => write!(f, " {} Undecided", r(id, hash)),
                        InquiryAnswer::Refused(why) => write!(f, " {} {why}", r(id, hash)),
                    })
                }
                CoordinatorReply::Refused(why) => write!(f, "Refused {why}"),
            },
            Message::Input {
                transaction,
                request_hash,
                input,
                ..
            } => {
                let request = r(transaction, request_hash);
                let text = |operation: &Operation| String::from_utf8_lossy(operation.as_bytes()).into_owned();
                match input {
                    BranchInput::Join(join) => {
                        write!(
                            f,
                            "Join t{} {}",
                            names.number(*transaction),
                            text(&join.operation)
                        )?;
                        join.id.iter().try_for_each(|id| write!(f, " #{}", id.call))
                    }
                    BranchInput::Prepare(prepare) => {
                        let operation = prepare.operation.as_ref();
                        let operation = operation.map_or("without operation".to_owned(), text);
                        write!(f, "Prepare {request} {operation}")
                    }
                    BranchInput::Commit { .. } => write!(f, "Commit {request}"),
                    _ => write!(f, "Abort {request}"),
                }
            }
            Message::Replied {
                transaction,
                request_hash,
                reply,
                ..
            } => {
                let request = r(transaction, request_hash);
                match reply {
                    Reply::Joined(answer) => write!(f, "Joined t{} {answer:?}", names.number(*transaction)),
                    Reply::Reported(receipts) => {
                        write!(f, "Joined t{}", names.number(*transaction))?;
                        receipts.iter().try_for_each(|(member, receipt)| {
                            receipt
                                .calls
                                .keys()
                                .try_for_each(|call| write!(f, " {member}#{call}"))
                        })
                    }
                    Reply::Voted(vote, witness) => {
                        write!(f, "Voted {request} {vote}")?;
                        write_witness(f, witness.as_ref())
                    }
                    Reply::Acknowledged(witness) => {
                        let decision = if witness.is_some() { "Commit" } else { "Abort" };
                        write!(f, "Acknowledged {decision} {request}")?;
                        write_witness(f, witness.as_ref())
                    }
                    Reply::Refused { prepare, why } => {
                        let what = if *prepare { "Prepare" } else { "decision" };
                        write!(f, "refuses the {what} of {request}: {why}")
                    }
                }
            }
            Message::Log(message) => match message {
                LogMessage::RequestVote { term, last } => {
                    write!(f, "RequestVote term {term}, log @{}", last.1)
                }
                LogMessage::RequestVoteReply { term, granted } => {
                    write!(f, "RequestVoteReply term {term}: {granted}")
                }
                LogMessage::Append(append) => {
                    write!(f, "Append term {}, {} entries", append.term, append.entries.len())
                }
                LogMessage::AppendReply { matched, .. } => write!(f, "AppendReply {matched:?}"),
                LogMessage::Snapshot { snapshot, .. } => write!(f, "Snapshot @{}", snapshot.index),
            },
        }
    }
}

fn write_witness(f: &mut fmt::Formatter<'_>, witness: Option<&Witness>) -> fmt::Result {
    match witness {
        Some(witness) => write!(f, " {}{}", witness.generation, witness.position),
        None => Ok(()),
    }
}
