//! Inquiries of branches in doubt (R5, R6).

use unanimo_core::Transaction;
use unanimo_core::coordinator::{self, Freshness, InquiryStep};

use super::requests::RequestStep;
use crate::event::Event;
use crate::message::{BranchInquiry, CoordinatorReply, InquiryAnswer};
use crate::node::Node;
use crate::world::World;

impl World {
    /// Answers inquiries, each branch separately.
    pub(super) fn answer_inquiries(
        &mut self,
        place: usize,
        questions: &[BranchInquiry],
        freshness: Freshness,
    ) -> RequestStep {
        let is_ready = self.coordinators[place].driver.ready.is_some();
        let inquire = |world: &Self, of: &BranchInquiry| {
            let rules = world.rules(place);
            coordinator::inquire(&rules, of.transaction, of.request_hash, &of.members, freshness)
        };
        let needs_barrier = |of| inquire(self, of) == Ok(InquiryStep::ReadBarrier);
        if is_ready && questions.iter().any(needs_barrier) {
            return RequestStep::ReadBarrier;
        }
        let mut answers = Vec::new();
        for question in questions {
            let answer = match inquire(self, question) {
                Ok(InquiryStep::Answer(decision)) => InquiryAnswer::Decided(decision),
                Ok(InquiryStep::Adopt) => {
                    self.adopt(place, question);
                    InquiryAnswer::Undecided
                }
                // A node that is not ready to lead cannot pass a read barrier: the participant's next inquiry goes to another node.
                Ok(InquiryStep::Undecided | InquiryStep::ReadBarrier) => InquiryAnswer::Undecided,
                Err(refusal) => InquiryAnswer::Refused(refusal.into()),
            };
            answers.push((question.transaction, question.request_hash, answer));
        }
        RequestStep::Answer(CoordinatorReply::Inquired(answers))
    }

    /// Adopts an undecided transaction. Does nothing if the node is overloaded or not ready to lead; the participant will inquire again.
    fn adopt(&mut self, place: usize, question: &BranchInquiry) {
        if self.coordinators[place].driver.ready.is_none() || !self.has_capacity(place) {
            return;
        }
        let (transaction, request_hash) = (question.transaction, question.request_hash);
        self.watch.record_event(&Event::Adopted {
            node: Node::Coordinator(place as u8),
            transaction,
            request_hash,
        });
        let (members, deadline) = (question.members.clone(), self.voting_deadline(place));
        let begun = Transaction::adopted(transaction, request_hash, members, deadline);
        self.start_run(place, begun);
    }
}
