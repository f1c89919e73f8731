//! R12: a key stays bound to one transaction until that transaction is closed. Until then, no retry of its
//! request gets a mismatch.

use std::collections::BTreeMap;

use unanimo_core::{RequestHash, TransactionId};

use crate::event::{Conclusion, Event};
use crate::invariants::{History, Invariant, Verdict};
use crate::message::RefusalReason;
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(crate) struct IdempotentInitiators {
    /// The last reported outcome of each key, by [`Key::owned`](crate::idempotency_key::Key::owned).
    reported: BTreeMap<(u64, bool), ReportedOutcome>,
}

#[derive(Debug)]
struct ReportedOutcome {
    transaction: TransactionId,
    request_hash: Option<RequestHash>,
    at: Time,
}

impl Invariant for IdempotentInitiators {
    const NAME: &'static str = "R12 idempotent initiators";

    fn observe(&mut self, history: &History, event: &Event<'_>, now: Time) -> Verdict {
        let Event::Concluded {
            since,
            transaction,
            request_hash,
            key: Some(key),
            conclusion,
            ..
        } = event
        else {
            return Ok(());
        };
        let reported = ReportedOutcome {
            transaction: *transaction,
            request_hash: *request_hash,
            at: now,
        };
        match conclusion {
            Conclusion::Committed | Conclusion::Aborted => {
                match self.reported.insert(key.owned(), reported) {
                    Some(before)
                        if before.transaction != *transaction
                            && !history.is_closed(before.transaction.min(*transaction)) =>
                    {
                        Err("the same key was reported with another transaction".to_owned())
                    }
                    _ => Ok(()),
                }
            }
            Conclusion::Refused(RefusalReason::Mismatch) => match self.reported.get(&key.owned()) {
                Some(before)
                    if before.request_hash == *request_hash
                        && before.at < *since
                        && !history.is_closed(before.transaction) =>
                {
                    Err("the request that the key is bound to was refused as a mismatch".to_owned())
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}
