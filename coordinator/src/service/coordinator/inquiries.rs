//! Answers participants that are in doubt (R5). Each inquiry of a call is answered separately, so a malformed
//! inquiry does not block the others.

use tonic::{Request, Response, Status};
use unanimo_core::access::Call;
use unanimo_core::participant::MAX_INQUIRIES;
use unanimo_core::{AbortReason, Decision, ParticipantId, Reason, TransactionId};
use unanimo_proto::{
    ErrorReason, Inquiry, InquiryAnswer, MalformedMessage, check_cluster, definite, refusal, refused, v1,
};

use super::CoordinatorService;
use crate::driver::DriverError;
use crate::service::access::check_participants;
use crate::service::{GrpcResult, LeaderClient};

impl CoordinatorService {
    pub(super) async fn answer_inquiries(
        &self,
        request: Request<v1::InquireRequest>,
    ) -> GrpcResult<v1::InquireReply> {
        let (metadata, extensions, message) = request.into_parts();
        check_cluster(&self.cluster, &message.cluster)?;
        let inquirer = ParticipantId::new(&message.participant).map_err(MalformedMessage::from)?;
        check_participants(Call::Inquire, &extensions, [&inquirer])?;
        let found = message.inquiries.len();
        if found > MAX_INQUIRIES {
            let message = format!(
                "{found} inquiries in one call, but the limit is {MAX_INQUIRIES}; send several calls"
            );
            return Err(refusal(ErrorReason::Malformed, message));
        }
        let (mut answers, mut indexes, mut open) = (Vec::with_capacity(found), Vec::new(), Vec::new());
        for (index, inquiry) in message.inquiries.into_iter().enumerate() {
            let transaction = inquiry.transaction.clone();
            let answer = match parse(inquiry, &inquirer) {
                Err(error) => InquiryAnswer::refused(&error),
                Ok(inquiry) => self.known_answer(&inquiry)?.unwrap_or_else(|| {
                    indexes.push(index);
                    open.push(inquiry);
                    InquiryAnswer::Undecided
                }),
            };
            answers.push((transaction, answer));
        }
        if !open.is_empty() {
            let request = Request::from_parts(metadata, extensions, open.clone());
            // Matched by position, because two inquiries in a call may have the same transaction id but refer
            // to different requests.
            for (index, answer) in indexes.iter().zip(self.ask_leader(&inquirer, request).await?) {
                answers[*index].1 = answer;
            }
            for (index, inquiry) in indexes.into_iter().zip(&open) {
                if answers[index].1 == InquiryAnswer::Undecided {
                    self.driver.note_in_doubt(&inquirer, inquiry);
                }
            }
        }
        self.driver.check_inquirer(&inquirer)?;
        let answers = answers
            .into_iter()
            .map(|(transaction, answer)| without_value(answer).to_wire(transaction));
        Ok(Response::new(v1::InquireReply {
            cluster: self.cluster.as_str().into(),
            answers: answers.collect(),
        }))
    }

    /// The answer from this node's table, if it has one.
    fn known_answer(&self, inquiry: &Inquiry) -> Result<Option<InquiryAnswer>, DriverError> {
        match self.driver.known_decision(inquiry) {
            Ok(decision) => Ok(decision.map(InquiryAnswer::Decided)),
            Err(lost @ DriverError::Lost { .. }) => Ok(Some(InquiryAnswer::refused(&lost.into()))),
            Err(error) => Err(error),
        }
    }

    /// The leader's answers, in the order of the inquiries. Empty if no leader answers: the branches stay
    /// undecided, and the participant retries.
    async fn ask_leader(
        &self,
        inquirer: &ParticipantId,
        request: Request<Vec<Inquiry>>,
    ) -> Result<Vec<InquiryAnswer>, Status> {
        let answers = if self.driver.is_ready() {
            self.answer_as_leader(inquirer, request.into_inner()).await
        } else {
            self.forward_inquiries(inquirer, request).await
        };
        match answers {
            Err(error) if !definite(&error) => Ok(Vec::new()),
            answers => answers,
        }
    }

    async fn answer_as_leader(
        &self,
        inquirer: &ParticipantId,
        inquiries: Vec<Inquiry>,
    ) -> Result<Vec<InquiryAnswer>, Status> {
        let answer = |answer: Result<InquiryAnswer, DriverError>| {
            answer.unwrap_or_else(|error| match Status::from(error) {
                error if refused(&error) => InquiryAnswer::refused(&error),
                _ => InquiryAnswer::Undecided,
            })
        };
        let answers = self.driver.inquire(inquirer, inquiries).await?;
        Ok(answers.into_iter().map(answer).collect())
    }

    async fn forward_inquiries(
        &self,
        inquirer: &ParticipantId,
        request: Request<Vec<Inquiry>>,
    ) -> Result<Vec<InquiryAnswer>, Status> {
        let asked: Vec<TransactionId> = request.get_ref().iter().map(|open| open.transaction).collect();
        let request = request.map(|open| v1::InquireRequest {
            cluster: self.cluster.as_str().into(),
            participant: inquirer.as_str().into(),
            inquiries: open.into_iter().map(Into::into).collect(),
        });
        let inquire = async |mut leader: LeaderClient, request| leader.inquire(request).await;
        let reply = self.forwarder.forward(request, inquire).await?.into_inner();
        let answers = reply.answers.into_iter().map(TryInto::try_into);
        let answers: Vec<(TransactionId, InquiryAnswer)> =
            answers.collect::<Result<_, _>>().unwrap_or_default();
        if answers.iter().map(|(transaction, _)| transaction).ne(&asked) {
            // Discards the whole reply, because answers are matched to inquiries by position.
            return Ok(Vec::new());
        }
        Ok(answers.into_iter().map(|(_, answer)| answer).collect())
    }
}

/// Drops the value of a typed refusal. It is meant for the initiator, and the values of a full call would
/// exceed the limit of a message, so that the inquirer would stay in doubt.
fn without_value(mut answer: InquiryAnswer) -> InquiryAnswer {
    if let InquiryAnswer::Decided(Decision::Abort(AbortReason::VotedNo { reason, .. })) = &mut answer {
        *reason = Reason::new(reason.cause(), reason.text());
    }
    answer
}

/// Parses an inquiry. Accepts as many members as any configuration allows, even if this node's limit is
/// lower, because the inquirer is prepared, and holds its locks until it learns the decision.
fn parse(inquiry: v1::Inquiry, inquirer: &ParticipantId) -> Result<Inquiry, Status> {
    let inquiry = Inquiry::from_wire(inquiry, inquirer)?;
    let (found, limit) = (inquiry.members.len(), unanimo_core::Limits::default().members);
    if found > limit {
        let message =
            format!("the inquiry names {found} participants, but the limit is {limit} per transaction");
        return Err(refusal(ErrorReason::Malformed, message));
    }
    Ok(inquiry)
}
