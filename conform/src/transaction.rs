//! The kit as an initiator, which calls the test service, and hands the replies to the node over its HTTP API.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};

use crate::headers::{BRANCH, CALL, CONTEXT, Context, Report};
use crate::http::{self, Reply};
use crate::rig::Rig;
use crate::{PATIENCE, Result, poll};

/// A transaction's timeout. It is well beyond the kit's patience, so a ticket that goes in time has not merely expired.
pub(crate) const TIMEOUT_MS: u64 = 4_000 * PATIENCE.as_secs();

/// What the initiator asks for.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Decision {
    Commit,
    Abort,
}

impl fmt::Display for Decision {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Commit => "commit",
            Self::Abort => "abort",
        })
    }
}

/// The answer of the node, or of the test service as an initiator.
pub(crate) struct Outcome(pub(crate) Value);

impl Outcome {
    pub(crate) fn is_committed(&self) -> bool {
        self.0["outcome"] == "committed"
    }

    pub(crate) fn expect(&self, field: &str, value: impl Into<Value>) -> Result<&Self> {
        let value = value.into();
        ensure!(self.0[field] == value, "`{field}` is not {value} in {}", self.0);
        Ok(self)
    }

    pub(crate) fn expect_commit(&self) -> Result<&Self> {
        self.expect("outcome", "committed")
    }

    pub(crate) fn expect_abort(&self) -> Result<&Self> {
        self.expect("outcome", "aborted")
    }

    pub(crate) fn message(&self) -> &str {
        self.0["message"].as_str().unwrap_or_default()
    }
}

/// A reply of the test service whose header is well formed.
pub(crate) struct Call {
    pub(crate) reply: Reply,
    pub(crate) reports: Vec<Report>,
}

impl Call {
    pub(crate) fn expect_report(&self, report: &Report) -> Result {
        ensure!(
            self.reports.contains(report),
            "the report {report:?} is missing in the reply {}",
            self.reply
        );
        Ok(())
    }

    /// Checks that the call has succeeded with a ticket.
    pub(crate) fn expect_ticket(&self) -> Result {
        let has_ticket = self
            .reports
            .iter()
            .any(|report| matches!(report, Report::Ticket { .. }));
        ensure!(
            self.reply.status == 200 && has_ticket,
            "the reply is no 200 with a ticket: {}",
            self.reply
        );
        Ok(())
    }

    /// Whether the call reports a failure, and says what has happened.
    pub(crate) fn has_reason(&self) -> bool {
        self.reports
            .iter()
            .any(|report| matches!(report, Report::Failure { text, .. } if !text.is_empty()))
    }
}

pub(crate) struct Transaction {
    pub(crate) context: Context,
    node: SocketAddr,
    service: SocketAddr,
    calls: Vec<Value>,
}

impl Transaction {
    pub(crate) async fn begin(rig: &Rig) -> Result<Self> {
        let begun = ask_node(rig.node(), "begin", &json!({"timeout_ms": TIMEOUT_MS})).await?;
        let context = Context::parse(begun["context"].as_str().ok_or("the node has sent no context")?)?;
        Ok(Self {
            context,
            node: rig.node(),
            service: rig.service(),
            calls: Vec::new(),
        })
    }

    /// Lets the following calls carry a near deadline.
    pub(crate) fn shorten(&mut self, remaining: Duration) {
        self.context.remaining_ms = remaining.as_millis() as u64;
    }

    pub(crate) async fn work(&mut self, how: &str, id: &str) -> Result<Call> {
        self.call("/work", &[], &work(how, id)).await
    }

    /// Makes the next call, which the commit or abort will list.
    pub(crate) async fn call(&mut self, path: &str, headers: &[(&str, &str)], body: &Value) -> Result<Call> {
        let call = self
            .call_unlisted(&(self.calls.len() + 1).to_string(), path, headers, body)
            .await?;
        self.calls
            .push(json!({"status": call.reply.status, "branch": call.reply.headers(BRANCH)[0]}));
        Ok(call)
    }

    /// Makes a call whose reply the initiator does not see, as when a proxy repeats one.
    pub(crate) async fn call_unlisted(
        &self,
        number: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> Result<Call> {
        let context = self.context.encode();
        let headers = [&[(CONTEXT, context.as_str()), (CALL, number)], headers].concat();
        let reply = http::post(self.service, path, &headers, body).await?;
        Ok(Call {
            reports: Report::parse_all(&reply, &self.context)?,
            reply,
        })
    }

    pub(crate) async fn end(&self, decision: Decision) -> Result<Outcome> {
        let mut body = json!({"calls": self.calls});
        if decision == Decision::Commit {
            body["voting_timeout_ms"] = json!(PATIENCE.as_millis() as u64 / 2);
        }
        let outcome = Outcome(
            ask_node(
                self.node,
                &format!("{}/{decision}", self.context.transaction),
                &body,
            )
            .await?,
        );
        if decision == Decision::Abort {
            outcome.expect_abort()?;
        }
        Ok(outcome)
    }

    /// Ends a transaction in which nothing has failed, so that the outcome has to be the decision.
    pub(crate) async fn decide(&self, decision: Decision) -> Result {
        let outcome = self.end(decision).await?;
        if decision == Decision::Commit {
            outcome.expect_commit()?;
        }
        Ok(())
    }
}

/// Returns the body of a request to `/work`.
pub(crate) fn work(how: &str, id: &str) -> Value {
    json!({"how": how, "id": id})
}

async fn ask_node(node: SocketAddr, path: &str, body: &Value) -> Result<Value> {
    let reply = poll(PATIENCE, async || {
        let reply = http::post(node, &format!("/v1/transactions/{path}"), &[], body).await?;
        ensure!(!matches!(reply.status, 429 | 503), "the node answers {reply}");
        Ok(reply)
    })
    .await?;
    ensure!(reply.status == 200, "the node answers {path} with {reply}");
    reply.json()
}
