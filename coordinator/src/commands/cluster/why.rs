//! `unanimo why`: what a transaction waits for, and the remedy.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use futures::future::join_all;
use serde_json::{Value, json};
use unanimo_core::TransactionId;
use unanimo_proto::v1::transaction_status::State;
use unanimo_proto::v1::{self, branch_status, member_status};

use super::diagnosis::Diagnosis;
use super::diagnosis::awaited_member::describe_holder;
use super::diagnosis::waiting_transaction::diagnose;
use super::status::warn_of_gap;
use super::transactions::{abort_reason, member_state, merge, object, state};
use super::view::ClusterView;
use super::{ClusterOperator, OperatorError};
use crate::commands::text::{format_age, format_count};

/// Explains what a transaction waits for.
pub struct Explanation {
    transaction: TransactionId,
    /// None if no node knows the transaction.
    pub(super) known: Option<v1::TransactionStatus>,
    diagnosis: Diagnosis,
    /// The client whose key has led to the transaction, if it had a certificate.
    pub(super) client: Option<String>,
}

impl ClusterOperator {
    /// Asks all nodes about a transaction, and names what it waits for.
    pub async fn why(&self, transaction: TransactionId) -> Result<Explanation, OperatorError> {
        let view = self.view().await?;
        self.why_in(&view, transaction).await
    }

    pub(super) async fn why_in(
        &self,
        view: &ClusterView,
        transaction: TransactionId,
    ) -> Result<Explanation, OperatorError> {
        let known = self.find(view, transaction).await?;
        let participants = view.participants().await.inspect_err(warn_of_gap);
        let participants = participants.unwrap_or_default();
        let mut explanation = Explanation::new(view, &participants, transaction, known);
        self.explain_locks(view, &mut explanation).await;
        Ok(explanation)
    }

    /// If the lock's holder is blocked too, follows the wait-for chain to the root blocker.
    pub(super) async fn explain_locks(&self, view: &ClusterView, explanation: &mut Explanation) {
        let Explanation { known, diagnosis, .. } = &*explanation;
        if let Some(known) = known
            && diagnosis.cause == "lock_held"
            && let Some(further) = self.follow_locks(view, known, diagnosis).await
        {
            explanation.diagnosis = further;
        }
    }

    /// Asks the nodes for a transaction.
    pub(super) async fn find(
        &self,
        view: &ClusterView,
        transaction: TransactionId,
    ) -> Result<Option<v1::TransactionStatus>, OperatorError> {
        let request = v1::GetTransactionsRequest {
            transaction: transaction.to_string(),
            ..Default::default()
        };
        // Queries the leader first: followers do not know what the members wait for.
        let leader = view.leader();
        let others = view.answering().map(|(node, _)| node);
        let others = others.filter(|node| leader.is_none_or(|leader| leader.id != node.id));
        let asked = leader.into_iter().chain(others).map(|node| {
            let (node, request) = (view.operator(node), request.clone());
            async move { node?.transactions(request).await }
        });
        combine(join_all(asked).await, leader.is_some())
    }
}

/// Combines the nodes' answers about a transaction. If there is a leader, its answer comes first.
fn combine(
    answers: Vec<Result<v1::GetTransactionsReply, OperatorError>>,
    has_leader: bool,
) -> Result<Option<v1::TransactionStatus>, OperatorError> {
    // While there is a leader, only its answer can establish that there is no such transaction.
    let needed = if has_leader { 1 } else { answers.len() };
    let is_conclusive = answers.iter().take(needed).any(Result::is_ok);
    let (mut found, mut failed) = (BTreeMap::new(), None);
    for answer in answers {
        match answer {
            Ok(reply) => {
                for known in reply.transactions {
                    merge(&mut found, known);
                }
            }
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    match (found.into_values().next(), failed) {
        (None, Some(error)) if !is_conclusive => Err(error),
        (known, _) => Ok(known),
    }
}

impl Explanation {
    pub(super) fn new(
        view: &ClusterView,
        participants: &[v1::ParticipantStatus],
        transaction: TransactionId,
        known: Option<v1::TransactionStatus>,
    ) -> Self {
        Self {
            transaction,
            diagnosis: diagnose(view, participants, known.as_ref()),
            known,
            client: None,
        }
    }

    /// As text, for people.
    pub fn text(&self) -> String {
        let made = self.transaction.timestamp().date();
        let mut text = format!("transaction  {}, made {made}\n", self.transaction);
        // Writing to a string does not fail.
        if let Some(client) = &self.client {
            let _ = writeln!(text, "client       {client}");
        }
        if let Some(known) = &self.known {
            let _ = writeln!(text, "state        {}", state(known));
            if let Some(reason) = abort_reason(known) {
                let _ = writeln!(text, "reason       {reason}");
            }
            for member in &known.members {
                let _ = writeln!(text, "member       {}", describe(known, member));
            }
        }
        let Diagnosis {
            explanation, remedy, ..
        } = &self.diagnosis;
        let _ = writeln!(text, "cause        {explanation}\nremedy       {remedy}");
        text
    }

    /// As one JSON object, for programs.
    pub fn json(&self) -> String {
        format!("{}\n", self.object())
    }

    pub(super) fn object(&self) -> Value {
        let Diagnosis {
            cause,
            explanation,
            remedy,
        } = &self.diagnosis;
        json!({
            "transaction": self.transaction.to_string(),
            "client": self.client,
            "cause": cause,
            "explanation": explanation,
            "remedy": remedy,
            "known": self.known.as_ref().map(object),
        })
    }

    /// The [`object`](Self::object) with state and members as text.
    pub(super) fn object_with_texts(&self) -> Value {
        let mut object = self.object();
        if let Some(known) = &self.known {
            let members = known.members.iter().map(|member| describe(known, member));
            object["state"] = json!(state(known));
            object["members"] = json!(members.collect::<Vec<_>>());
        }
        object
    }
}

fn describe(known: &v1::TransactionStatus, member: &v1::MemberStatus) -> String {
    use member_status::State as Member;
    let since = format_age(member.since_ms);
    let state = match member.state() {
        Member::Unspecified if known.state() == State::InDoubt => "has not inquired".to_owned(),
        Member::Unspecified => member_state(member),
        Member::NotVoted => "has not voted".to_owned(),
        Member::NotAsked => "is not asked yet".to_owned(),
        Member::VotedYes => format!("voted Yes {since} ago"),
        Member::VotedReadOnly => format!("voted ReadOnly {since} ago"),
        Member::VotedNo => format!("voted No {since} ago"),
        Member::InDoubt => format!("has promised, and inquired {since} ago"),
        Member::Unacknowledged => "has not acknowledged the decision".to_owned(),
        Member::Finished => "has finished".to_owned(),
    };
    let mut text = format!("{} {state}", member.participant);
    // Writing to a string does not fail.
    if let Some(branch) = &member.branch {
        let _ = write!(text, ", {}", branch_state(branch));
        if let Some(holder) = branch.lock_holders.first() {
            let _ = write!(text, ", waits for a lock held by {}", describe_holder(holder));
        }
    }
    if member.failed_calls > 0 {
        let _ = write!(
            text,
            ", {} failed: {}",
            format_count(member.failed_calls.into(), "call", "calls"),
            member.last_error
        );
    }
    text
}

/// The member's report about its branch, in words.
fn branch_state(branch: &v1::BranchStatus) -> String {
    use branch_status::State as Branch;
    match branch.state() {
        Branch::Unspecified => "in a state unknown to this version".to_owned(),
        Branch::Unknown => "has no active branch".to_owned(),
        Branch::Executing => format!(
            "has been executing its operation for {}",
            format_age(branch.since_ms)
        ),
        Branch::Joined => "has joined and awaits Prepare".to_owned(),
        Branch::Promised => "has promised".to_owned(),
        Branch::Applying => "applies the decision".to_owned(),
        Branch::SetAside => format!("set its branch aside {} ago", format_age(branch.since_ms)),
        Branch::Finished => "has finished".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reply in which a member has not acknowledged the decision after this many failed calls.
    fn completing(failed_calls: u32) -> Result<v1::GetTransactionsReply, OperatorError> {
        let member = v1::MemberStatus {
            state: member_status::State::Unacknowledged.into(),
            failed_calls,
            ..Default::default()
        };
        let known = v1::TransactionStatus {
            state: State::Completing.into(),
            members: vec![member],
            ..Default::default()
        };
        Ok(v1::GetTransactionsReply {
            transactions: vec![known],
            ..Default::default()
        })
    }

    #[test]
    fn the_answer_of_the_leader_has_precedence() {
        let nothing = || Ok(v1::GetTransactionsReply::default());
        let silent = || Err(OperatorError::NoLeader);
        let known = combine(vec![completing(7), completing(0)], true).unwrap();
        assert_eq!(known.unwrap().members[0].failed_calls, 7);
        // If the leader does not answer, another node's report is used.
        assert!(combine(vec![silent(), completing(0)], true).unwrap().is_some());
        for (answers, has_leader, is_unknown) in [
            (vec![nothing(), silent()], true, true),
            (vec![silent(), nothing()], true, false),
            (vec![silent(), nothing()], false, true),
            (vec![silent(), silent()], false, false),
        ] {
            let known = combine(answers, has_leader);
            assert_eq!(known.is_ok_and(|known| known.is_none()), is_unknown);
        }
    }
}
