//! Multiplexes many calls over one gRPC stream.
//!
//! A unary gRPC call costs more than all the work of a coordinator and a participant for one transaction. So
//! concurrent calls are batched: [`StreamClient`] puts the waiting calls into one message, and [`answer`]
//! executes each call individually and puts the ready answers into one message. Before it sends a message,
//! the sender yields to ready tasks: transactions advance in lockstep, so their next calls can join the
//! batch.
//!
//! The semantics are those of unary calls: the messages carry the same fields, a call fails with the same
//! errors, and a broken stream leaves the outcome of each pending call unknown. Only a stream can carry a
//! [notice](Exchange::is_notice) ahead of an answer.

mod batching;
mod client;
mod initiators;
mod participants;
mod pending;
mod server;

use tonic::Status;

use unanimo_proto::MalformedMessage;

pub use batching::yield_to_ready_tasks;
pub use client::{CallStream, StreamClient};
pub use initiators::{InitiatorCall, Initiators, answer_initiators};
pub use participants::{Participants, answer_participant};
pub use pending::{Listener, NoticeHandler, PendingCall};
pub use server::{Answers, MAX_PENDING, Responder, answer, answer_later};
pub use unanimo_proto::NumberedMessage;

/// Maximum size of the calls or answers in one message, in bytes: a quarter of the message limit. Larger calls
/// are made as unary calls, because they gain nothing from batching and would cause head-of-line blocking.
const MESSAGE_BYTES: usize = crate::MAX_MESSAGE_BYTES / 4;
/// Maximum number of calls or answers in one message.
const PER_MESSAGE: usize = 512;

/// How many of the first calls or answers, given their sizes, go into one message. The first always fits.
fn batch_size(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fitting = sizes.take(PER_MESSAGE).enumerate().take_while(|(index, size)| {
        bytes += size;
        *index == 0 || bytes <= MESSAGE_BYTES
    });
    fitting.count()
}

/// The messages of one kind of stream.
pub trait Exchange: 'static {
    /// One call.
    type Call: Send + 'static;
    /// The answer to one call.
    type Answer: Send + 'static;
    /// A batch of calls.
    type Calls: Send + 'static;
    /// A batch of answers.
    type Answers: Send + 'static;

    /// The approximate encoded size of the call, in bytes.
    fn bytes(call: &Self::Call) -> usize;
    /// The approximate encoded size of the answer, in bytes.
    fn answer_bytes(answer: &Self::Answer) -> usize;
    /// Whether this is a notice: it reports the progress of a call, which stays pending until its answer.
    fn is_notice(_answer: &Self::Answer) -> bool {
        false
    }
    /// Puts calls into one message.
    fn pack_calls(calls: Vec<NumberedMessage<Self::Call>>) -> Self::Calls;
    /// The calls of a message. A malformed call does not affect the others, except later calls that inherit
    /// fields from it.
    fn unpack_calls(calls: Self::Calls) -> Vec<NumberedMessage<Result<Self::Call, MalformedMessage>>>;
    /// Puts answers into one message.
    fn pack_answers(answers: Vec<NumberedMessage<Result<Self::Answer, Status>>>) -> Self::Answers;
    /// The answers of a message.
    fn unpack_answers(answers: Self::Answers) -> Vec<NumberedMessage<Result<Self::Answer, Status>>>;
}
