//! Replies of participants, from unary calls or batched on a stream.

use std::sync::Arc;

use tonic::Status;
use unanimo_core::table::Witness;
use unanimo_core::{ClusterId, Generation, Output, ParticipantId, Position, TransactionId, Vote};

use super::NumberedMessage;
use super::prepare::{promise_from_wire, promise_to_wire};
use super::{MalformedMessage, PrepareVote, error_from_wire, error_to_wire, participant_from_wire};
use crate::v1;
use crate::v1::participant_answer::{self as wire, Answer};
use crate::v1::prepare_reply::ReadOnly;

/// The answer of a participant, with its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParticipantAnswer {
    /// The participant's cluster.
    pub cluster: ClusterId,
    /// The sender of the answer.
    pub participant: ParticipantId,
    /// The content of the answer.
    pub reply: ParticipantReply,
}

/// The replies of participants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParticipantReply {
    /// Reply to a Prepare.
    Voted(PrepareVote),
    /// Notice for a Commit on a stream: the effects are visible, but perhaps not durable. The reply to the
    /// call follows.
    Applied,
    /// Reply to a Commit: the effects are durable.
    Committed {
        /// The end of the journal at the acknowledgement, if the participant reports it.
        reached: Option<Witness>,
    },
    /// Reply to an Abort: the branch holds nothing. If a crash loses its tombstone, a branch that was
    /// prepared reacquires its holds and inquires.
    Aborted,
}

/// The sender of an answer. Delta encoding: left out if it equals the sender of the previous answer in the
/// message.
#[derive(Clone, PartialEq)]
struct Sender {
    cluster: ClusterId,
    participant: ParticipantId,
    generation: Generation,
}

type AnswerResult = Result<ParticipantAnswer, Status>;

/// Puts answers into one message.
pub fn answers_to_wire(answers: Vec<NumberedMessage<AnswerResult>>) -> v1::ParticipantAnswers {
    let mut last = None;
    let write = |(number, answered): NumberedMessage<AnswerResult>| {
        let (promise, holder, result) = match &answered {
            Ok(ParticipantAnswer {
                reply: ParticipantReply::Voted(vote),
                ..
            }) => (
                vote.promise,
                vote.holder.clone(),
                vote.vote.result().map(Output::to_shared),
            ),
            Ok(_) | Err(_) => (None, None, None),
        };
        let (sender, answer) = match answered {
            Ok(answer) => write(&mut last, answer),
            Err(error) => (None, Answer::Error(error_to_wire(&error))),
        };
        v1::ParticipantAnswer {
            number,
            sender,
            answer: Some(answer),
            promise: promise_to_wire(promise),
            holder,
            result,
        }
    };
    v1::ParticipantAnswers {
        answers: answers.into_iter().map(write).collect(),
    }
}

/// Reads the answers of a message.
pub fn answers_from_wire(answers: v1::ParticipantAnswers) -> Vec<NumberedMessage<AnswerResult>> {
    let mut last = None;
    let answers = answers.answers.into_iter();
    answers
        .map(|answer| (answer.number, read(&mut last, answer)))
        .collect()
}

fn write(last: &mut Option<Sender>, answer: ParticipantAnswer) -> (Option<wire::Sender>, Answer) {
    let (witness, reply) = match answer.reply {
        ParticipantReply::Voted(PrepareVote { vote, witness, .. }) => match vote {
            Vote::Yes | Vote::YesWith(_) => {
                let witness = witness.unwrap_or_default();
                (Some(witness), Answer::Yes(witness.position.0))
            }
            Vote::ReadOnly => (None, Answer::ReadOnly(ReadOnly {})),
            Vote::No { reason } => (None, Answer::No((&reason).into())),
        },
        ParticipantReply::Committed { reached } => {
            let position = reached.map(|reached| reached.position.0);
            (reached, Answer::Committed(wire::Committed { position }))
        }
        ParticipantReply::Applied => (None, Answer::Applied(wire::Applied {})),
        ParticipantReply::Aborted => (None, Answer::Aborted(wire::Aborted {})),
    };
    // An answer without a journal position needs no generation. It reuses the previous one, so that an
    // unchanged sender is omitted.
    let generation = witness.map(|witness| witness.generation);
    let known = last.as_ref().map(|last| last.generation);
    let sender = Sender {
        cluster: answer.cluster,
        participant: answer.participant,
        generation: generation.or(known).unwrap_or_default(),
    };
    if last.as_ref() == Some(&sender) {
        return (None, reply);
    }
    let written = wire::Sender {
        cluster: sender.cluster.as_str().into(),
        participant: sender.participant.as_str().into(),
        generation: sender.generation.0,
    };
    *last = Some(sender);
    (Some(written), reply)
}

fn read(last: &mut Option<Sender>, answer: v1::ParticipantAnswer) -> AnswerResult {
    let missing = |field| malformed_answer(MalformedMessage::Missing { field });
    let (promise, holder) = (promise_from_wire(answer.promise()), answer.holder);
    let yes = Vote::promising(answer.result.map(Output::new));
    if let Some(sender) = answer.sender {
        *last = None;
        *last = Some(sender.try_into().map_err(malformed_answer)?);
    }
    let answer = match answer.answer.ok_or_else(|| missing("answer"))? {
        Answer::Error(error) => return Err(error_from_wire(error)),
        answer => answer,
    };
    let sender = last.clone().ok_or_else(|| missing("sender"))?;
    let witness = |position| Witness {
        generation: sender.generation,
        position: Position(position),
    };
    let voted = |vote: Vote, witness, promise| {
        ParticipantReply::Voted(PrepareVote {
            holder: holder.filter(|_| vote.is_yes()),
            vote,
            witness,
            promise,
        })
    };
    let reply = match answer {
        Answer::Yes(position) => voted(yes, Some(witness(position)), promise),
        Answer::ReadOnly(ReadOnly {}) => voted(Vote::ReadOnly, None, None),
        Answer::No(no) => voted(Vote::No { reason: no.into() }, None, None),
        Answer::Committed(wire::Committed { position }) => ParticipantReply::Committed {
            reached: position.map(witness),
        },
        Answer::Applied(wire::Applied {}) => ParticipantReply::Applied,
        Answer::Aborted(wire::Aborted {}) => ParticipantReply::Aborted,
        Answer::Error(_) => unreachable!("error answers are returned before this match"),
    };
    Ok(ParticipantAnswer {
        cluster: sender.cluster,
        participant: sender.participant,
        reply,
    })
}

impl ParticipantAnswer {
    /// Converts the reply to a unary Prepare.
    ///
    /// # Errors
    ///
    /// The reply is malformed, or about another transaction.
    pub fn of_vote(reply: v1::PrepareReply, transaction: TransactionId) -> Result<Self, MalformedMessage> {
        use v1::prepare_reply::Vote as WireVote;
        let (vote, witness, promise) = match reply.vote.ok_or(MalformedMessage::Missing { field: "vote" })? {
            WireVote::Yes(yes) => {
                let witness = Witness {
                    generation: Generation(yes.generation),
                    position: Position(yes.position),
                };
                let promise = promise_from_wire(yes.promise());
                (
                    Vote::promising(yes.result.map(Output::new)),
                    Some(witness),
                    promise,
                )
            }
            WireVote::ReadOnly(ReadOnly {}) => (Vote::ReadOnly, None, None),
            WireVote::No(no) => (Vote::No { reason: no.into() }, None, None),
        };
        let voted = ParticipantReply::Voted(PrepareVote {
            vote,
            witness,
            promise,
            holder: None,
        });
        let sender = (reply.cluster, reply.participant, reply.transaction);
        Self::of(sender, transaction, voted)
    }

    /// Converts the reply to a unary Commit.
    ///
    /// # Errors
    ///
    /// The reply is malformed, or about another transaction.
    pub fn of_commit(reply: v1::CommitReply, transaction: TransactionId) -> Result<Self, MalformedMessage> {
        let reached = reply.reached.map(|reached| Witness {
            generation: Generation(reached.generation),
            position: Position(reached.position),
        });
        let sender = (reply.cluster, reply.participant, reply.transaction);
        Self::of(sender, transaction, ParticipantReply::Committed { reached })
    }

    /// Converts the reply to a unary Abort.
    ///
    /// # Errors
    ///
    /// The reply is malformed, or about another transaction.
    pub fn of_abort(reply: v1::AbortReply, transaction: TransactionId) -> Result<Self, MalformedMessage> {
        let sender = (reply.cluster, reply.participant, reply.transaction);
        Self::of(sender, transaction, ParticipantReply::Aborted)
    }

    fn of(
        (cluster, participant, about): (String, String, String),
        transaction: TransactionId,
        reply: ParticipantReply,
    ) -> Result<Self, MalformedMessage> {
        if about.parse() != Ok(transaction) {
            return Err(MalformedMessage::OfAnother { about, transaction });
        }
        Ok(Self {
            cluster: cluster.parse()?,
            participant: participant_from_wire(&participant)?,
            reply,
        })
    }
}

/// The error of a call with a malformed answer, with the reason as its source. The outcome is unknown, so the
/// call is retried.
pub fn malformed_answer(error: MalformedMessage) -> Status {
    let mut status = Status::internal(format!("malformed answer: {error}"));
    status.set_source(Arc::new(error));
    status
}

impl TryFrom<wire::Sender> for Sender {
    type Error = MalformedMessage;

    fn try_from(sender: wire::Sender) -> Result<Self, MalformedMessage> {
        Ok(Self {
            cluster: sender.cluster.parse()?,
            participant: participant_from_wire(&sender.participant)?,
            generation: Generation(sender.generation),
        })
    }
}
