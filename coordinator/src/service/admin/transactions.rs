//! Queries and commands of operators about transactions.

use std::time::Duration;

use prost::Message as _;
use tonic::{Request, Response, Status};
use unanimo_core::{IdempotencyKey, ParticipantId, TransactionId, Vote};
use unanimo_proto::v1::{self, member_status, transaction_status};
use unanimo_proto::{MalformedMessage, Outcome, transaction_from_wire};

use super::status::{failure_to_wire, millis};
use super::{AdminService, bad_state, failed_change_status, malformed};
use crate::driver::{
    DriverError, KnownMember, KnownTransaction, MemberProgress, SettleError, TransactionFilter,
    TransactionState,
};
use crate::service::GrpcResult;

/// Size in bytes after which a reply takes no more transactions. A message may have 4 MiB, and each
/// transaction adds 150 KiB at most.
const PAGE_BYTES: usize = 2 * 1024 * 1024;

impl AdminService {
    pub(super) async fn get_transactions(
        &self,
        request: v1::GetTransactionsRequest,
    ) -> GrpcResult<v1::GetTransactionsReply> {
        self.check(&request.cluster)?;
        if !request.idempotency_key.is_empty() {
            return self.bindings(request.idempotency_key).map(Response::new);
        }
        if request.census {
            return Ok(Response::new(v1::GetTransactionsReply {
                cluster: self.cluster(),
                census: Some(self.census.read(&self.driver).await?),
                ..Default::default()
            }));
        }
        let (known, next_after) = match parse(&request.transaction)? {
            Some(transaction) => {
                let known = self.driver.transaction(transaction).await?;
                (known.into_iter().collect(), None)
            }
            None if request.decided => {
                let (after, member) = (parse(&request.after)?, self.parse_known(&request.participant)?);
                let within = Some(request.decided_within_ms).filter(|within| *within > 0);
                let within = within.map(Duration::from_millis);
                self.driver.decided_transactions(after, member, within).await?
            }
            None => {
                let filter = TransactionFilter {
                    participant: self.parse_known(&request.participant)?,
                    older_than: Duration::from_millis(request.older_than_ms),
                };
                self.driver.transactions(parse(&request.after)?, &filter).await?
            }
        };
        let mut reply = v1::GetTransactionsReply {
            cluster: self.cluster(),
            next_after: next_after.map(String::from).unwrap_or_default(),
            ..Default::default()
        };
        let mut bytes = 0;
        for known in known {
            if bytes > PAGE_BYTES {
                let last = reply.transactions.last();
                reply.next_after = last.map(|last| last.transaction.clone()).unwrap_or_default();
                break;
            }
            let origin = self.origin(&known)?;
            let status = v1::TransactionStatus {
                origin: origin.into(),
                ..transaction_to_wire(known)
            };
            bytes += status.encoded_len();
            reply.transactions.push(status);
        }
        Ok(Response::new(reply))
    }

    fn bindings(&self, idempotency_key: String) -> Result<v1::GetTransactionsReply, Status> {
        let key = IdempotencyKey::new(&idempotency_key).map_err(MalformedMessage::from)?;
        let bindings = self.driver.bindings(&key)?.into_iter();
        let bindings = bindings.map(|binding| v1::get_transactions_reply::Binding {
            transaction: binding.transaction.into(),
            client: binding.owner.map(|owner| owner.to_string()).unwrap_or_default(),
        });
        Ok(v1::GetTransactionsReply {
            cluster: self.cluster(),
            idempotency_key,
            bindings: bindings.collect(),
            ..Default::default()
        })
    }

    fn origin(&self, known: &KnownTransaction) -> Result<transaction_status::Origin, DriverError> {
        use transaction_status::Origin;
        Ok(match known.state {
            TransactionState::Completing(_) | TransactionState::Ended(_) => Origin::Unspecified,
            TransactionState::Voting { .. }
            | TransactionState::Deciding
            | TransactionState::InDoubt
            | TransactionState::Expired => match self.driver.may_have_lost(known.transaction)? {
                true => Origin::LostCluster,
                false => Origin::Unspecified,
            },
        })
    }

    pub(super) async fn abort_voting(
        &self,
        request: Request<v1::AbortVotingRequest>,
    ) -> GrpcResult<v1::AbortVotingReply> {
        let request = request.into_inner();
        self.check(&request.cluster)?;
        check_reason(&request.reason)?;
        let transaction = transaction_from_wire(&request.transaction)?;
        let decision = self.driver.abort_voting(transaction).await?;
        Ok(Response::new(v1::AbortVotingReply {
            cluster: self.cluster(),
            outcome: Some(Outcome(decision).into()),
        }))
    }

    pub(super) async fn settle_branch(
        &self,
        request: Request<v1::SettleBranchRequest>,
    ) -> GrpcResult<v1::SettleBranchReply> {
        let request = request.into_inner();
        self.check(&request.cluster)?;
        check_reason(&request.reason)?;
        let transaction = transaction_from_wire(&request.transaction)?;
        let participant = ParticipantId::new(&request.participant).map_err(MalformedMessage::from)?;
        let settled = self.driver.settle_branch(transaction, participant).await;
        let decision = settled.map_err(|error| match error {
            SettleError::Driver(error) => Status::from(error),
            // The participant may have settled the branch, although its reply was lost.
            SettleError::Refused { .. } | SettleError::Unreachable { .. } => {
                failed_change_status(error, true)
            }
            SettleError::Undecided(_) | SettleError::NotAMember { .. } => bad_state(error),
        })?;
        Ok(Response::new(v1::SettleBranchReply {
            cluster: self.cluster(),
            outcome: Some(Outcome(decision).into()),
        }))
    }

    /// The participant with this name. None for an empty name, and an error if the participant has never
    /// registered.
    fn parse_known(&self, name: &str) -> Result<Option<ParticipantId>, Status> {
        if name.is_empty() {
            return Ok(None);
        }
        let participant = ParticipantId::new(name).map_err(MalformedMessage::from)?;
        self.driver.check_known(&participant)?;
        Ok(Some(participant))
    }
}

/// Refuses a command without a reason, which the audit trail needs.
pub(super) fn check_reason(reason: &str) -> Result<(), Status> {
    match reason.trim() {
        "" => Err(malformed(
            "the command needs a reason, for the audit trail; nothing was done",
        )),
        _ => Ok(()),
    }
}

/// None for an empty string.
fn parse(transaction: &str) -> Result<Option<TransactionId>, Status> {
    if transaction.is_empty() {
        return Ok(None);
    }
    Ok(Some(transaction_from_wire(transaction)?))
}

pub(super) fn transaction_to_wire(known: KnownTransaction) -> v1::TransactionStatus {
    use transaction_status::State;
    let (state, remaining, decision) = match known.state {
        TransactionState::Voting { remaining } => (State::Voting, remaining, None),
        TransactionState::Deciding => (State::Deciding, Duration::ZERO, None),
        TransactionState::Completing(decision) => (State::Completing, Duration::ZERO, Some(decision)),
        TransactionState::Ended(decision) => (State::Ended, Duration::ZERO, Some(decision)),
        TransactionState::InDoubt => (State::InDoubt, Duration::ZERO, None),
        TransactionState::Expired => (State::Expired, Duration::ZERO, None),
    };
    v1::TransactionStatus {
        transaction: known.transaction.into(),
        state: state.into(),
        since_ms: millis(known.since),
        remaining_ms: millis(remaining),
        outcome: decision.map(|decision| Outcome(decision).into()),
        members: known.members.into_iter().map(member_to_wire).collect(),
        ..Default::default()
    }
}

fn member_to_wire(member: KnownMember) -> v1::MemberStatus {
    use member_status::State;
    let (state, since) = match member.state {
        MemberProgress::Unknown => (State::Unspecified, Duration::ZERO),
        MemberProgress::NotAsked => (State::NotAsked, Duration::ZERO),
        MemberProgress::NotVoted => (State::NotVoted, Duration::ZERO),
        MemberProgress::Voted {
            vote: Vote::Yes | Vote::YesWith(_),
            ago,
        } => (State::VotedYes, ago),
        MemberProgress::Voted {
            vote: Vote::ReadOnly,
            ago,
        } => (State::VotedReadOnly, ago),
        MemberProgress::Voted {
            vote: Vote::No { .. },
            ago,
        } => (State::VotedNo, ago),
        MemberProgress::InDoubt { ago } => (State::InDoubt, ago),
        MemberProgress::Unacknowledged => (State::Unacknowledged, Duration::ZERO),
        MemberProgress::Finished => (State::Finished, Duration::ZERO),
    };
    let mut wire = v1::MemberStatus {
        participant: member.participant.to_string(),
        state: state.into(),
        since_ms: millis(since),
        branch: member.branch,
        ..Default::default()
    };
    if let Some(failed) = member.failed_calls {
        wire.failed_calls = failed.count;
        wire.last_error = failed.last_error;
        wire.error_reason = failed.reason;
        wire.failure = failure_to_wire(failed.failure).into();
    }
    wire
}
