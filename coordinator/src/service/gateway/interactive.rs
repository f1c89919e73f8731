//! Interactive transactions, for initiators that hold no rule themselves.
//!
//! The initiator numbers its calls to the services, and hands over the status and the header `unanimo-branch`
//! of each reply. [`CallReports`] judges them here as it does in the Rust client. If they forbid a commit, the
//! node aborts instead. The cluster records such an abort as requested, so its cause comes from the reports,
//! which are the same in a repeated request.

use std::collections::BTreeMap;
use std::fmt;

use http::{HeaderMap, HeaderValue, StatusCode};
use serde::de::{Deserializer, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tonic::body::Body;
use unanimo_core::{
    CallNumber, Cause, ClusterId, IdempotencyKey, Members, Output, ParticipantId, Reason, TransactionId,
};
use unanimo_proto::v1::coordinator_server::Coordinator as _;
use unanimo_proto::{
    BRANCH_KEY, CallReports, Context, Doom, members_to_wire, operation_branches, operations_to_wire,
    receipts_to_wire, v1,
};

use super::answer::{Answer, State};
use super::call::{needs_key, parse_id, parse_timeout};
use super::canonical::canonical;
use super::look_up::latest_attempt;
use super::submit::Branches;
use super::{Call, Problem, Response, body};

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

/// The field `calls`.
#[derive(Default)]
struct Calls(Vec<CallReply>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CommitBody {
    calls: Calls,
    /// One-shot operations for further members.
    branches: Option<Branches>,
    result: Option<Box<RawValue>>,
    after: Option<String>,
    timeout_ms: Option<u32>,
    voting_timeout_ms: Option<u32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AbortBody {
    #[serde(default)]
    calls: Calls,
    refusal: Option<Box<RawValue>>,
    message: Option<String>,
    after: Option<String>,
    timeout_ms: Option<u32>,
}

/// Returns a new id, or the key's outcome if that is final. Records nothing.
pub(super) async fn begin(mut call: Call<'_>, body: &mut Body) -> Result<Response, Problem> {
    let BeginBody { timeout_ms } = call.read(body, body::parse).await?;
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

pub(super) async fn commit(call: Call<'_>, id: TransactionId, body: &mut Body) -> Result<Response, Problem> {
    end(call, id, body, Verdict::of_commit).await
}

pub(super) async fn abort(call: Call<'_>, id: TransactionId, body: &mut Body) -> Result<Response, Problem> {
    end(call, id, body, Verdict::of_abort).await
}

async fn end(
    mut call: Call<'_>,
    transaction: TransactionId,
    body: &mut Body,
    judge: fn(&str, ClusterId, TransactionId) -> Result<Verdict, Problem>,
) -> Result<Response, Problem> {
    let cluster = call.node.cluster.clone();
    let verdict = call
        .read(body, move |text| judge(text, cluster, transaction))
        .await?;
    call.start(verdict.timeout_ms)?;
    let key = call.key()?;
    if verdict.after.is_some() && key.is_none() {
        return Err(needs_key("after"));
    }
    // Below this level a leader may drop the receipts.
    call.require_attempts()?;
    if verdict.result.is_some() && key.is_none() {
        return Err(needs_key("result"));
    }
    let ending = Ending {
        call: &call,
        transaction,
        joined: verdict.joined,
        key,
        after: verdict.after,
    };
    let answer = match verdict.action {
        Action::Commit(work) => ending.commit(work, verdict.result).await?,
        Action::Abort(blamed) => ending.abort(blamed).await?,
    };
    Ok(answer.into_response())
}

/// All that remains of the body of a commit or an abort while the request waits.
struct Verdict {
    /// The participants that may hold work of the calls.
    joined: Members,
    action: Action,
    result: Option<Output>,
    after: Option<TransactionId>,
    timeout_ms: Option<u32>,
}

enum Action {
    Commit(Work),
    Abort(Option<Blame>),
}

/// See [`CallReports::blame`].
type Blame = (Option<ParticipantId>, Reason);

struct Work {
    /// One-shot operations for further members.
    branches: Vec<v1::Branch>,
    claims: Vec<v1::Branch>,
    receipts: BTreeMap<String, v1::Receipt>,
    voting_timeout_ms: u32,
}

impl Verdict {
    fn of_commit(text: &str, cluster: ClusterId, transaction: TransactionId) -> Result<Self, Problem> {
        let body: CommitBody = body::parse(text)?;
        let reports = body.calls.reports(cluster, transaction)?;
        let action = match reports.doom() {
            Some(_) => Action::Abort(reports.blame(None)),
            None => Action::Commit(Work {
                branches: body.branches.unwrap_or_default().0,
                claims: operations_to_wire(&reports.operations()),
                receipts: receipts_to_wire(&reports.receipts()),
                voting_timeout_ms: body.voting_timeout_ms.unwrap_or_default(),
            }),
        };
        Ok(Self {
            joined: reports.members(),
            action,
            result: body.result.map(|result| output("result", &result)).transpose()?,
            after: parse_id("after", body.after.as_deref())?,
            timeout_ms: body.timeout_ms,
        })
    }

    fn of_abort(text: &str, cluster: ClusterId, transaction: TransactionId) -> Result<Self, Problem> {
        let body: AbortBody = body::parse(text)?;
        let reports = body.calls.reports(cluster, transaction)?;
        let value = body.refusal.map(|value| output("refusal", &value)).transpose()?;
        let refusal = match (value, body.message) {
            (Some(value), message) => {
                let text = message.unwrap_or_else(|| String::from_utf8_lossy(value.as_bytes()).into());
                Some(Reason::refused_with(text, value))
            }
            (None, message) => message.map(|text| Reason::new(Cause::Refused, text)),
        };
        Ok(Self {
            joined: reports.members(),
            action: Action::Abort(reports.blame(refusal)),
            result: None,
            after: parse_id("after", body.after.as_deref())?,
            timeout_ms: body.timeout_ms,
        })
    }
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
    joined: Members,
    key: Option<IdempotencyKey>,
    after: Option<TransactionId>,
}

impl Ending<'_> {
    async fn commit(&self, work: Work, result: Option<Output>) -> Result<Answer, Problem> {
        let (call, joined, mut branches) = (self.call, &self.joined, work.branches);
        let further = operation_branches(branches.clone()).map_err(Problem::malformed)?;
        if let Some((twice, _)) = further.iter().find(|(member, _)| joined.contains(member)) {
            self.send_abort(None).await?;
            return Err(Problem::malformed(format!(
                "{twice} has joined in a call, and cannot have a branch, too; the transaction is aborted"
            )));
        }
        let further = further.into_iter().map(|(member, _)| member);
        let members: Members = joined.iter().cloned().chain(further).collect();
        branches.extend(work.claims);
        if members.is_empty() {
            return Err(Problem::malformed(
                "no participant has joined in these calls, so there is nothing to commit",
            ));
        }
        let request = call.request(v1::CommitTransactionRequest {
            cluster: call.cluster(),
            transaction: self.transaction.into(),
            participants: members_to_wire(&members),
            receipts: work.receipts,
            branches,
            voting_timeout_ms: work.voting_timeout_ms,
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
    async fn abort(&self, blamed: Option<Blame>) -> Result<Answer, Problem> {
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
            participants: members_to_wire(&self.joined),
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

impl Calls {
    fn reports(self, cluster: ClusterId, transaction: TransactionId) -> Result<CallReports, Problem> {
        let mut reports = CallReports::new(cluster, transaction);
        for (number, reply) in (1..).zip(self.0) {
            let noted = reply.note_in(&mut reports, number);
            noted.map_err(|error| Problem::malformed(format!("call {number}: {error}")))?;
        }
        Ok(reports)
    }
}

impl<'de> Deserialize<'de> for Calls {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self::default())
    }
}

impl<'de> Visitor<'de> for Calls {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut replies: A) -> Result<Self, A::Error> {
        while let Some(reply) = replies.next_element()? {
            if self.0.len() == MAX_CALLS {
                let error = format!("calls: there are too many, the limit is {MAX_CALLS}");
                return Err(A::Error::custom(error));
            }
            self.0.push(reply);
        }
        Ok(self)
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
