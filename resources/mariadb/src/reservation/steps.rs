//! The statements of MariaDB and MySQL for the steps of reservations and holds.

use unanimo_core::{Hold, HoldId, Reason, Vote};
use unanimo_participant::database::reservations::steps::{
    Claim, End, HoldChange, Release, StoredFault, StoredHold,
};
use unanimo_participant::database::reservations::{Member, NewHold, Service, Steps};
use unanimo_sql::BoxError;
use unanimo_sql::loan::mariadb::RELEASE_GUARD;
use unanimo_sql::mariadb::sql::Sql;

use super::Reservations;
use crate::connections::failure::Failure;
use crate::connections::session::Session;
use crate::hold_table;
use crate::names::Names;

/// The columns that [`hold_table::lock`] reads.
type Row = (Vec<u8>, Option<String>, bool);

pub(super) struct MariaDbSteps<'a> {
    names: &'a Names,
    service: &'a Service<Sql>,
    pub(super) session: &'a Session,
}

impl<R> Reservations<R> {
    pub(super) fn steps<'a>(&'a self, session: &'a Session) -> MariaDbSteps<'a> {
        MariaDbSteps {
            names: self.database.names(),
            service: &self.shared.service,
            session,
        }
    }
}

impl From<StoredFault> for Failure {
    fn from(fault: StoredFault) -> Self {
        match fault {
            StoredFault::Unreadable(reason) => Reason::failed(reason).into(),
            StoredFault::Lost(reason) => Self::Lost(reason),
        }
    }
}

impl Steps for MariaDbSteps<'_> {
    type Failure = Failure;
    type Connection = Sql;

    fn service(&self) -> &Service<Sql> {
        self.service
    }

    async fn reserve(&mut self, batch: &[Member]) -> Result<Vec<Vote>, Failure> {
        let methods = match self.service {
            Service::Single(methods) | Service::Batched(methods) => methods,
            Service::Escrow(table) => return table.reserve(self, batch).await,
        };
        let method = |mut sql| async move { methods.reserve(&mut sql, batch).await };
        let refusal = match self.session.lend(batch[0].transaction, method).await {
            Ok(votes) => match votes.as_slice() {
                [Vote::No { reason }] => reason.clone().into(),
                _ => return Ok(votes),
            },
            Err(failure) => failure,
        };
        Err(self.session.check_refusal(refusal).await)
    }

    async fn end(&mut self, end: End, batch: &[Member]) -> Result<(), Failure> {
        let methods = match self.service {
            Service::Single(methods) | Service::Batched(methods) => methods,
            Service::Escrow(table) => return table.end(self, end, batch).await,
        };
        let method = |mut sql| async move { methods.end(&mut sql, end, batch).await };
        self.session.lend(batch[0].transaction, method).await
    }

    /// Needs no statement, because the server has no deferred triggers.
    async fn separate_methods(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    async fn claim_hold(&mut self, hold: &NewHold<'_>) -> Result<Claim, Failure> {
        let claim = hold_table::renew_or_lock(self.names, hold.id, hold.operation, hold.time);
        Ok(match self.session.rows::<bool>(&claim).await?.first() {
            None => Claim::New,
            Some(true) => Claim::Renewed,
            Some(false) => Claim::OtherOperation,
        })
    }

    async fn commit_hold(&mut self, hold: &NewHold<'_>, claim: Claim) -> Result<(), Failure> {
        if claim != Claim::New {
            return self.session.run("commit").await;
        }
        let insert = hold_table::insert(self.names, hold.id, hold.operation, hold.time);
        let commit = format!("{RELEASE_GUARD}; {insert}; commit");
        self.session.run_to_commit(&commit).await.map(drop)
    }

    async fn lock_hold(&mut self, hold: &HoldId) -> Result<Option<StoredHold>, Failure> {
        let found: Vec<Row> = self.session.rows(&hold_table::lock(self.names, hold)).await?;
        let found = found.into_iter().next().map(read).transpose();
        found.map_err(Failure::of_operation)
    }

    async fn change_holds(&mut self, change: HoldChange<'_>) -> Result<(), Failure> {
        let statement = match change {
            HoldChange::Promise(hold, transaction) => hold_table::promise(self.names, hold, transaction),
            HoldChange::ClearPromise(holds, transaction) => {
                hold_table::clear_promise(self.names, holds, transaction)
            }
            HoldChange::Delete(hold) => hold_table::delete(self.names, hold),
        };
        self.session.run(&statement).await
    }

    async fn commit_release(&mut self, release: Release) -> Result<(), Failure> {
        let statements = match release {
            Release::Cancelled => format!("{RELEASE_GUARD}; commit"),
            Release::Absent(_) => format!("{}; commit", hold_table::touch(self.names)),
            Release::Kept => "commit".to_owned(),
        };
        self.session.run(&statements).await
    }
}

fn read((operation, transaction, is_overdue): Row) -> Result<StoredHold, BoxError> {
    let promised_by = transaction.map(|id| id.parse()).transpose()?;
    let state = Hold {
        promised_by,
        is_overdue,
    };
    Ok(StoredHold { operation, state })
}
