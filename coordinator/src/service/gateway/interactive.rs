//! Interactive transactions, for initiators that hold no rule themselves.
//!
//! The initiator numbers its calls to the services, and hands over the status and the header `unanimo-branch`
//! of each reply. [`CallReports`] judges them here as it does in the Rust client. If they forbid a commit, the
//! node aborts instead. The cluster records such an abort as requested, so its cause comes from the reports,
//! which are the same in a repeated request.

use http::{HeaderMap, HeaderValue, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use unanimo_core::{CallNumber, Cause, IdempotencyKey, Members, Output, Reason, TransactionId};
use unanimo_proto::v1::coordinator_server::Coordinator as _;
use unanimo_proto::{
    BRANCH_KEY, CallReports, Context, Doom, members_to_wire, operation_branches, operations_to_wire,
    receipts_to_wire, v1,
};

use super::answer::{Answer, State};
use super::call::{needs_key, parse_id, parse_timeout};
use super::canonical::{Object, canonical};
use super::look_up::latest_attempt;
use super::{Call, Problem, Response, body, submit};

/// The time for the calls of a transaction, if its initiator gives none.
const DEFAULT_TIMEOUT_MS: u32 = 30_000;
/// Limit of the calls in one body, which bounds the work of a request.
const MAX_CALLS: usize = 10_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BeginBody {
    timeout_ms: Option<u32>,
}

/// The answer to `begin`.
#[derive(Serialize)]
pub(super) struct NewTransaction {
    transaction: String,
    cluster: String,
    context: String,
    /// The key's latest attempt, which the commit has to name.
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<String>,
}

/// The reply to one call. A call without a status had no reply.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CallReply {
    status: Option<u16>,
    grpc_status: Option<u16>,
    branch: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CommitBody<'a> {
    calls: Vec<CallReply>,
    /// One-shot operations for further members.
    #[serde(borrow)]
    branches: Option<Object<'a>>,
    result: Option<Box<RawValue>>,
    after: Option<String>,
    timeout_ms: Option<u32>,
    voting_timeout_ms: Option<u32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AbortBody {
    #[serde(default)]
    calls: Vec<CallReply>,
    refusal: Option<Box<RawValue>>,
    message: Option<String>,
    after: Option<String>,
    timeout_ms: Option<u32>,
}

/// Returns a new id, or the key's outcome if that is final. Records nothing.
pub(super) async fn begin(mut call: Call<'_>, text: String) -> Result<Response, Problem> {
    let BeginBody { timeout_ms } = body::parse(&text)?;
    drop(text);
    let remaining = parse_timeout(timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS))?;
    call.start(None)?;
    call.require_attempts()?;
    let mut after = None;
    if let Some(key) = call.key()? {
        let latest = latest_attempt(&call, &key).await?;
        if latest.state.is_final() {
            return Ok(latest.into_response());
        }
        after = match latest.state {
            State::Aborted(abort) => Some(abort.transaction.into()),
            // Its initiator may have died. The commit of the new transaction then brings about its decision.
            State::Undecided { transaction } => Some(transaction),
            State::Committed(_) | State::Unused { .. } | State::Begun(_) => None,
        };
    }
    let cluster = call.cluster();
    let reply = call
        .reply(call.node.service.begin(call.request(v1::BeginRequest {
            spare_ids: 0,
            cluster,
        })))
        .await?;
    let transaction: TransactionId = reply.transaction.parse().map_err(Problem::unreadable_reply)?;
    let context = Context {
        cluster: call.node.cluster.clone(),
        transaction,
        deadline: transaction.timestamp().after(remaining),
        remaining,
    };
    let new = NewTransaction {
        transaction: reply.transaction,
        cluster: reply.cluster,
        context: context.to_wire(),
        after,
    };
    Ok(Answer::new(State::Begun(new), reply.identity).into_response())
}

pub(super) async fn commit(mut call: Call<'_>, id: TransactionId, text: String) -> Result<Response, Problem> {
    let body: CommitBody<'_> = body::parse(&text)?;
    let branches = body
        .branches
        .map(submit::branches)
        .transpose()?
        .unwrap_or_default();
    call.start(body.timeout_ms)?;
    let ending = Ending::new(&call, id, body.calls, body.after.as_deref())?;
    let result = body.result.map(|result| output("result", &result)).transpose()?;
    if result.is_some() && ending.key.is_none() {
        return Err(needs_key("result"));
    }
    let answer = match ending.reports.doom() {
        Some(_) => ending.abort(None).await?,
        None => {
            ending
                .commit(branches, result, body.voting_timeout_ms.unwrap_or_default())
                .await?
        }
    };
    Ok(answer.into_response())
}

pub(super) async fn abort(mut call: Call<'_>, id: TransactionId, text: String) -> Result<Response, Problem> {
    let body: AbortBody = body::parse(&text)?;
    drop(text);
    call.start(body.timeout_ms)?;
    let ending = Ending::new(&call, id, body.calls, body.after.as_deref())?;
    let value = body.refusal.map(|value| output("refusal", &value)).transpose()?;
    let refusal = match (value, body.message) {
        (Some(value), message) => {
            let text = message.unwrap_or_else(|| String::from_utf8_lossy(value.as_bytes()).into());
            Some(Reason::refused_with(text, value))
        }
        (None, message) => message.map(|text| Reason::new(Cause::Refused, text)),
    };
    Ok(ending.abort(refusal).await?.into_response())
}

/// The initiator's own result or refusal.
fn output(field: &str, value: &RawValue) -> Result<Output, Problem> {
    let refuse = |error: &str| Problem::malformed(format!("{field}: {error}"));
    let json = canonical(value, Output::MAX_BYTES).map_err(|error| refuse(&error))?;
    Output::check_size(json.len()).map_err(|reason| refuse(reason.text()))?;
    Ok(Output::new(json))
}

/// A transaction whose calls have ended.
struct Ending<'a> {
    call: &'a Call<'a>,
    transaction: TransactionId,
    reports: CallReports,
    key: Option<IdempotencyKey>,
    after: Option<TransactionId>,
}

impl<'a> Ending<'a> {
    fn new(
        call: &'a Call<'a>,
        transaction: TransactionId,
        replies: Vec<CallReply>,
        after: Option<&str>,
    ) -> Result<Self, Problem> {
        let (key, after) = (call.key()?, parse_id("after", after)?);
        if after.is_some() && key.is_none() {
            return Err(needs_key("after"));
        }
        if replies.len() > MAX_CALLS {
            return Err(Problem::malformed(format!(
                "calls: {} are too many, the limit is {MAX_CALLS}",
                replies.len()
            )));
        }
        // Below this level a leader may drop the receipts.
        call.require_attempts()?;
        let mut reports = CallReports::new(call.node.cluster.clone(), transaction);
        for (number, reply) in (1..).zip(replies) {
            let noted = reply.note_in(&mut reports, number);
            noted.map_err(|error| Problem::malformed(format!("call {number}: {error}")))?;
        }
        Ok(Self {
            call,
            transaction,
            reports,
            key,
            after,
        })
    }

    async fn commit(
        &self,
        mut branches: Vec<v1::Branch>,
        result: Option<Output>,
        voting_timeout_ms: u32,
    ) -> Result<Answer, Problem> {
        let (call, joined) = (self.call, self.reports.members());
        let further = operation_branches(branches.clone()).map_err(Problem::malformed)?;
        if let Some((twice, _)) = further.iter().find(|(member, _)| joined.contains(member)) {
            self.send_abort(None).await?;
            return Err(Problem::malformed(format!(
                "{twice} has joined in a call, and cannot have a branch, too; the transaction is aborted"
            )));
        }
        let further = further.into_iter().map(|(member, _)| member);
        let members: Members = joined.iter().cloned().chain(further).collect();
        branches.extend(operations_to_wire(&self.reports.operations()));
        if members.is_empty() {
            return Err(Problem::malformed(
                "no participant has joined in these calls, so there is nothing to commit",
            ));
        }
        let request = call.request(v1::CommitTransactionRequest {
            cluster: call.cluster(),
            transaction: self.transaction.into(),
            participants: members_to_wire(&members),
            receipts: receipts_to_wire(&self.reports.receipts()),
            branches,
            voting_timeout_ms,
            idempotency_key: self.key.as_ref().map_or(String::new(), ToString::to_string),
            attempt: self.key.as_ref().map(|_| v1::Attempt {
                result: result.as_ref().map(Output::to_shared),
                ..call.attempt(self.after)
            }),
            ..Default::default()
        });
        let reply = call.reply(call.node.service.commit(request)).await?;
        if reply.transaction != String::from(self.transaction) {
            // The key belongs to another attempt, so the members may release the work of this one.
            self.send_abort(None).await?;
        }
        Answer::decided(reply)
    }

    /// Aborts. A refusal, the initiator's or a service's, becomes the key's answer, unless it may be the mere
    /// consequence of an accident.
    async fn abort(&self, own_refusal: Option<Reason>) -> Result<Answer, Problem> {
        let blamed = self.reports.blame(own_refusal);
        if let (Some(key), Some((_, reason))) = (&self.key, &blamed)
            && reason.cause() == Cause::Refused
        {
            return self.send_abort(Some((key, reason))).await;
        }
        let mut answer = self.send_abort(None).await?;
        if let Some(key) = &self.key {
            // This abort says nothing about the key, under which another attempt may have ended meanwhile.
            let latest = latest_attempt(self.call, key).await?;
            if latest.state.is_final() {
                return Ok(latest);
            }
        }
        if let (State::Aborted(abort), Some((participant, reason))) = (&mut answer.state, blamed) {
            abort.explain(participant.as_ref(), &reason);
        }
        Ok(answer)
    }

    async fn send_abort(&self, refusal: Option<(&IdempotencyKey, &Reason)>) -> Result<Answer, Problem> {
        let call = self.call;
        let request = call.request(v1::AbortTransactionRequest {
            cluster: call.cluster(),
            transaction: self.transaction.into(),
            participants: members_to_wire(&self.reports.members()),
            idempotency_key: refusal.map_or(String::new(), |(key, _)| key.to_string()),
            attempt: refusal.map(|(_, reason)| v1::Attempt {
                refusal: Some(reason.into()),
                ..call.attempt(self.after)
            }),
            ..Default::default()
        });
        Answer::decided(call.reply(call.node.service.abort(request)).await?)
    }
}

impl CallReply {
    fn note_in(self, reports: &mut CallReports, number: u32) -> Result<(), &'static str> {
        let Some(status) = self.status else {
            if self.branch.is_some() || self.grpc_status.is_some() {
                return Err("the status of the reply is missing");
            }
            let last_error = format!("call {number} has no status");
            reports.note_doom(Doom::Unanswered { last_error });
            return Ok(());
        };
        let status = StatusCode::from_u16(status)
            .ok()
            .filter(|status| (200..600).contains(&status.as_u16()));
        let mut headers = HeaderMap::new();
        if let Some(branch) = self.branch.filter(|branch| !branch.is_empty()) {
            let value = HeaderValue::try_from(branch).map_err(|_| "branch is not the value of a header")?;
            headers.insert(BRANCH_KEY, value);
        }
        if let Some(code) = self.grpc_status {
            headers.insert("grpc-status", code.into());
        }
        let status = status.ok_or("status has to be 200 to 599; omit it if there was no reply")?;
        reports.note_reply(&CallNumber::new(number), status, &headers);
        Ok(())
    }
}
