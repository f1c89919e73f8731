//! Inquiries about branches in doubt (R5, R6).

use tokio::time::Instant;
use unanimo_core::coordinator::{self, AnswerWhen, Freshness, InquiryStep};
use unanimo_core::{Decision, ParticipantId, Transaction};
use unanimo_proto::{Inquiry, InquiryAnswer};

use crate::driver::admission::Place;
use crate::driver::state::inbox::TaskRequest;
use crate::driver::transaction::{NewTransaction, StartResult};
use crate::driver::{Driver, DriverError};

impl Driver {
    /// Notes that a participant has inquired about a transaction that is undecided.
    pub(crate) fn note_in_doubt(&self, inquirer: &ParticipantId, inquiry: &Inquiry) {
        self.requests.in_doubt.add(inquirer, inquiry, Instant::now());
    }

    /// The decision for a branch in doubt, if this node has applied one.
    pub(crate) fn known_decision(&self, inquiry: &Inquiry) -> Result<Option<Decision>, DriverError> {
        coordinator::known_decision(&*self.shared, inquiry.transaction, inquiry.request_hash)
    }

    /// Answers the inquiries of a participant, each branch separately.
    pub(crate) async fn inquire(
        &self,
        inquirer: &ParticipantId,
        inquiries: Vec<Inquiry>,
    ) -> Result<Vec<Result<InquiryAnswer, DriverError>>, DriverError> {
        let term = self.shared.leader.term()?;
        for inquiry in &inquiries {
            self.shared.note_lost_in_doubt(inquirer, inquiry)?;
        }
        let needs_barrier = |inquiry| {
            matches!(
                self.step(inquiry, Freshness::Applied),
                Ok(InquiryStep::ReadBarrier)
            )
        };
        let freshness = if inquiries.iter().any(needs_barrier) {
            self.shared.confirm_leadership().await?
        } else {
            Freshness::Applied
        };
        let answer = |inquiry| self.answer_or_adopt(inquiry, freshness, term);
        Ok(inquiries.into_iter().map(answer).collect())
    }

    fn step(&self, inquiry: &Inquiry, freshness: Freshness) -> Result<InquiryStep, DriverError> {
        let Inquiry {
            transaction,
            request_hash,
            members,
        } = inquiry;
        coordinator::inquire(&*self.shared, *transaction, *request_hash, members, freshness)
    }

    fn answer_or_adopt(
        &self,
        inquiry: Inquiry,
        freshness: Freshness,
        term: u64,
    ) -> Result<InquiryAnswer, DriverError> {
        match self.step(&inquiry, freshness)? {
            InquiryStep::Answer(decision) => return Ok(InquiryAnswer::Decided(decision)),
            InquiryStep::Adopt => self.adopt(inquiry, term),
            InquiryStep::Undecided => {
                if let Some(active) = self.shared.leader.running().get(&inquiry.transaction) {
                    active.inbox.send(TaskRequest::InDoubt);
                }
            }
            // The transaction ended without a decision since `inquire` checked it. The next inquiry resolves
            // it.
            InquiryStep::ReadBarrier => {}
        }
        Ok(InquiryAnswer::Undecided)
    }

    /// Adopts an undecided transaction, unless it is active here.
    fn adopt(&self, inquiry: Inquiry, term: u64) {
        let Inquiry {
            transaction,
            request_hash,
            members,
        } = inquiry;
        let mut new = NewTransaction {
            transaction,
            members: members.clone(),
            request_hash,
            operation_bytes: 0,
            voting_timeout: self.shared.usage.limits().voting_timeout(0),
            // The initiator may retry its request here.
            answer_when: AnswerWhen::Applied,
            slot: None,
        };
        let begin =
            |deadline, _: Option<&Place>| Transaction::adopted(transaction, request_hash, members, deadline);
        match self.shared.start_run(&mut new, term, begin) {
            Ok(StartResult::New(_)) => {
                crate::metrics::count_adoption();
                tracing::info!(%transaction, "adopted an undecided transaction");
            }
            Ok(StartResult::Joined(_)) => {}
            // After an error, such as overload, the participant inquires again.
            Err(error) => tracing::debug!(%transaction, %error, "undecided transaction not adopted"),
        }
    }
}
