//! The leader's [census](crate::census) of waiting transactions: how it is read, and its words.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;
use unanimo_proto::v1::census::{Awaited, Group};
use unanimo_proto::v1::{self, Census};

use super::{Operator, OperatorError};
use crate::census::{LONG_WAIT, STUCK};
use crate::commands::text::{format_age, format_count};

/// Asks the leader until its count is complete, or `patience` has passed.
pub(super) async fn read_census(leader: &Operator, patience: Duration) -> Result<Census, OperatorError> {
    let deadline = Instant::now() + patience;
    let request = v1::GetTransactionsRequest {
        census: true,
        ..Default::default()
    };
    while let Some(census) = leader.transactions(request.clone()).await?.census {
        if census.is_complete || Instant::now() >= deadline {
            return Ok(census);
        }
    }
    let address = leader.address().to_owned();
    Err(OperatorError::Unsupported { address })
}

/// None if no transaction has waited for long.
pub(super) fn problem(census: &Census) -> Option<String> {
    // While a page is open, the leader reuses a long count.
    let counted = match Duration::from_millis(census.age_ms) > STUCK {
        true => format!(" (counted {} ago)", format_age(census.age_ms)),
        false => String::new(),
    };
    (census.count > 0).then(|| {
        format!(
            "transactions that have waited for over {LONG_WAIT:?}: {}{}, the oldest for {}{counted}. `unanimo transactions \
             --stuck` lists them, and `unanimo why ID` names the cause",
            at_least(census),
            census.count,
            format_age(census.oldest_ms)
        )
    })
}

pub(super) fn at_least(census: &Census) -> &'static str {
    if census.is_complete { "" } else { "at least " }
}

/// A group in words, such as `3 commits for bank, the oldest for 12s: ID`.
pub(super) fn describe_group(census: &Census, group: &Group) -> String {
    let (one, many, whom) = match group.awaited() {
        Awaited::Commit => ("commit", "commits", group.participant.clone()),
        Awaited::Abort => ("abort", "aborts", group.participant.clone()),
        Awaited::Vote => (
            "transaction",
            "transactions",
            format!("the vote of {}", group.participant),
        ),
        Awaited::Decision | Awaited::Unspecified => ("transaction", "transactions", "a decision".to_owned()),
    };
    format!(
        "{}{} for {whom}, the oldest for {}: {}",
        at_least(census),
        format_count(group.count, one, many),
        format_age(group.oldest_ms),
        group.oldest_transaction
    )
}

pub(super) fn object(census: &Census) -> Value {
    let groups = census.groups.iter().map(|group| {
        json!({
            "awaited": group.awaited().as_str_name().to_lowercase(),
            "participant": Some(&group.participant).filter(|name| !name.is_empty()),
            "count": group.count,
            "oldest_ms": group.oldest_ms,
            "oldest_transaction": group.oldest_transaction,
        })
    });
    json!({
        "count": census.count,
        "is_complete": census.is_complete,
        "oldest_seconds": census.oldest_ms / 1000,
        "age_ms": census.age_ms,
        "groups": groups.collect::<Vec<_>>(),
    })
}
