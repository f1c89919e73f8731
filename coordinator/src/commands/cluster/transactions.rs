//! `unanimo transactions` lists open or decided transactions. `unanimo abort` and `unanimo settle` end one
//! that waits: the leader executes them, and records them in the audit trail with their reasons.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;
use unanimo_core::{AbortReason, Decision, TransactionId, in_one_line};
use unanimo_proto::Outcome;
use unanimo_proto::v1::lock_holder::Holder;
use unanimo_proto::v1::transaction_status::State;
use unanimo_proto::v1::{self, member_status};

use super::view::ClusterView;
use super::{ClusterOperator, Operator, OperatorError};
pub(super) use crate::census::is_awaited;
use crate::census::{STUCK, awaited};
use crate::commands::text::format_age;

/// Timeout after which no further page is requested.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Replaces [`READ_TIMEOUT`] for decided transactions, of which there may be a hundred million.
const READ_DECIDED_TIMEOUT: Duration = Duration::from_secs(600);

/// Selects transactions that have not ended.
#[derive(Clone, Debug)]
pub struct TransactionQuery {
    /// Only transactions that this participant has not finished.
    pub participant: Option<String>,
    /// Only transactions whose state has lasted this long.
    pub older_than: Duration,
    /// Maximum number of transactions.
    pub limit: usize,
}

impl TransactionQuery {
    /// A transaction that waits longer than this is stuck: operators should look at it.
    pub const STUCK: Duration = STUCK;
}

/// The result of a query for open or decided transactions, the oldest first.
pub struct TransactionList {
    pub(super) transactions: Vec<v1::TransactionStatus>,
    pub(super) extent: Extent,
    /// Without a leader the nodes know only some of the transactions.
    pub(super) has_leader: bool,
}

/// How much of a list was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Extent {
    Complete,
    /// Reading stopped at the operator's limit.
    Limited,
    /// Reading stopped at a timeout.
    TimedOut,
}

impl ClusterOperator {
    /// The transactions that the leader knows. Without a leader, merges the lists of all nodes: each has the
    /// recorded decisions, and the in-doubt transactions from the inquiries that it has received.
    pub async fn transactions(&self, query: &TransactionQuery) -> Result<TransactionList, OperatorError> {
        let view = self.view().await?;
        if view.leader().is_none() {
            tracing::warn!(
                "no leader answers: the list shows only recorded decisions and undecided transactions with participant inquiries"
            );
        }
        self.transactions_in(&view, query).await
    }

    /// The retained transactions that were decided within this time, optionally of one participant only.
    /// Without a leader, another node answers from its own table.
    pub async fn decided_transactions(
        &self,
        participant: Option<String>,
        within: Option<Duration>,
        limit: usize,
    ) -> Result<TransactionList, OperatorError> {
        let view = self.view().await?;
        let leader = view.leader();
        let node = view.source().ok_or(OperatorError::NoLeader)?;
        let request = v1::GetTransactionsRequest {
            participant: participant.unwrap_or_default(),
            decided: true,
            decided_within_ms: within.map_or(0, |within| milliseconds(within).max(1)),
            ..Default::default()
        };
        let node = view.operator(node)?;
        let list = read_pages(&node, &request, limit, READ_DECIDED_TIMEOUT).await?;
        Ok(TransactionList {
            has_leader: leader.is_some(),
            ..list
        })
    }

    pub(super) async fn transactions_in(
        &self,
        view: &ClusterView,
        query: &TransactionQuery,
    ) -> Result<TransactionList, OperatorError> {
        if let Some(leader) = view.leader() {
            return read(&view.operator(leader)?, query).await;
        }
        let (mut found, mut extent) = (BTreeMap::new(), Extent::Complete);
        let (mut failed, mut is_answered) = (None, false);
        for (node, _) in view.answering() {
            match read(&view.operator(node)?, query).await {
                Ok(list) => {
                    (is_answered, extent) = (true, extent.max(list.extent));
                    for known in list.transactions {
                        merge(&mut found, known);
                    }
                }
                // Another node may answer.
                Err(error) => failed = Some(error),
            }
        }
        if let Some(error) = failed.filter(|_| !is_answered) {
            return Err(error);
        }
        let mut transactions: Vec<_> = found.into_values().collect();
        if transactions.len() > query.limit {
            extent = extent.max(Extent::Limited);
            transactions.truncate(query.limit);
        }
        Ok(TransactionList {
            transactions,
            extent,
            has_leader: false,
        })
    }
}

/// Keeps the more informative of two reports on a transaction. Prefers a report with a decision, then one
/// from the node that runs the transaction, then the one with more Yes votes. On a tie the first report
/// stays.
pub(super) fn merge(found: &mut BTreeMap<String, v1::TransactionStatus>, next: v1::TransactionStatus) {
    let rank = |known: &v1::TransactionStatus| {
        let is_active = matches!(known.state(), State::Voting | State::Deciding);
        let promised = known.members.iter().filter(|member| has_promised(member));
        (known.outcome.is_some(), is_active, promised.count())
    };
    match found.get(&next.transaction) {
        Some(known) if rank(known) >= rank(&next) => {}
        _ => drop(found.insert(next.transaction.clone(), next)),
    }
}

/// Reads pages from one node until the list ends, the limit is reached, or [`READ_TIMEOUT`] has passed.
async fn read(node: &Operator, query: &TransactionQuery) -> Result<TransactionList, OperatorError> {
    let request = v1::GetTransactionsRequest {
        participant: query.participant.clone().unwrap_or_default(),
        older_than_ms: milliseconds(query.older_than),
        ..Default::default()
    };
    read_pages(node, &request, query.limit, READ_TIMEOUT).await
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

async fn read_pages(
    node: &Operator,
    request: &v1::GetTransactionsRequest,
    limit: usize,
    within: Duration,
) -> Result<TransactionList, OperatorError> {
    let deadline = Instant::now() + within;
    let (mut transactions, mut after) = (Vec::new(), String::new());
    let extent = loop {
        let next = v1::GetTransactionsRequest {
            after: after.clone(),
            ..request.clone()
        };
        let page = node.transactions(next).await?;
        transactions.extend(page.transactions);
        // `next_after` is empty on the last page. The comparison also ends the loop if a faulty node repeats
        // a page.
        if page.next_after <= after {
            break match transactions.len() > limit {
                true => Extent::Limited,
                false => Extent::Complete,
            };
        }
        if transactions.len() >= limit {
            break Extent::Limited;
        }
        if Instant::now() >= deadline {
            break Extent::TimedOut;
        }
        after = page.next_after;
    };
    transactions.truncate(limit);
    Ok(TransactionList {
        transactions,
        extent,
        has_leader: true,
    })
}

impl TransactionList {
    /// The exit code of `unanimo transactions`, by which programs detect an incomplete list.
    pub fn exit_code(&self) -> u8 {
        match self.extent == Extent::Complete && self.has_leader {
            true => 0,
            false => 3,
        }
    }

    /// The list as text, one line per transaction.
    pub fn text(&self) -> String {
        let mut text: String = self.transactions.iter().map(line).collect();
        match self.extent {
            Extent::Complete => {}
            Extent::Limited => text.push_str("there may be more: see --limit\n"),
            Extent::TimedOut => text.push_str(
                "there may be more, because the listing timed out: select fewer with --participant, --older-than or --since\n",
            ),
        }
        if !self.has_leader {
            text.push_str("there may be more: no leader answers\n");
        }
        if text.is_empty() {
            text.push_str("none\n");
        }
        text
    }

    /// The list as JSON, one object per line.
    pub fn json(&self) -> String {
        let lines = self
            .transactions
            .iter()
            .map(|known| format!("{}\n", object(known)));
        lines.collect()
    }
}

fn line(known: &v1::TransactionStatus) -> String {
    let mut text = format!("{}  {}", known.transaction, state(known));
    let awaited = awaited(known);
    if !awaited.is_empty() {
        // Writing to a string does not fail.
        let _ = write!(text, ", waits for {}", awaited.join(", "));
    }
    text.push('\n');
    text
}

/// The state in words.
pub(super) fn state(known: &v1::TransactionStatus) -> String {
    let since = format_age(known.since_ms);
    match known.state() {
        State::Voting => format!("voting for {since}, {} left", format_age(known.remaining_ms)),
        State::Deciding => format!("deciding for {since}"),
        State::Completing => format!("{} {since} ago", decided(known)),
        State::Ended => format!("{} {since} ago, and ended", decided(known)),
        State::InDoubt => format!("in doubt for {since}"),
        State::Expired => "older than the retention window, without a record".to_owned(),
        State::Unspecified => "in a state unknown to this version".to_owned(),
    }
}

/// The decision in a word.
pub(super) fn decided(known: &v1::TransactionStatus) -> &'static str {
    match Outcome::try_from(known.outcome.clone()) {
        Ok(Outcome(decision)) => decision.outcome(),
        Err(_) => "decided",
    }
}

/// The abort reason, joined into one line because it may be free text from a service.
pub(super) fn abort_reason(known: &v1::TransactionStatus) -> Option<String> {
    match Outcome::try_from(known.outcome.clone()) {
        Ok(Outcome(Decision::Abort(why))) => Some(in_one_line(&why.to_string())),
        Ok(Outcome(Decision::Commit)) | Err(_) => None,
    }
}

fn has_promised(member: &v1::MemberStatus) -> bool {
    use member_status::State;
    matches!(member.state(), State::VotedYes | State::InDoubt)
}

pub(super) fn object(known: &v1::TransactionStatus) -> Value {
    let members = known.members.iter().map(|member| {
        json!({
            "participant": member.participant,
            "state": member_state(member),
            "since_ms": member.since_ms,
            "failed_calls": member.failed_calls,
            "last_error": member.last_error,
            "error_reason": member.error_reason,
            "branch": member.branch.as_ref().map(branch_object),
        })
    });
    let decision = known.outcome.as_ref().map(|_| decided(known));
    json!({
        "transaction": known.transaction,
        "state": known.state().as_str_name().to_lowercase(),
        "since_ms": known.since_ms,
        "remaining_ms": known.remaining_ms,
        "decision": decision,
        "abort_reason": abort_reason(known),
        "waits_for": awaited(known),
        "members": members.collect::<Vec<_>>(),
    })
}

fn branch_object(branch: &v1::BranchStatus) -> Value {
    let holders = branch.lock_holders.iter().map(|holder| match &holder.holder {
        Some(Holder::Transaction(transaction)) => json!({ "transaction": transaction }),
        Some(Holder::Other(text)) => json!({ "other": text }),
        None => Value::Null,
    });
    json!({
        "state": branch.state().as_str_name().to_lowercase(),
        "since_ms": branch.since_ms,
        "lock_holders": holders.collect::<Vec<_>>(),
        "last_error": branch.last_error,
    })
}

pub(super) fn member_state(member: &v1::MemberStatus) -> String {
    match member.state() {
        member_status::State::Unspecified => "unknown".to_owned(),
        state => state.as_str_name().to_lowercase(),
    }
}

impl ClusterOperator {
    /// Aborts a transaction that waits for votes. Returns a report.
    pub async fn abort(&self, transaction: TransactionId, reason: String) -> Result<String, OperatorError> {
        let request = v1::AbortVotingRequest {
            cluster: String::new(),
            transaction: transaction.to_string(),
            reason,
        };
        let reply = self.leader().await?.abort_voting(request).await?;
        match Outcome::try_from(reply.outcome) {
            Ok(Outcome(Decision::Commit)) => Err(OperatorError::Committed(transaction)),
            Ok(Outcome(Decision::Abort(AbortReason::Requested))) => {
                Ok(format!("transaction {transaction} is aborted\n"))
            }
            // The abort reason may be free text from a service, and may have several lines.
            Ok(Outcome(Decision::Abort(why))) => Ok(format!(
                "transaction {transaction} was already aborted: {}\n",
                in_one_line(&why.to_string())
            )),
            Err(_) => Ok(format!("transaction {transaction} has ended\n")),
        }
    }

    /// Marks a decision as applied at a participant whose data an operator has changed by hand, or ends the
    /// delivery of an abort to a participant that is gone. Returns a report.
    pub async fn settle(
        &self,
        transaction: TransactionId,
        participant: String,
        reason: String,
    ) -> Result<String, OperatorError> {
        let text = format!("transaction {transaction} no longer waits for {participant}\n");
        let request = v1::SettleBranchRequest {
            cluster: String::new(),
            transaction: transaction.to_string(),
            participant,
            reason,
        };
        self.leader().await?.settle_branch(request).await?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_list_names_the_cause() {
        for (extent, exit_code, line) in [
            (Extent::Complete, 0, "none\n"),
            (Extent::Limited, 3, "there may be more: see --limit\n"),
            (Extent::TimedOut, 3, "the listing timed out"),
        ] {
            let list = TransactionList {
                transactions: Vec::new(),
                extent,
                has_leader: true,
            };
            let text = list.text();
            assert!(text.contains(line), "{extent:?}: {text}");
            assert_eq!(list.exit_code(), exit_code, "{extent:?}");
        }
    }
}
