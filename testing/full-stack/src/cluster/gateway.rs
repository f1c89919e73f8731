//! An application without the client library, which sends JSON over HTTP/1.1 to the nodes' gateways.
//!
//! It knows only what `docs/reference/http-api.md` says, and relies on all of it: after 503, 429 or no answer
//! it repeats the unchanged request at any node, and it believes an error whose `effect` is `none`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};
use tower::BoxError;
use turmoil::net::TcpStream;
use unanimo_core::{Cause, Members, Output, TransactionId};

use super::bank::Branches;
use super::reply::{Abort, Outcome, Reply};
use crate::environment::network::{PORT, address};
use crate::notes::Notes;
use crate::plan::Plan;

/// The longest time that one node gets for its answer.
const NODE_TIMEOUT: Duration = Duration::from_secs(4);
/// The time for an answer to travel, after the node's own timeout.
const TRAVEL_TIME: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a failure that suggests none.
const PAUSE_MS: u64 = 50;

pub(super) struct Gateway {
    nodes: Vec<String>,
    /// The number of requests so far. Each goes to the next node, so most are forwarded to the leader.
    sent: Cell<usize>,
    voting: Duration,
    notes: Notes,
}

/// An interactive transaction that has begun.
#[derive(Deserialize)]
struct NewTransaction {
    transaction: String,
    context: String,
}

/// The reply to one call of an interactive transaction. Both fields are absent if there was none.
#[derive(Default, Serialize)]
pub(super) struct CallReport {
    pub(super) status: Option<u16>,
    pub(super) branch: Option<String>,
}

#[derive(Deserialize)]
#[serde(tag = "outcome", rename_all = "lowercase")]
enum OutcomeBody {
    Committed {
        transaction: String,
        results: BTreeMap<String, Value>,
    },
    Aborted {
        transaction: String,
        cause: String,
        #[serde(rename = "final")]
        is_final: bool,
        message: String,
    },
    Undecided,
    Unused,
}

#[derive(Deserialize)]
struct Problem {
    reason: String,
    effect: String,
    retry_after_ms: Option<u64>,
}

impl Gateway {
    pub(super) fn new(plan: &Plan, notes: Notes) -> Self {
        Self {
            nodes: plan.coordinator_hosts(),
            sent: Cell::new(0),
            voting: plan.voting,
            notes,
        }
    }

    pub(super) async fn submit(&self, id: TransactionId, branches: &Branches, timeout: Duration) -> Reply {
        let mut body = self.work(branches, timeout);
        body["transaction"] = json!(id.to_string());
        self.reply(
            "http_submit_answered",
            self.send("", None, Some(body), timeout).await,
        )
    }

    pub(super) async fn run(
        &self,
        key: &str,
        after: Option<TransactionId>,
        branches: &Branches,
        timeout: Duration,
    ) -> Reply {
        let mut body = self.work(branches, timeout);
        body["after"] = json!(after.map(|after| after.to_string()));
        self.reply(
            "http_key_answered",
            self.send("", Some(key), Some(body), timeout).await,
        )
    }

    /// `target` follows the path of all transactions: an id, or a query with a key.
    pub(super) async fn look_up(&self, target: &str, timeout: Duration) -> Reply {
        self.reply(
            "http_look_up_answered",
            self.send(target, None, None, timeout).await,
        )
    }

    /// Returns the new transaction, and the value of the header that makes a call part of it.
    pub(super) async fn begin(&self, timeout: Duration) -> Option<(TransactionId, String)> {
        let body = json!({ "timeout_ms": timeout.as_millis() });
        let response = self.send("/begin", None, Some(body), timeout).await.ok()?;
        let begun = self.read(|| {
            let new: NewTransaction = serde_json::from_slice(response.body())?;
            Ok((new.transaction.parse()?, new.context))
        });
        begun.ok()
    }

    /// Ends an interactive transaction. `verb` is `commit` or `abort`.
    pub(super) async fn end(
        &self,
        id: TransactionId,
        verb: &str,
        calls: &[CallReport],
        timeout: Duration,
    ) -> Reply {
        let body = json!({ "calls": calls, "timeout_ms": timeout.as_millis() });
        let sent = self
            .send(&format!("/{id}/{verb}"), None, Some(body), timeout)
            .await;
        self.reply("http_interactive_answered", sent)
    }

    fn work(&self, branches: &Branches, timeout: Duration) -> Value {
        let branches = branches.iter();
        let branches = branches.map(|(participant, changes)| (participant.as_str(), changes.to_string()));
        json!({
            "branches": branches.collect::<BTreeMap<_, _>>(),
            "timeout_ms": timeout.min(NODE_TIMEOUT).as_millis(),
            "voting_timeout_ms": self.voting.as_millis(),
        })
    }

    /// Repeats a request until it gets status 200. Otherwise the error says what may be concluded.
    async fn send(
        &self,
        target: &str,
        key: Option<&str>,
        body: Option<Value>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, Reply> {
        let deadline = Instant::now() + timeout + TRAVEL_TIME;
        let (mut may_have_effect, mut last_error) = (false, "no connection".to_owned());
        while Instant::now() < deadline {
            let node = &self.nodes[self.sent.replace(self.sent.get() + 1) % self.nodes.len()];
            let within = |limit| deadline.min(Instant::now() + limit);
            let connected = timeout_at(within(CONNECT_TIMEOUT), TcpStream::connect((node.as_str(), PORT)));
            let mut pause_ms = PAUSE_MS;
            if let Ok(Ok(stream)) = connected.await {
                let exchanged = exchange(stream, node, target, key, body.as_ref());
                match timeout_at(within(NODE_TIMEOUT + TRAVEL_TIME), exchanged).await {
                    Ok(Ok(response)) if response.status() == StatusCode::OK => return Ok(response),
                    Ok(Ok(response)) => {
                        let problem = self.problem(&response)?;
                        match response.status().as_u16() {
                            429 | 503 => {}
                            410 => return Err(Reply::Expired),
                            // An earlier copy cannot commit either, once another request has the key.
                            422 if key.is_some() => return Err(Reply::refused(&problem.reason)),
                            _ if may_have_effect => return Err(Reply::Unknown(problem.reason)),
                            _ => return Err(Reply::refused(&problem.reason)),
                        }
                        may_have_effect |= problem.effect != "none";
                        (last_error, pause_ms) = (problem.reason, problem.retry_after_ms.unwrap_or(PAUSE_MS));
                    }
                    Ok(Err(_)) | Err(_) => (may_have_effect, last_error) = (true, "no answer".to_owned()),
                }
            }
            self.notes.count("http_request_repeated");
            sleep(Duration::from_millis(pause_ms)).await;
        }
        Err(match may_have_effect {
            true => Reply::Unknown(last_error),
            false => Reply::Refused(last_error),
        })
    }

    fn problem(&self, response: &Response<Bytes>) -> Result<Problem, Reply> {
        self.read(|| {
            let problem: Problem = serde_json::from_slice(response.body())?;
            match problem.reason.as_str() {
                "OVERLOADED" => self.notes.count("told_overloaded"),
                "DISK_LOW" => self.notes.count("told_disk_low"),
                "MALFORMED" => {
                    return Err(format!("a valid request is refused: {:?}", response.body()).into());
                }
                _ => {}
            }
            Ok(problem)
        })
    }

    /// `counter` counts the replies with an outcome.
    fn reply(&self, counter: &'static str, sent: Result<Response<Bytes>, Reply>) -> Reply {
        let (Ok(reply) | Err(reply)) = sent.and_then(|response| self.read(|| parse(&response)));
        if matches!(reply, Reply::Decided(_)) {
            self.notes.count(counter);
        }
        reply
    }

    /// Reports an answer that is not the documented one.
    fn read<T>(&self, parse: impl FnOnce() -> Result<T, BoxError>) -> Result<T, Reply> {
        parse().map_err(|error| {
            self.notes.record_violation("bad_http_answer", error.to_string());
            Reply::Unknown(error.to_string())
        })
    }
}

/// One request on a connection of its own.
async fn exchange(
    stream: TcpStream,
    node: &str,
    target: &str,
    key: Option<&str>,
    body: Option<&Value>,
) -> Result<Response<Bytes>, BoxError> {
    let mut request = Request::builder()
        .uri(format!("/v1/transactions{target}"))
        .header(HOST, address(node));
    if let Some(key) = key {
        request = request.header("idempotency-key", key);
    }
    if body.is_some() {
        request = request
            .method(Method::POST)
            .header(CONTENT_TYPE, "application/json");
    }
    let request = request.body(Full::<Bytes>::from(
        body.map(Value::to_string).unwrap_or_default(),
    ))?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
}

fn parse(response: &Response<Bytes>) -> Result<Reply, BoxError> {
    let unapplied = match response.headers().get("unanimo-unapplied") {
        Some(names) => names
            .to_str()?
            .split(", ")
            .map(str::parse)
            .collect::<Result<_, _>>()?,
        None => Members::new(),
    };
    let (transaction, abort, is_final, results) = match serde_json::from_slice(response.body())? {
        OutcomeBody::Undecided | OutcomeBody::Unused => return Ok(Reply::Undecided),
        OutcomeBody::Committed { transaction, results } => (transaction, None, true, results),
        OutcomeBody::Aborted {
            transaction,
            cause,
            is_final,
            message,
        } => {
            let known = Cause::ALL.into_iter().find(|known| known.name() == cause);
            let cause = known.ok_or_else(|| format!("unknown cause {cause}"))?;
            (
                transaction,
                Some(Abort { cause, message }),
                is_final,
                BTreeMap::new(),
            )
        }
    };
    let result = |(member, value): (String, Value)| Ok((member.parse()?, Output::new(value.to_string())));
    Ok(Reply::Decided(Outcome {
        transaction: transaction.parse()?,
        abort,
        is_final,
        results: results.into_iter().map(result).collect::<Result<_, BoxError>>()?,
        unapplied,
    }))
}
