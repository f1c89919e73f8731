//! A participant: a model of the driver that `participant/src` has around [`Branch`](unanimo_core::Branch), with a journal and a
//! resource manager that lose unsynced state in a crash.

mod branches;
mod disk;
mod doubts;
mod effects;
mod forgetting;
mod recovery;

use crate::message::{CoordinatorReply, CoordinatorRequest, Message};
use crate::node::{Node, Sender};
use crate::world::{Timer, World};

impl World {
    pub(crate) fn participant_timer(&mut self, place: usize, timer: Timer) {
        match timer {
            Timer::Synced { upto } => self.finish_sync(place, upto),
            Timer::WorkDone { transaction, work } => self.work_done(place, transaction, *work),
            Timer::Register => self.register(place),
            Timer::Inquire => self.inquire(place),
            Timer::JoinExpires { transaction } => self.join_expires(place, transaction),
            Timer::Forget => self.forget(place),
            _ => unreachable!("unexpected timer at a participant: {timer:?}"),
        }
    }

    pub(crate) fn participant_receives(&mut self, place: usize, sender: Sender, message: Message) {
        match message {
            Message::Answered { call, answer } => match answer {
                CoordinatorReply::Inquired(answers) if self.participants[place].inquiry == call => {
                    self.handle_inquiry_answers(place, answers);
                }
                CoordinatorReply::Registered(is_newest) => self.handle_registration_reply(place, is_newest),
                // Registrations and inquiries are retried anyway.
                _ => {}
            },
            message => self.receive_input(place, sender, message),
        }
    }

    /// Calls the next coordinator. Returns the number of the call.
    fn call_coordinator(&mut self, place: usize, ask: CoordinatorRequest) -> u64 {
        let node = &mut self.participants[place];
        node.coordinator = (node.coordinator + 1) % self.coordinators.len() as u8;
        let to = Node::Coordinator(node.coordinator);
        self.calls += 1;
        let call = self.calls;
        self.send(Node::Participant(place as u8), to, Message::Call { call, ask });
        call
    }
}
