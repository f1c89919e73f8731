//! The outcome of a transaction or under a key. A lookup starts nothing.

use serde::Deserialize;
use unanimo_core::{IdempotencyKey, TransactionId};
use unanimo_proto::v1;
use unanimo_proto::v1::coordinator_server::Coordinator as _;
use unanimo_proto::v1::get_outcome_reply::Known;

use super::answer::{Answer, Reply, State};
use super::{Call, Problem, Response};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    key: String,
}

pub(super) async fn by_id(call: Call<'_>, transaction: TransactionId) -> Result<Response, Problem> {
    Ok(ask(&call, transaction.into(), String::new())
        .await?
        .into_response())
}

pub(super) async fn by_key(call: Call<'_>, query: &str) -> Result<Response, Problem> {
    let Query { key } = serde_urlencoded::from_str(query)
        .map_err(|error| Problem::malformed(format!("the query has to be ?key=KEY: {error}")))?;
    let key = call.check_key(&key)?;
    Ok(latest_attempt(&call, &key).await?.into_response())
}

pub(super) async fn latest_attempt(call: &Call<'_>, key: &IdempotencyKey) -> Result<Answer, Problem> {
    ask(call, String::new(), key.as_str().into()).await
}

async fn ask(call: &Call<'_>, transaction: String, key: String) -> Result<Answer, Problem> {
    let request = call.request(v1::GetOutcomeRequest {
        cluster: call.cluster(),
        transaction,
        idempotency_key: key.clone(),
        ..Default::default()
    });
    let reply = call.reply(call.node.service.get_outcome(request)).await?;
    let (transaction, identity) = (reply.transaction, reply.identity);
    let outcome = match reply.known {
        Some(Known::Undecided(_)) if transaction.is_empty() => {
            return Ok(Answer::new(State::Unused { key }, identity));
        }
        Some(Known::Undecided(_)) => return Ok(Answer::new(State::Undecided { transaction }, identity)),
        Some(Known::Outcome(outcome)) => Some(outcome),
        None => None,
    };
    Answer::decided(Reply {
        transaction,
        outcome,
        key_state: reply.key_state,
        identity,
    })
}
