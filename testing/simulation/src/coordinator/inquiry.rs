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
        node_index: usize,
        inquiries: &[BranchInquiry],
        freshness: Freshness,
    ) -> RequestStep {
        let is_ready = self.coordinators[node_index].driver.ready.is_some();
        let inquire = |world: &Self, of: &BranchInquiry| {
            let rules = world.rules(node_index);
            coordinator::inquire(&rules, of.transaction, of.request_hash, &of.members, freshness)
        };
        let needs_barrier = |of| inquire(self, of) == Ok(InquiryStep::ReadBarrier);
        if is_ready && inquiries.iter().any(needs_barrier) {
            return RequestStep::ReadBarrier;
        }
        let mut answers = Vec::new();
        for inquiry in inquiries {
            let answer = match inquire(self, inquiry) {
                Ok(InquiryStep::Answer(decision)) => InquiryAnswer::Decided(decision),
                Ok(InquiryStep::Adopt) => {
                    self.adopt(node_index, inquiry);
                    InquiryAnswer::Undecided
                }
                // A node that is not ready to lead cannot pass a read barrier: the participant's next inquiry
                // goes to another node.
                Ok(InquiryStep::Undecided | InquiryStep::ReadBarrier) => InquiryAnswer::Undecided,
                Err(refusal) => InquiryAnswer::Refused(refusal.into()),
            };
            answers.push((inquiry.transaction, inquiry.request_hash, answer));
        }
        RequestStep::Answer(CoordinatorReply::Inquired(answers))
    }

    /// Adopts an undecided transaction. Does nothing if the node is overloaded or not ready to lead; the
    /// participant will inquire again.
    fn adopt(&mut self, node_index: usize, inquiry: &BranchInquiry) {
        if self.coordinators[node_index].driver.ready.is_none() || !self.has_capacity(node_index) {
            return;
        }
        let (transaction, request_hash) = (inquiry.transaction, inquiry.request_hash);
        self.observer.record_event(&Event::Adopted {
            node: Node::Coordinator(node_index as u8),
            transaction,
            request_hash,
        });
        let (members, deadline) = (inquiry.members.clone(), self.voting_deadline(node_index));
        let begun = Transaction::adopted(transaction, request_hash, members, deadline);
        self.start_run(node_index, begun);
    }
}
