//! One-shot transactions, and their [attempts](unanimo_core::attempt) under a key.
//!
//! A node cannot tell a client's deliberate retry from a late copy of its request. So a request starts another
//! attempt by itself only after a cause that may pass: such an abort is never reported as the outcome, and the
//! client knows that the request may still commit. Any other abort is reported. The client may rely on it, so
//! only a request that names it in `after` goes on.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use prost::Message as _;
use serde::Deserialize;
use serde::de::{Deserializer, Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::body::Body;
use unanimo_core::attempt::{self, NextAttempt};
use unanimo_core::{
    IdempotencyKey, Limits, Operation, ParticipantId, RequestError, TransactionId, abbreviate,
};
use unanimo_proto::v1;
use unanimo_proto::v1::coordinator_server::Coordinator as _;
use unanimo_transport::check_size;

use super::answer::{Answer, State};
use super::call::{needs_key, parse_id};
use super::canonical::{canonical, repeated_member};
use super::{Call, Problem, Response, body};
use crate::service::status::no_leader;

const FIRST_BACKOFF: Duration = Duration::from_millis(10);
const LONGEST_BACKOFF: Duration = Duration::from_millis(250);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SubmitBody {
    branches: Branches,
    transaction: Option<String>,
    after: Option<String>,
    timeout_ms: Option<u32>,
    voting_timeout_ms: Option<u32>,
}

pub(super) async fn submit(mut call: Call<'_>, body: &mut Body) -> Result<Response, Problem> {
    let body: SubmitBody = call.read(body, body::parse).await?;
    call.start(body.timeout_ms)?;
    let transaction = parse_id("transaction", body.transaction.as_deref())?;
    let after = parse_id("after", body.after.as_deref())?;
    let work = v1::SubmitRequest {
        cluster: call.cluster(),
        voting_timeout_ms: body.voting_timeout_ms.unwrap_or_default(),
        branches: body.branches.0,
        ..Default::default()
    };
    let answer = match (call.key()?, transaction, after) {
        (Some(key), None, after) => run_attempts(&call, &work, &key, after).await?,
        (None, Some(transaction), None) => send(&call, work, transaction).await?,
        (None, Some(_), Some(_)) => return Err(needs_key("after")),
        (None, None, _) | (Some(_), Some(_), _) => {
            return Err(Problem::malformed(
                "give either the header Idempotency-Key or an id in the field transaction, so that the request can be repeated safely",
            ));
        }
    };
    Ok(answer.into_response())
}

/// The field `branches`, sorted by name and in canonical form.
#[derive(Default)]
pub(super) struct Branches(pub(super) Vec<v1::Branch>);

impl<'de> Deserialize<'de> for Branches {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Branches {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self, A::Error> {
        let (mut members, limit) = (BTreeMap::new(), Limits::default().members);
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            if members.contains_key(&name) {
                return Err(A::Error::custom(repeated_member(&name)));
            }
            if members.len() == limit {
                return Err(A::Error::custom(RequestError::TooManyBranches { limit }));
            }
            members.insert(name, value);
        }
        let parse = |(name, value): (String, &RawValue)| {
            let refuse =
                |error| A::Error::custom(format!("the branch {:?}: {error}", abbreviate(&name, 200)));
            branch(&name, value).map_err(refuse)
        };
        members.into_iter().map(parse).collect::<Result<_, _>>().map(Self)
    }
}

/// The branch of a member that is called `participant` or `participant/operation`.
fn branch(name: &str, value: &RawValue) -> Result<v1::Branch, String> {
    let json = canonical(value, Limits::default().operation_bytes)?;
    let (participant, operation) = match name.split_once('/') {
        None => (name, Operation::new(json)),
        Some((_, "")) => return Err("the operation's name after the slash is missing".to_owned()),
        Some((participant, name)) => {
            let named = RawValue::from_string(json).and_then(|arguments| Operation::named(name, arguments));
            (participant, named.map_err(|error| error.to_string())?)
        }
    };
    let participant = ParticipantId::new(participant).map_err(|error| error.to_string())?;
    Ok(v1::Branch {
        participant: participant.as_str().into(),
        operation: operation.to_shared(),
    })
}

async fn run_attempts(
    call: &Call<'_>,
    work: &v1::SubmitRequest,
    key: &IdempotencyKey,
    mut after: Option<TransactionId>,
) -> Result<Answer, Problem> {
    let (mut backoff, mut has_tried) = (FIRST_BACKOFF, false);
    loop {
        let own = call
            .node
            .service
            .new_id()
            .map_err(Status::from)?
            .ok_or_else(no_leader)?;
        let request = v1::SubmitRequest {
            idempotency_key: key.as_str().into(),
            attempt: Some(call.attempt(after)),
            ..work.clone()
        };
        let began = Instant::now();
        let answer = send(call, request, own).await?;
        let abort = match answer.state {
            State::Aborted(abort) if !abort.is_final && abort.cause.may_pass() => abort,
            _ => return Ok(answer),
        };
        if abort.transaction == own {
            has_tried = true;
        } else {
            // The attempt may be that of a corrected request, which a late copy of the first must not displace.
            // Under the attempt's id the same request only reads the abort, and another one is refused.
            send(call, work.clone(), abort.transaction).await?;
        }
        if NextAttempt::after(abort.cause, has_tried) == NextAttempt::AfterBackoff {
            let pause = attempt::jittered(backoff, own);
            let fits = attempt::fits(call.remaining().saturating_sub(pause), began.elapsed());
            if !fits || call.node.stopping.is_cancelled() {
                return Err(Problem::out_of_time(abort));
            }
            // Between two attempts no call of the service counts the operations.
            let Ok(_reservation) = call.node.service.reserve(work.encoded_len()) else {
                return Err(Problem::out_of_time(abort));
            };
            sleep(pause).await;
            backoff = LONGEST_BACKOFF.min(backoff * 2);
        }
        (after, has_tried) = (Some(abort.transaction), true);
    }
}

async fn send(call: &Call<'_>, mut request: v1::SubmitRequest, id: TransactionId) -> Result<Answer, Problem> {
    request.transaction = id.into();
    // A follower could not forward it.
    check_size(&request).map_err(|_| Problem::too_large())?;
    Answer::decided(
        call.reply(call.node.service.submit(call.request(request)))
            .await?,
    )
}
