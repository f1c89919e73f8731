//! Transfers as interactive transactions, through a proxy that repeats calls.
//!
//! The application splits each bank's change into several operations and calls, so that a call that joins
//! twice, or a branch that has lost a call, leaves a wrong balance. Or it calls only the first bank, and
//! each bank calls the next.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::transport::Channel;
use tower::{ServiceExt as _, service_fn};
use unanimo_client::{Client, CommitError, InteractiveTransaction};
use unanimo_transport::Connector as _;

use super::bank::Changes;
use super::history::Answer;
use super::initiator::{Branches, Initiator, answer_of};
use super::teller::{self, ONWARD, OPERATION};
use crate::draw::SeededRng;
use crate::environment::network::{SimulatedConnector, address};

/// How often the application makes a call that has failed without effect.
const ATTEMPTS: usize = 3;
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

/// Runs a transfer with these changes, and records it in the ledger.
pub(super) async fn transact(
    initiator: &Initiator,
    client: &Client,
    rng: &mut SeededRng,
    branches: &Branches,
) {
    let Initiator {
        name, ledger, notes, ..
    } = initiator;
    let limit = Duration::from_millis(*rng.pick(&[300, 1_500, 3_000]));
    let Ok(transaction) = client.begin(limit).await else {
        return;
    };
    let id = transaction.transaction();
    let invoked = ledger.submit(name, id, branches);
    let called = timeout(limit, call_banks(initiator, &transaction, rng, branches)).await;
    let answer = match called.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(()) => commit(client, transaction, limit).await,
        // Without a Commit the transaction has no effect, even if the abort fails.
        Err(error) => match transaction.abort(limit).await {
            Ok(decision) => answer_of(decision),
            Err(_) => Answer::Refused(error.to_string()),
        },
    };
    match &answer {
        Answer::Committed => notes.count("interactive_committed"),
        Answer::Aborted(reason) if reason.contains("receipt") => notes.count("receipt_refused"),
        Answer::Aborted(_) | Answer::Refused(_) | Answer::Unknown(_) => {}
    }
    ledger.complete(name, id, &invoked, answer);
}

/// Commits, and asks once more if the outcome is unknown.
async fn commit(client: &Client, transaction: InteractiveTransaction, limit: Duration) -> Answer {
    let unknown = |error: CommitError| Answer::Unknown(error.to_string());
    match transaction.commit(limit).await {
        Ok(decision) => answer_of(decision),
        Err(CommitError::Unknown {
            transaction,
            participants,
            ..
        }) => {
            let retried = client.commit(transaction, &participants, limit).await;
            retried.map_or_else(unknown, answer_of)
        }
        Err(error) if error.is_definite() => Answer::Refused(error.to_string()),
        Err(error) => unknown(error),
    }
}

async fn call_banks(
    initiator: &Initiator,
    transaction: &InteractiveTransaction,
    rng: &mut SeededRng,
    branches: &Branches,
) -> Result<(), Box<dyn Error>> {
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
            call(transaction, (process, &processes), &headers, rng).await?;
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
    transaction: &InteractiveTransaction,
    (process, processes): (&Channel, &[Channel]),
    headers: &HeaderMap,
    rng: &mut SeededRng,
) -> Result<(), Box<dyn Error>> {
    for _ in 0..ATTEMPTS {
        let other = rng.pick(processes).clone();
        let repetition = match rng.between(0, 99) {
            0..5 => Repetition::Retry(other),
            5..35 => Repetition::LateCopy(other, Duration::from_millis(*rng.pick(&[1, 10, 40, 900]))),
            _ => Repetition::None,
        };
        let proxy = service_fn(|request| forward(request, process.clone(), repetition.clone()));
        let reply = transaction
            .channel(proxy)
            .oneshot(teller::request(headers.clone()))
            .await;
        if reply.is_ok_and(|reply| reply.status().is_success()) {
            return Ok(());
        }
        if let Some(doom) = transaction.doom() {
            return Err(doom.into());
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
