//! A simulated participant.
//!
//! Each transaction at a participant is a [`Branch`](unanimo_core::Branch), the shipped state machine. This
//! module stands in for its driver in `participant/src`: it passes inputs to a branch one at a time, and
//! executes the effects in order. The participant may crash after any effect. Its journal and its resource
//! manager then lose what was not synced, and `recovery` rebuilds the branches from the rest.

mod branches;
mod disk;
mod effects;
mod handlers;
mod inquiry;
mod recovery;

use crate::message::{CoordinatorReply, CoordinatorRequest, Message};
use crate::node::{Node, Sender};
use crate::world::{Timer, World};

impl World {
    pub(crate) fn participant_timer(&mut self, node_index: usize, timer: Timer) {
        match timer {
            Timer::Synced { upto } => self.finish_sync(node_index, upto),
            Timer::WorkDone { transaction, work } => {
                self.finish_resource_call(node_index, transaction, *work)
            }
            Timer::Register => self.register(node_index),
            Timer::Inquire => self.inquire(node_index),
            Timer::JoinExpires { transaction } => self.expire_join(node_index, transaction),
            Timer::Forget => self.forget(node_index),
            _ => unreachable!("unexpected timer at a participant: {timer:?}"),
        }
    }

    pub(crate) fn participant_receives(&mut self, node_index: usize, sender: Sender, message: Message) {
        match message {
            Message::Answered { call, answer } => match answer {
                CoordinatorReply::Inquired(answers) if self.participants[node_index].inquiry == call => {
                    self.handle_inquiry_answers(node_index, answers);
                }
                CoordinatorReply::Registered(offered, reply) => {
                    self.handle_registration_reply(node_index, offered, reply)
                }
                // Ignores refusals and stale replies, because timers retry registrations and inquiries.
                _ => {}
            },
            Message::Replied {
                transaction,
                call,
                reply,
                ..
            } => {
                self.handle_nested_reply(node_index, transaction, call, reply);
            }
            message if message.is_numbered_call() => self.start_handler(node_index, sender, message),
            message => self.receive_input(node_index, sender, message),
        }
    }

    /// Calls the next coordinator. Returns the number of the call.
    fn call_coordinator(&mut self, node_index: usize, request: CoordinatorRequest) -> u64 {
        let node = &mut self.participants[node_index];
        node.coordinator = (node.coordinator + 1) % self.coordinators.len() as u8;
        let to = Node::Coordinator(node.coordinator);
        self.calls += 1;
        let call = self.calls;
        self.send(
            Node::Participant(node_index as u8),
            to,
            Message::Call { call, request },
        );
        call
    }
}
