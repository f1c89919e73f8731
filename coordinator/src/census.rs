//! Counts waiting transactions by what they wait for.
//!
//! The leader counts, because a list of a million undelivered aborts is too long to send.

use std::collections::BTreeMap;
use std::time::Duration;

use unanimo_proto::v1::census::{Awaited, Group};
use unanimo_proto::v1::{self, member_status, outcome::Outcome};

/// A transaction that waits longer than this is stuck: operators should look at it.
pub(crate) const STUCK: Duration = Duration::from_secs(2);
/// A transaction that waits longer than this needs attention. Participants report stuck branches after the
/// same time.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(10);

/// A count in progress.
#[derive(Default)]
pub(crate) struct WaitCounter {
    count: u64,
    oldest_ms: u64,
    stuck: u64,
    groups: BTreeMap<(Awaited, String), Group>,
    examples: BTreeMap<Awaited, Vec<String>>,
}

impl WaitCounter {
    /// Counts a [stuck](STUCK) transaction.
    pub(crate) fn add(&mut self, known: &v1::TransactionStatus) {
        let mut members: Vec<&str> = awaited(known);
        let kind = match known
            .outcome
            .as_ref()
            .and_then(|outcome| outcome.outcome.as_ref())
        {
            Some(Outcome::Committed(_)) => Awaited::Commit,
            Some(Outcome::Aborted(_)) => Awaited::Abort,
            None if members.is_empty() || known.state() == v1::transaction_status::State::Deciding => {
                members = vec![""];
                Awaited::Decision
            }
            None => Awaited::Vote,
        };
        self.stuck += 1;
        // Each example costs the page a call to its members. Votes get most, because they may wait for locks.
        let examples = self.examples.entry(kind).or_default();
        if examples.len() < if kind == Awaited::Vote { 8 } else { 3 } {
            examples.push(known.transaction.clone());
        }
        if Duration::from_millis(known.since_ms) < LONG_WAIT {
            return;
        }
        self.count += 1;
        self.oldest_ms = self.oldest_ms.max(known.since_ms);
        for member in members {
            let group = self
                .groups
                .entry((kind, member.to_owned()))
                .or_insert_with(|| Group {
                    awaited: kind.into(),
                    participant: member.to_owned(),
                    ..Default::default()
                });
            group.count += 1;
            if known.since_ms > group.oldest_ms {
                (group.oldest_ms, group.oldest_transaction) = (known.since_ms, known.transaction.clone());
            }
        }
    }

    pub(crate) fn census(&self, is_complete: bool, age: Duration) -> v1::Census {
        v1::Census {
            count: self.count,
            oldest_ms: self.oldest_ms,
            groups: self.groups.values().cloned().collect(),
            stuck: self.stuck,
            examples: self.examples.values().flatten().cloned().collect(),
            is_complete,
            age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

/// The members that the transaction waits for.
pub(crate) fn awaited(known: &v1::TransactionStatus) -> Vec<&str> {
    let awaited = known.members.iter().filter(|member| is_awaited(member));
    awaited.map(|member| member.participant.as_str()).collect()
}

pub(crate) fn is_awaited(member: &v1::MemberStatus) -> bool {
    use member_status::State;
    matches!(member.state(), State::NotVoted | State::Unacknowledged)
}
