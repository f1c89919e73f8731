//! Inquiries about branches in doubt (R3, R5).

use std::rc::Rc;
use std::time::Duration;

use unanimo_core::{BranchInput, RequestHash, TransactionId};

use crate::message::{BranchInquiry, CoordinatorRequest, InquiryAnswer};
use crate::node::Node;
use crate::schedule::{MS, Time};
use crate::world::{Timer, World};

/// Interval of the checks for branches whose inquiry is due.
const INQUIRY_INTERVAL: Time = 50 * MS;
/// Maximum backoff of a branch whose inquiries are refused.
const MAX_REFUSAL_BACKOFF: Duration = Duration::from_secs(5);

impl World {
    /// Inquires about every branch whose inquiry is due.
    pub(super) fn inquire(&mut self, node_index: usize) {
        let now = Duration::from_micros(self.now);
        let node = &mut self.participants[node_index];
        let due = node.in_doubt.next_due().filter(|due| *due <= now);
        if let Some(due) = due.filter(|_| node.is_serving) {
            // A long gap since the last inquiry means that a coordinator has delivered the earlier decisions,
            // so the backoff starts over.
            node.backoff.reset_if_idle(due.saturating_sub(node.inquired_at));
            node.inquired_at = now;
            for id in node.in_doubt.take_due(now, node.backoff.next_delay()) {
                self.step_branch(node_index, id, BranchInput::TimerFired, None);
            }
            let queued_inquiries = std::mem::take(&mut self.participants[node_index].queued_inquiries);
            if !queued_inquiries.is_empty() {
                let call =
                    self.call_coordinator(node_index, CoordinatorRequest::Inquire(Rc::new(queued_inquiries)));
                self.participants[node_index].inquiry = call;
            }
        }
        self.set_timer(
            Node::Participant(node_index as u8),
            INQUIRY_INTERVAL,
            Timer::Inquire,
        );
    }

    pub(super) fn queue_inquiry(&mut self, node_index: usize, transaction: TransactionId) {
        let node = &mut self.participants[node_index];
        let entry = node.branches.get(&transaction);
        let promise = entry.and_then(|entry| entry.branch.in_doubt());
        node.queued_inquiries.extend(promise.map(|promise| BranchInquiry {
            transaction,
            request_hash: promise.request_hash,
            members: promise.members.clone(),
        }));
    }

    pub(super) fn handle_inquiry_answers(
        &mut self,
        node_index: usize,
        answers: Vec<(TransactionId, RequestHash, InquiryAnswer)>,
    ) {
        let now = Duration::from_micros(self.now);
        for (id, request_hash, answer) in answers {
            let node = &mut self.participants[node_index];
            match answer {
                InquiryAnswer::Undecided => node.in_doubt.note_adopted(id),
                InquiryAnswer::Refused(_) => _ = node.in_doubt.note_refused(id, now, MAX_REFUSAL_BACKOFF),
                InquiryAnswer::Decided(decision) => {
                    node.backoff.reset();
                    let input = BranchInput::Answered {
                        request_hash,
                        decision,
                    };
                    self.step_branch(node_index, id, input, None);
                }
            }
        }
    }
}
