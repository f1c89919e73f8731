//! The branches of the participant's current run, in memory.

use std::collections::HashMap;

use parking_lot::{Mutex, MutexGuard};
use unanimo_participant::TransactionId;
use unanimo_sql::postgres::driver::Driver;

use super::session::Session;

/// A branch that may have locks or changes at the server.
pub(crate) enum Branch<D: Driver> {
    /// Operations have run in its SQL transaction, which is open.
    Open(Session<D>),
    /// A call is running on the connection with this `application_name`.
    Working(String),
    /// A call is running, as in [`Working`](Self::Working), and the record of the promise is in the shared
    /// journal, or is being written.
    Recorded(String),
    /// A call was interrupted: it was dropped, panicked, timed out, or lost its connection. The server may
    /// still execute the last statement of the connection with this `application_name`, such as `PREPARE
    /// TRANSACTION`.
    Interrupted(String),
    /// An [`Interrupted`](Self::Interrupted) branch whose rollback has begun, and is not confirmed.
    Aborting(String),
    /// The server has prepared the branch, and the vote is Yes.
    Promised,
    /// An earlier run has prepared the branch, or the branch is being rolled back. The participant's journal
    /// shows whether there is a promise.
    Earlier,
}

/// The branches of the current run.
pub(crate) struct Branches<D: Driver>(Mutex<HashMap<TransactionId, Branch<D>>>);

/// A running call. If it is dropped before [`finish`](Self::finish), the branch is interrupted.
pub(crate) struct Call<'a, D: Driver> {
    branches: &'a Branches<D>,
    transaction: TransactionId,
    is_finished: bool,
}

impl<D: Driver> Default for Branches<D> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<D: Driver> Branches<D> {
    /// Records that a call runs for the branch, on the connection with this `application_name`.
    pub(crate) fn call(&self, transaction: TransactionId, application: String) -> Call<'_, D> {
        self.lock().insert(transaction, Branch::Working(application));
        Call {
            branches: self,
            transaction,
            is_finished: false,
        }
    }

    /// Notes that the record of a promise is being written. Returns the number of other branches with a
    /// running call and no record.
    pub(crate) fn record(&self, transaction: TransactionId) -> usize {
        let mut branches = self.lock();
        if let Some(branch) = branches.get_mut(&transaction)
            && let Branch::Working(application) = branch
        {
            *branch = Branch::Recorded(std::mem::take(application));
        }
        let unrecorded = branches.values();
        unrecorded
            .filter(|branch| matches!(branch, Branch::Working(_)))
            .count()
    }

    /// Takes the open SQL transaction of a branch.
    pub(crate) fn take_open(&self, transaction: TransactionId) -> Option<Session<D>> {
        let mut branches = self.lock();
        match branches.remove(&transaction)? {
            Branch::Open(session) => Some(session),
            other => {
                branches.insert(transaction, other);
                None
            }
        }
    }

    /// Adds a branch that an earlier run has prepared.
    pub(crate) fn insert_earlier(&self, transaction: TransactionId) {
        self.lock().entry(transaction).or_insert(Branch::Earlier);
    }

    /// Notes that a branch is being rolled back, so that the sweep does not report its promise as lost.
    /// Returns whether an earlier rollback may have reached the server, which is ruled out only for the first
    /// rollback of an interrupted branch.
    pub(crate) fn expect_rollback(&self, transaction: TransactionId) -> bool {
        let mut branches = self.lock();
        let Some(branch) = branches.get_mut(&transaction) else {
            return true;
        };
        match branch {
            Branch::Interrupted(application) => {
                *branch = Branch::Aborting(std::mem::take(application));
                return false;
            }
            Branch::Promised => *branch = Branch::Earlier,
            _ => {}
        }
        true
    }

    pub(crate) fn remove(&self, transaction: TransactionId) {
        self.lock().remove(&transaction);
    }

    /// The name of the connection, if the branch was interrupted.
    pub(crate) fn interrupted(&self, transaction: TransactionId) -> Option<String> {
        match self.lock().get(&transaction)? {
            Branch::Interrupted(application) | Branch::Aborting(application) => Some(application.clone()),
            _ => None,
        }
    }

    /// The branch whose SQL transaction is open on the connection with this name.
    pub(crate) fn find_by_connection(&self, application: &str) -> Option<TransactionId> {
        let branches = self.lock();
        let mut branches = branches.iter();
        let found = branches.find(|(_, branch)| match branch {
            Branch::Working(own) | Branch::Recorded(own) => own == application,
            Branch::Open(session) => session.application == application,
            Branch::Interrupted(_) | Branch::Aborting(_) | Branch::Promised | Branch::Earlier => false,
        });
        found.map(|(transaction, _)| *transaction)
    }

    pub(crate) fn all_interrupted(&self) -> Vec<TransactionId> {
        self.filter(|branch| matches!(branch, Branch::Interrupted(_) | Branch::Aborting(_)))
    }

    /// The promises of this run that are not being rolled back.
    pub(crate) fn promised(&self) -> Vec<TransactionId> {
        self.filter(|branch| matches!(branch, Branch::Promised))
    }

    pub(crate) fn is_known(&self, transaction: TransactionId) -> bool {
        self.lock().contains_key(&transaction)
    }

    fn filter(&self, holds: impl Fn(&Branch<D>) -> bool) -> Vec<TransactionId> {
        let branches = self.lock();
        let matching = branches.iter().filter(|(_, branch)| holds(branch));
        matching.map(|(transaction, _)| *transaction).collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<TransactionId, Branch<D>>> {
        self.0.lock()
    }
}

impl<D: Driver> Call<'_, D> {
    /// Ends the call, and stores the branch's new state. `branch` is None if the branch has neither locks nor
    /// changes.
    pub(crate) fn finish(mut self, branch: Option<Branch<D>>) {
        self.is_finished = true;
        match branch {
            Some(branch) => drop(self.branches.lock().insert(self.transaction, branch)),
            None => self.branches.remove(self.transaction),
        }
    }
}

impl<D: Driver> Drop for Call<'_, D> {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        if let Some(branch) = self.branches.lock().get_mut(&self.transaction)
            && let Branch::Working(application) | Branch::Recorded(application) = branch
        {
            *branch = Branch::Interrupted(std::mem::take(application));
        }
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;
    use crate::TokioPostgres;

    #[test]
    fn recorded_branches_are_not_awaited_and_may_be_interrupted() {
        let branches = Branches::<TokioPostgres>::default();
        let ids = [1, 2, 3].map(|number| TransactionId::new(Timestamp::from_unix_ms(1), number));
        let calls = ids.map(|id| branches.call(id, id.to_string()));
        assert_eq!(ids.map(|id| branches.record(id)), [2, 1, 0]);
        assert_eq!(branches.find_by_connection(&ids[0].to_string()), Some(ids[0]));
        drop(calls);
        assert_eq!(branches.interrupted(ids[0]), Some(ids[0].to_string()));
    }
}
