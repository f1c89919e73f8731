//! The branches of the participant's current run, in memory.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use unanimo_participant::TransactionId;

use crate::connections::session::Session;

/// A branch that may have locks or changes at the server.
pub(crate) enum Branch {
    /// Operations have run in its SQL transaction, which is open.
    Open(Session),
    /// The SQL transaction is open, and its session has the locks of these branches in the shared journal.
    Held(Session, Vec<TransactionId>),
    /// A call is running on the connection with this id.
    Working(u32),
    /// A call has ended without a result: it was dropped, panicked, timed out, or lost its connection. The
    /// server may still execute the last statement, such as a commit or `XA PREPARE`, on the connection with
    /// this id.
    Interrupted(u32),
    /// The branch has voted Yes. An XA branch stays on the connection that prepared it until other operations
    /// need that connection.
    Promised(Option<Session>),
    /// A promise that is being rolled back. The server may have completed the rollback already.
    RollingBack(Option<Session>),
    /// An earlier run has prepared the branch, and may have rolled it back without a durable record.
    FromEarlierRun,
}

/// The branches of the current run.
#[derive(Clone, Default)]
pub(crate) struct Branches(Arc<Mutex<HashMap<TransactionId, Branch>>>);

/// Drop guard of a running call: flags the branch as interrupted if it is dropped before
/// [`finish`](Self::finish).
pub(crate) struct Call {
    branches: Branches,
    transaction: TransactionId,
    connection: Option<u32>,
}

impl Branches {
    /// Records that a call runs for the branch, on the connection with this id.
    pub(crate) fn call(&self, transaction: TransactionId, connection: u32) -> Call {
        self.lock().insert(transaction, Branch::Working(connection));
        Call {
            branches: self.clone(),
            transaction,
            connection: Some(connection),
        }
    }

    /// Takes the open SQL transaction of a branch.
    pub(crate) fn take_open(&self, transaction: TransactionId) -> Option<Session> {
        let mut branches = self.lock();
        match branches.remove(&transaction)? {
            Branch::Open(session) => Some(session),
            other => {
                branches.insert(transaction, other);
                None
            }
        }
    }

    /// Takes the open SQL transaction of a branch with the branches that it has locked.
    pub(crate) fn take_held(&self, transaction: TransactionId) -> Option<(Session, Vec<TransactionId>)> {
        let mut branches = self.lock();
        match branches.remove(&transaction)? {
            Branch::Held(session, locked) => Some((session, locked)),
            other => {
                branches.insert(transaction, other);
                None
            }
        }
    }

    /// Takes the connection that has prepared a branch.
    pub(crate) fn take_prepared(&self, transaction: TransactionId) -> Option<Session> {
        match self.lock().get_mut(&transaction)? {
            Branch::Promised(session) | Branch::RollingBack(session) => session.take(),
            _ => None,
        }
    }

    /// Takes the connection of an arbitrary prepared branch.
    pub(crate) fn take_any_prepared(&self) -> Option<Session> {
        let mut branches = self.lock();
        branches.values_mut().find_map(|branch| match branch {
            Branch::Promised(session) => session.take(),
            _ => None,
        })
    }

    /// Adds a promise of an earlier run.
    pub(crate) fn insert_earlier(&self, transaction: TransactionId) {
        let mut branches = self.lock();
        branches.entry(transaction).or_insert(Branch::FromEarlierRun);
    }

    /// Notes that a promise is being rolled back, so that the sweep does not report it as lost.
    pub(crate) fn expect_rollback(&self, transaction: TransactionId) {
        if let Some(branch) = self.lock().get_mut(&transaction)
            && let Branch::Promised(session) = branch
        {
            *branch = Branch::RollingBack(session.take());
        }
    }

    pub(crate) fn remove(&self, transaction: TransactionId) {
        self.lock().remove(&transaction);
    }

    /// The connection id, if the branch was interrupted.
    pub(crate) fn interrupted(&self, transaction: TransactionId) -> Option<u32> {
        match self.lock().get(&transaction)? {
            Branch::Interrupted(connection) => Some(*connection),
            _ => None,
        }
    }

    /// The branch whose call runs on the connection with this id.
    pub(crate) fn working_on(&self, connection: u32) -> Option<TransactionId> {
        let found = self.filter(|branch| matches!(branch, Branch::Working(own) if *own == connection));
        found.first().copied()
    }

    /// The branch that keeps its locks on the connection with this id, between two calls.
    pub(crate) fn resting_on(&self, connection: u32) -> Option<TransactionId> {
        let found = self.filter(|branch| match branch {
            Branch::Open(session) | Branch::Promised(Some(session)) => session.connection_id() == connection,
            _ => false,
        });
        found.first().copied()
    }

    /// All interrupted branches.
    pub(crate) fn all_interrupted(&self) -> Vec<TransactionId> {
        self.filter(|branch| matches!(branch, Branch::Interrupted(_)))
    }

    /// The promises of this run that are not being rolled back.
    pub(crate) fn promised(&self) -> Vec<TransactionId> {
        self.filter(|branch| matches!(branch, Branch::Promised(_)))
    }

    pub(crate) fn is_known(&self, transaction: TransactionId) -> bool {
        self.lock().contains_key(&transaction)
    }

    fn filter(&self, holds: impl Fn(&Branch) -> bool) -> Vec<TransactionId> {
        let branches = self.lock();
        let matching = branches.iter().filter(|(_, branch)| holds(branch));
        matching.map(|(transaction, _)| *transaction).collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<TransactionId, Branch>> {
        self.0.lock()
    }
}

impl Call {
    /// Ends the call, and stores the new state of the branch. Pass `None` if the branch has neither locks nor
    /// changes.
    pub(crate) fn finish(mut self, branch: Option<Branch>) {
        self.connection = None;
        match branch {
            Some(branch) => drop(self.branches.lock().insert(self.transaction, branch)),
            None => self.branches.remove(self.transaction),
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            let interrupted = Branch::Interrupted(connection);
            self.branches.lock().insert(self.transaction, interrupted);
        }
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;

    #[test]
    fn a_promise_that_is_being_rolled_back_is_not_reported_as_lost() {
        let branches = Branches::default();
        let promise = TransactionId::new(Timestamp::from_unix_ms(1), 1);
        branches.call(promise, 1).finish(Some(Branch::Promised(None)));
        assert_eq!(branches.promised(), [promise]);
        branches.expect_rollback(promise);
        assert!(branches.is_known(promise));
        assert!(branches.promised().is_empty());
    }
}
