//! Why a transaction waits for one of its members.

use unanimo_proto::v1::{self, branch_status, lock_holder::Holder};
use unanimo_proto::v1::{participant_status::Health, transaction_status::State};

use super::Diagnosis;
use crate::commands::cluster::transactions::{abort_reason, decided};
use crate::commands::text::format_age;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// The member may only be slow.
    Slow,
    /// The member waits for a lock.
    Blocked,
    Failing,
    /// The transaction waits until an operator acts.
    Stuck,
}

/// `health` is the leader's view of the member.
pub(super) fn of_member(
    known: &v1::TransactionStatus,
    member: &v1::MemberStatus,
    health: Option<&v1::ParticipantStatus>,
) -> (Severity, Diagnosis) {
    needs_operator(known, member)
        .map(|diagnosis| (Severity::Stuck, diagnosis))
        .or_else(|| {
            member
                .branch
                .as_ref()
                .and_then(|branch| of_branch(known, member, branch))
        })
        .or_else(|| of_errors(known, member, health).map(|diagnosis| (Severity::Failing, diagnosis)))
        .unwrap_or_else(|| (Severity::Slow, of_silence(known, member)))
}

fn needs_operator(known: &v1::TransactionStatus, member: &v1::MemberStatus) -> Option<Diagnosis> {
    use branch_status::State as Branch;
    let name = &member.participant;
    // The participant's own report overrides an earlier error, because a wrong diagnosis does harm: its
    // remedy, a manual change, would double the effects of a branch that is not set aside.
    let is_set_aside = match member.branch.as_ref().map(v1::BranchStatus::state) {
        Some(Branch::SetAside) => true,
        None | Some(Branch::Unspecified | Branch::Unknown) => {
            known.state() != State::Voting && member.error_reason == "BAD_STATE"
        }
        Some(_) => false,
    };
    if is_set_aside {
        let reported = member.branch.as_ref().map(|branch| &branch.last_error);
        let error = reported
            .filter(|error| !error.is_empty())
            .unwrap_or(&member.last_error);
        return Some(Diagnosis::new(
            "branch_set_aside",
            format!(
                "{name} cannot apply the decision, because its prepared work is missing or changed, for example after a manual \
                 rollback: {error}"
            ),
            format!(
                "the transaction is {}: correct the data of {name} accordingly, then run `unanimo settle {} --participant {name} \
                 --reason TEXT`; see docs/operations/runbook.md, \"Branches changed by hand\"",
                decided(known),
                known.transaction
            ),
        ));
    }
    (member.error_reason == "VIOLATION").then(|| {
        Diagnosis::new(
            "decision_refused",
            format!("{name} refuses the decision as a protocol violation: {}", member.last_error),
            "find out what was restored before you restart anything. After the loss of a cluster, a member that only read may refuse a \
             commit, which is harmless; a member that wrote has lost its promise. See docs/operations/runbook.md, \"Alarms\"",
        )
    })
}

/// The diagnosis from the participant's own report. None if the report explains nothing.
fn of_branch(
    known: &v1::TransactionStatus,
    member: &v1::MemberStatus,
    branch: &v1::BranchStatus,
) -> Option<(Severity, Diagnosis)> {
    let (name, deadline) = (&member.participant, deadline(known));
    if let Some(holder) = branch.lock_holders.first() {
        let remedy = match &holder.holder {
            Some(Holder::Transaction(blocker)) => format!("run `unanimo why {blocker}`{deadline}"),
            Some(Holder::Other(_)) | None => {
                format!("terminate the lock holder, or wait for it to release the lock{deadline}")
            }
        };
        let explanation = format!("{name} waits for a lock that {} holds", describe_holder(holder));
        return Some((
            Severity::Blocked,
            Diagnosis::new("lock_held", explanation, remedy),
        ));
    }
    if !branch.last_error.is_empty() {
        let work = match &known.outcome {
            Some(_) => "apply the decision",
            None => "restore its prepared branch",
        };
        let explanation = format!("{name} cannot yet {work}: {}", branch.last_error);
        let remedy = format!(
            "fix the cause of the error, for example in the database of {name}; {name} retries automatically"
        );
        return Some((
            Severity::Failing,
            Diagnosis::new("resource_unavailable", explanation, remedy),
        ));
    }
    let work = match branch.state() {
        branch_status::State::Executing => "executing its operation",
        branch_status::State::Applying => "applying the decision",
        _ => return None,
    };
    let explanation = format!(
        "{name} has been {work} for {} without an answer",
        format_age(branch.since_ms)
    );
    let remedy =
        format!("check what delays {name}, such as a slow query or a call to another service{deadline}");
    Some((
        Severity::Slow,
        Diagnosis::new("slow_participant", explanation, remedy),
    ))
}

/// Diagnoses the last failed call of this transaction. Failed calls of other transactions count too, if they
/// explain the wait.
fn of_errors(
    known: &v1::TransactionStatus,
    member: &v1::MemberStatus,
    health: Option<&v1::ParticipantStatus>,
) -> Option<Diagnosis> {
    let (name, deadline) = (&member.participant, deadline(known));
    let (failure, error) = match (member.failure(), health) {
        (Health::Unspecified, Some(health)) if explains(health, known, member) => {
            (health.health(), health.last_error.as_str())
        }
        (failure, _) => (failure, member.last_error.as_str()),
    };
    match failure {
        // A participant that describes its branch is reachable again. A timeout does not prove an outage,
        // because the operation may just be slow.
        Health::Unavailable if member.branch.is_none() && !error.starts_with("DeadlineExceeded") => {
            let if_gone = abort_reason(known).map_or_else(String::new, |_| {
                format!(
                    "; if it is permanently gone, run `unanimo settle {} --participant {name} --reason TEXT`",
                    known.transaction
                )
            });
            Some(Diagnosis::new(
                "participant_unavailable",
                format!("{name} cannot be reached: {error}"),
                format!("start {name}, or correct its address or the network{deadline}{if_gone}"),
            ))
        }
        Health::Errors | Health::FaultyReplies => Some(Diagnosis::new(
            "participant_errors",
            format!("{name} answers with errors: {error}"),
            format!("read the log of {name}{deadline}"),
        )),
        Health::Unavailable | Health::NoVote | Health::Answering | Health::Unspecified => None,
    }
}

/// Whether failed calls of other transactions explain why `known` waits. While calls fail, the coordinator's
/// circuit breaker holds back decisions, and admission the vote requests to an unreachable member.
fn explains(
    health: &v1::ParticipantStatus,
    known: &v1::TransactionStatus,
    member: &v1::MemberStatus,
) -> bool {
    let is_unreachable = health.health() == Health::Unavailable;
    member.branch.is_none() && (is_unreachable || known.state() != State::Voting)
}

fn of_silence(known: &v1::TransactionStatus, member: &v1::MemberStatus) -> Diagnosis {
    let name = &member.participant;
    Diagnosis::new(
        "slow_participant",
        format!("{name} has not answered for {}", format_age(known.since_ms)),
        format!(
            "check whether {name} is blocked, for example by database locks or a paused process{}",
            deadline(known)
        ),
    )
}

/// Suffix for a remedy that states the time left until the voting deadline. Empty unless the transaction is
/// voting.
fn deadline(known: &v1::TransactionStatus) -> String {
    match known.state() {
        State::Voting => format!(
            "; the transaction aborts in {} unless it votes",
            format_age(known.remaining_ms)
        ),
        _ => String::new(),
    }
}

/// The holder of a lock, in words.
pub(in crate::commands::cluster) fn describe_holder(holder: &v1::LockHolder) -> String {
    match &holder.holder {
        Some(Holder::Transaction(transaction)) => format!("transaction {transaction}"),
        Some(Holder::Other(text)) => text.clone(),
        None => "a holder unknown to this version".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::branch_status::State as Branch;
    use super::*;

    fn known(state: State) -> v1::TransactionStatus {
        v1::TransactionStatus {
            transaction: "t".to_owned(),
            state: state.into(),
            remaining_ms: 7000,
            ..Default::default()
        }
    }

    fn failed(failure: Health, reason: &str) -> v1::MemberStatus {
        v1::MemberStatus {
            participant: "bank".to_owned(),
            failure: failure.into(),
            last_error: format!("{reason}: x"),
            error_reason: reason.to_owned(),
            ..Default::default()
        }
    }

    fn described(state: Branch, last_error: &str, holder: Option<Holder>) -> v1::MemberStatus {
        let holders = holder
            .into_iter()
            .map(|holder| v1::LockHolder { holder: Some(holder) });
        v1::MemberStatus {
            branch: Some(v1::BranchStatus {
                state: state.into(),
                since_ms: 3000,
                lock_holders: holders.collect(),
                last_error: last_error.to_owned(),
            }),
            // A stale error from an earlier outage.
            ..failed(Health::Unavailable, "Unavailable")
        }
    }

    #[test]
    fn each_member_state_has_its_cause() {
        let blocker = || Some(Holder::Transaction("earlier".to_owned()));
        let session = || Some(Holder::Other("psql".to_owned()));
        let cases = [
            (
                State::Voting,
                failed(Health::Unavailable, "Unavailable"),
                "participant_unavailable",
            ),
            (
                State::Voting,
                failed(Health::Unavailable, "DeadlineExceeded"),
                "slow_participant",
            ),
            (
                State::Voting,
                failed(Health::Errors, "OVERLOADED"),
                "participant_errors",
            ),
            (
                State::Voting,
                failed(Health::Errors, "BAD_STATE"),
                "participant_errors",
            ),
            (State::Voting, failed(Health::Unspecified, ""), "slow_participant"),
            (
                State::Voting,
                described(Branch::Executing, "", None),
                "slow_participant",
            ),
            (
                State::Voting,
                described(Branch::Executing, "", blocker()),
                "lock_held",
            ),
            (
                State::Voting,
                described(Branch::Executing, "", session()),
                "lock_held",
            ),
            (
                State::Completing,
                described(Branch::Applying, "no disk", None),
                "resource_unavailable",
            ),
            (
                State::Completing,
                described(Branch::SetAside, "gone", None),
                "branch_set_aside",
            ),
            (
                State::Completing,
                v1::MemberStatus {
                    // An operator has retried the branch.
                    error_reason: "BAD_STATE".to_owned(),
                    ..described(Branch::Applying, "", None)
                },
                "slow_participant",
            ),
            (
                State::Completing,
                failed(Health::Errors, "BAD_STATE"),
                "branch_set_aside",
            ),
            (
                State::Completing,
                failed(Health::Errors, "VIOLATION"),
                "decision_refused",
            ),
        ];
        for (state, member, cause) in cases {
            let (_, diagnosis) = of_member(&known(state), &member, None);
            assert_eq!(diagnosis.cause, cause, "{diagnosis:?}");
            assert!(diagnosis.explanation.contains("bank"), "{diagnosis:?}");
        }
        let (_, diagnosis) = of_member(
            &known(State::Voting),
            &described(Branch::Executing, "", blocker()),
            None,
        );
        assert_eq!(
            diagnosis.remedy,
            "run `unanimo why earlier`; the transaction aborts in 7s unless it votes"
        );
    }

    #[test]
    fn the_remedy_for_a_refused_commit_distinguishes_a_reader_from_a_lost_promise() {
        let member = failed(Health::Errors, "VIOLATION");
        let (_, diagnosis) = of_member(&known(State::Completing), &member, None);
        for part in ["only read", "lost its promise", "\"Alarms\""] {
            assert!(diagnosis.remedy.contains(part), "{diagnosis:?}");
        }
    }

    #[test]
    fn errors_of_other_transactions_count_only_if_they_delay_this_one() {
        let silent = failed(Health::Unspecified, "");
        let described = v1::MemberStatus {
            branch: described(Branch::Promised, "", None).branch,
            ..silent.clone()
        };
        for (health, state, member, cause) in [
            (
                Health::Unavailable,
                State::Voting,
                &silent,
                "participant_unavailable",
            ),
            (Health::Errors, State::Voting, &silent, "slow_participant"),
            (Health::Errors, State::Completing, &silent, "participant_errors"),
            (
                Health::Unavailable,
                State::Completing,
                &described,
                "slow_participant",
            ),
        ] {
            let others = v1::ParticipantStatus {
                health: health.into(),
                ..Default::default()
            };
            let (_, diagnosis) = of_member(&known(state), member, Some(&others));
            assert_eq!(diagnosis.cause, cause, "{health:?}, {state:?}");
        }
    }
}
