//! Follows the wait-for graph of transactions, and finds distributed deadlocks, which no single database
//! detects.

use unanimo_core::TransactionId;
use unanimo_proto::v1::{self, lock_holder::Holder};

use super::ClusterOperator;
use super::diagnosis::Diagnosis;
use super::transactions::is_awaited;
use super::view::ClusterView;

/// Maximum number of wait-for edges to follow. Looking up each transaction costs a call to every node.
const MAX_CHAIN_LENGTH: usize = 8;

impl ClusterOperator {
    /// Extends a `lock_held` diagnosis by following the lock holders until the chain ends or forms a
    /// deadlock. None if the lock's holder waits for no other transaction.
    pub(super) async fn follow_locks(
        &self,
        view: &ClusterView,
        first: &v1::TransactionStatus,
        diagnosis: &Diagnosis,
    ) -> Option<Diagnosis> {
        let mut chain = vec![first.transaction.clone()];
        let mut next = blocker(first);
        while let Some(holder) = next {
            if let Some(index) = chain.iter().position(|waiting| *waiting == holder) {
                return Some(deadlock(diagnosis, &chain[index..]));
            }
            let known = match holder.parse::<TransactionId>() {
                Ok(holder) if chain.len() < MAX_CHAIN_LENGTH => self.find(view, holder).await.ok().flatten(),
                Ok(_) | Err(_) => None,
            };
            next = known.as_ref().and_then(blocker);
            chain.push(holder);
        }
        match chain.as_slice() {
            [_, between @ .., last] if !between.is_empty() => Some(Diagnosis::new(
                diagnosis.cause,
                format!(
                    "{}; that transaction waits for a lock, too, and the chain of {} waits leads to transaction {last}",
                    diagnosis.explanation,
                    chain.len() - 1
                ),
                format!("run `unanimo why {last}`"),
            )),
            _ => None,
        }
    }
}

/// The transaction that holds the awaited lock, if the diagnosis names it.
fn blocker(known: &v1::TransactionStatus) -> Option<String> {
    let awaited = known.members.iter().filter(|member| is_awaited(member));
    let mut holders = awaited.filter_map(|member| member.branch.as_ref()?.lock_holders.first());
    // Of several members that wait for locks, the diagnosis names the last one.
    match &holders.next_back()?.holder {
        Some(Holder::Transaction(transaction)) => Some(transaction.clone()),
        Some(Holder::Other(_)) | None => None,
    }
}

/// Diagnoses a deadlock, which lasts until the voting deadline of one of its transactions.
fn deadlock(diagnosis: &Diagnosis, cycle: &[String]) -> Diagnosis {
    // The youngest transaction has the least work to repeat.
    let youngest = cycle.iter().max().map_or("", String::as_str);
    let abort =
        format!("abort {youngest} (`unanimo abort {youngest} --reason TEXT`), or wait for its deadline");
    let (explanation, remedy) = match cycle {
        [_] => (
            format!(
                "{}, and {youngest} waits for its own lock: two of its members change the same data",
                diagnosis.explanation
            ),
            format!("{abort}. Make both changes in one service"),
        ),
        _ => (
            format!(
                "{}, and these transactions wait for each other: {}",
                diagnosis.explanation,
                cycle.join(", ")
            ),
            format!("{abort}. Make all transactions acquire their locks in one order"),
        ),
    };
    Diagnosis::new("deadlock", explanation, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deadlock_victim_is_the_youngest() {
        let diagnosis = Diagnosis::new("lock_held", "bank waits for a lock that transaction b holds", "");
        let cycle = ["b", "c", "a"].map(str::to_owned);
        for (cycle, youngest, advice) in [(&cycle[..], "c", "one order"), (&cycle[..1], "b", "one service")] {
            let Diagnosis { cause, remedy, .. } = deadlock(&diagnosis, cycle);
            assert_eq!(cause, "deadlock");
            assert!(
                remedy.starts_with(&format!("abort {youngest} ")) && remedy.contains(advice),
                "{remedy}"
            );
        }
    }
}
