//! Transfers as interactive transactions, through a proxy that repeats calls.
//!
//! The application splits each bank's change into several operations and calls, so that a call that joins
//! twice, or a branch that has lost a call, leaves a wrong balance. Or it calls only the first bank, and
//! each bank calls the next. With the client library, the client judges the replies of the banks. Over HTTP the
//! application numbers its calls itself, and hands the replies to the gateway.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::transport::Channel;
use tower::{BoxError, ServiceExt as _, service_fn};
use unanimo_client::{Client, CommitError, InteractiveTransaction};
use unanimo_core::{IdempotencyKey, Vote};
use unanimo_proto::{BRANCH_KEY, CALL_KEY, CONTEXT_KEY};
use unanimo_transport::Connector as _;

use super::api::{Api, of_keyed, of_submit_error};
use super::bank::{Branches, Changes};
use super::gateway::{CallReport, Gateway};
use super::history::Answer;
use super::initiator::Initiator;
use super::reply::{Outcome, Reply};
use super::teller::{self, ONWARD, OPERATION};
use crate::draw::SeededRng;
use crate::environment::network::{SimulatedConnector, address};

/// How often the application makes a call that has failed without effect.
const ATTEMPTS: usize = 3;
/// The time for the calls of one attempt under a key.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Share of the transactions that are a chain of nested calls, in percent.
const NESTED: u64 = 30;

/// What the proxy does with a call besides forwarding it.
#[derive(Clone)]
enum Repetition {
    None,
    /// Loses the reply, sends the call to this process, and returns the second reply.
    Retry(Channel),
    /// Sends a copy to this process after a delay, and ignores its reply.
    LateCopy(Channel, Duration),
}

/// The transaction that calls to the banks belong to.
enum Caller<'a> {
    Client(&'a InteractiveTransaction),
    Http {
        context: &'a str,
        calls: &'a mut Vec<CallReport>,
    },
}

/// Runs a new transfer, and records it in the ledger.
pub(super) async fn transact(initiator: &Initiator, rng: &mut SeededRng) -> Answer {
    let branches = initiator.generate_transfer(rng);
    let limit = Duration::from_millis(*rng.pick(&[300, 1_500, 3_000]));
    let (answer, counter) = match initiator.api(rng) {
        Api::Client(client) => (
            with_client(initiator, client, rng, &branches, limit).await,
            "interactive_committed",
        ),
        Api::Gateway(gateway) => (
            over_http(initiator, gateway, rng, &branches, limit).await,
            "http_interactive_committed",
        ),
    };
    let answer = answer.unwrap_or_else(|| Answer::Refused("no node has begun a transaction".to_owned()));
    match &answer {
        Answer::Committed => initiator.notes.count(counter),
        Answer::Aborted(reason) if reason.contains("receipt") => initiator.notes.count("receipt_refused"),
        Answer::Aborted(_) | Answer::Refused(_) | Answer::Unknown(_) => {}
    }
    answer
}

async fn with_client(
    initiator: &Initiator,
    client: &Client,
    rng: &mut SeededRng,
    branches: &Branches,
    limit: Duration,
) -> Option<Answer> {
    let Initiator { name, ledger, .. } = initiator;
    let transaction = client.begin(limit).await.ok()?;
    let id = transaction.transaction();
    let invoked = ledger.submit(name, id, branches);
    let called = timeout(
        limit,
        call_banks(initiator, Caller::Client(&transaction), rng, branches),
    )
    .await;
    let answer = match called.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(()) => commit(client, transaction, limit).await,
        // Without a Commit the transaction has no effect, even if the abort fails.
        Err(error) => match transaction.abort(limit).await {
            Ok(decision) => Outcome::of(id, &decision).answer(),
            Err(_) => Answer::Refused(error.to_string()),
        },
    };
    ledger.complete(name, id, &invoked, answer.clone());
    Some(answer)
}

/// Commits, and asks once more if the outcome is unknown.
async fn commit(client: &Client, transaction: InteractiveTransaction, limit: Duration) -> Answer {
    let id = transaction.transaction();
    let decided = |decision| Outcome::of(id, &decision).answer();
    let unknown = |error: CommitError| Answer::Unknown(error.to_string());
    match transaction.commit(limit).await {
        Ok(decision) => decided(decision),
        Err(CommitError::Unknown { participants, .. }) => {
            let retried = client.commit(id, &participants, limit).await;
            retried.map_or_else(unknown, decided)
        }
        Err(error) if error.is_definite() => Answer::Refused(error.to_string()),
        Err(error) => unknown(error),
    }
}

/// The application commits once each operation has had a successful call. It is up to the gateway to know that
/// an earlier call without a reply forbids that.
async fn over_http(
    initiator: &Initiator,
    gateway: &Gateway,
    rng: &mut SeededRng,
    branches: &Branches,
    limit: Duration,
) -> Option<Answer> {
    let Initiator { name, ledger, .. } = initiator;
    let (id, context) = gateway.begin(limit).await?;
    let (invoked, mut calls) = (ledger.submit(name, id, branches), Vec::new());
    let caller = Caller::Http {
        context: &context,
        calls: &mut calls,
    };
    let verb = match timeout(limit, call_banks(initiator, caller, rng, branches)).await {
        Ok(Ok(())) => "commit",
        Ok(Err(_)) | Err(_) => "abort",
    };
    let answer = gateway.end(id, verb, &calls, limit).await.answer();
    ledger.complete(name, id, &invoked, answer.clone());
    Some(answer)
}

/// Runs attempts of a transfer under a key, and enters each into the ledger.
pub(super) async fn run_under_key(
    initiator: &Initiator,
    key: &IdempotencyKey,
    branches: &Branches,
    seed: u64,
    limit: Duration,
) -> Reply {
    let transaction = initiator.client.transaction(key.as_str()).timeout(limit);
    let outcome = transaction.interact(async |attempt| {
        let id = attempt.transaction();
        initiator.ledger.submit(&initiator.name, id, branches);
        let mut rng = SeededRng::new(seed, &id.to_string());
        let called = call_banks(initiator, Caller::Client(attempt), &mut rng, branches);
        // The client would wait for a hanging call until the time of all attempts is nearly up.
        match timeout(ATTEMPT_TIMEOUT, called).await {
            Ok(called) => called.map(|()| Vote::Yes),
            Err(_) => Ok(Vote::busy("a bank does not answer")),
        }
    });
    match outcome.await {
        // An attempt that fails in its calls is not bound to the key, and its abort may not be recorded.
        Ok(unanimo_client::Outcome::Failed(failure)) => Reply::Refused(failure.message),
        Ok(outcome) => of_keyed(outcome),
        Err(error) => of_submit_error(error),
    }
}

async fn call_banks(
    initiator: &Initiator,
    mut caller: Caller<'_>,
    rng: &mut SeededRng,
    branches: &Branches,
) -> Result<(), BoxError> {
    let direct = if rng.with_probability(NESTED) {
        1
    } else {
        branches.len()
    };
    let mut onward = HeaderMap::new();
    for (participant, changes) in branches.iter().skip(direct) {
        let hosts = initiator.plan.hosts_of(participant.as_str());
        let visit = [rng.pick(&hosts).as_bytes(), b"=", &changes.encode()].concat();
        onward.append(ONWARD, HeaderValue::from_bytes(&visit)?);
    }
    for (participant, changes) in branches.iter().take(direct) {
        let hosts = initiator.plan.hosts_of(participant.as_str());
        let processes = hosts
            .iter()
            .map(|host| SimulatedConnector.channel(&address(host)));
        let processes = processes.collect::<Result<Vec<_>, _>>()?;
        let process = rng.pick(&processes);
        for operations in split(changes, rng.between(1, 3)).chunks(rng.between(1, 2) as usize) {
            // Only the first call has the chain.
            let mut headers = std::mem::take(&mut onward);
            for operation in operations {
                headers.append(OPERATION, HeaderValue::from_maybe_shared(operation.encode())?);
            }
            call(&mut caller, (process, &processes), &headers, rng).await?;
        }
    }
    // Leaves time for restarts and late copies.
    let pause = *rng.pick(&[0, 0, 0, 20, 1_000]);
    sleep(Duration::from_millis(pause)).await;
    Ok(())
}

/// Operations that add up to these changes.
fn split(changes: &Changes, parts: u64) -> Vec<Changes> {
    let parts = parts as i64;
    let part = |index| {
        let share =
            |(account, by): (&u64, &i64)| (*account, by / parts + if index == 0 { by % parts } else { 0 });
        Changes(changes.0.iter().map(share).collect::<BTreeMap<_, _>>())
    };
    (0..parts).map(part).collect()
}

/// Calls one of a participant's processes, and retries as long as the client allows the transaction to go on.
async fn call(
    caller: &mut Caller<'_>,
    (process, processes): (&Channel, &[Channel]),
    headers: &HeaderMap,
    rng: &mut SeededRng,
) -> Result<(), BoxError> {
    for _ in 0..ATTEMPTS {
        let other = rng.pick(processes).clone();
        let repetition = match rng.between(0, 99) {
            0..5 => Repetition::Retry(other),
            5..35 => Repetition::LateCopy(other, Duration::from_millis(*rng.pick(&[1, 10, 40, 900]))),
            _ => Repetition::None,
        };
        let mut request = teller::request(headers.clone());
        let has_succeeded = match caller {
            Caller::Client(transaction) => {
                let proxy = service_fn(|request| forward(request, process.clone(), repetition.clone()));
                let reply = transaction.channel(proxy).oneshot(request).await;
                let has_succeeded = reply.is_ok_and(|reply| reply.status().is_success());
                if let Some(doom) = transaction.doom().filter(|_| !has_succeeded) {
                    return Err(doom.into());
                }
                has_succeeded
            }
            Caller::Http { context, calls } => {
                // Listed before it is sent, because the application may stop waiting for it.
                let report = calls.len();
                calls.push(CallReport::default());
                request.headers_mut().insert(CONTEXT_KEY, context.parse()?);
                request.headers_mut().insert(CALL_KEY, calls.len().into());
                let Ok(reply) = forward(request, process.clone(), repetition).await else {
                    continue;
                };
                let branch = reply
                    .headers()
                    .get(BRANCH_KEY)
                    .map(HeaderValue::to_str)
                    .transpose()?;
                calls[report] = CallReport {
                    status: Some(reply.status().as_u16()),
                    branch: branch.map(ToOwned::to_owned),
                };
                reply.status().is_success()
            }
        };
        if has_succeeded {
            return Ok(());
        }
    }
    Err("the participant takes no calls".into())
}

async fn forward(
    request: Request<Body>,
    process: Channel,
    repetition: Repetition,
) -> Result<Response<Body>, tonic::transport::Error> {
    let copy = teller::request(request.headers().clone());
    match repetition {
        Repetition::None => process.oneshot(request).await,
        Repetition::Retry(other) => {
            drop(process.oneshot(request).await);
            other.oneshot(copy).await
        }
        Repetition::LateCopy(other, delay) => {
            tokio::spawn(async move {
                sleep(delay).await;
                drop(other.oneshot(copy).await);
            });
            process.oneshot(request).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_change_add_up() {
        let change = |by| Changes(BTreeMap::from([(0, by)]));
        assert_eq!(split(&change(-8), 3), [-4, -2, -2].map(change));
        assert_eq!(split(&change(1), 2), [1, 0].map(change));
    }
}
