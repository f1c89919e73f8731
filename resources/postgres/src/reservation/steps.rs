//! PostgreSQL's statements for the steps of reservations and holds.

use unanimo_core::{Hold, HoldId, Vote};
use unanimo_participant::database::reservations::steps::{
    Claim, End, HoldChange, Release, StoredFault, StoredHold,
};
use unanimo_participant::database::reservations::{Member, NewHold, ReleaseCause, Service, Steps};
use unanimo_sql::BoxError;
use unanimo_sql::postgres::driver::Driver;

use super::Reservations;
use super::statements::{commit, run, run_with_echo};
use crate::branch::commit_guard;
use crate::branch::session::Session;
use crate::connections::failure::{ENDED, Failure};
use crate::server::Server;
use crate::{hold_table, marks};

pub(super) struct PostgresSteps<'a, D: Driver> {
    server: &'a Server,
    service: &'a Service<D::Connection>,
    pub(super) session: &'a mut Session<D>,
    /// The changes of escrow that have not been sent.
    pub(super) queued: Vec<String>,
}

impl<R, D: Driver> Reservations<R, D> {
    pub(super) fn steps<'a>(&'a self, session: &'a mut Session<D>) -> PostgresSteps<'a, D> {
        PostgresSteps {
            server: self.database.server(),
            service: &self.shared.service,
            session,
            queued: Vec::new(),
        }
    }
}

impl<D: Driver> PostgresSteps<'_, D> {
    /// The statements between the service's part and the library's last ones: the reset of the session, or the
    /// changes of escrow. They release the guard against commits.
    pub(super) fn before_commit(&mut self) -> String {
        match self.service {
            Service::Single(_) | Service::Batched(_) => self.session.reset.before_commit(),
            Service::Escrow(_) => format!("{}; {}", self.take_queued(), commit_guard::RELEASE),
        }
    }

    fn take_queued(&mut self) -> String {
        std::mem::take(&mut self.queued).join("; ")
    }

    async fn commit_hold_change(&mut self) -> Result<(), Failure> {
        let statements = format!("{}; {}", self.before_commit(), hold_table::before_commit());
        commit(self.server, self.session, &statements).await
    }
}

impl From<StoredFault> for Failure {
    fn from(fault: StoredFault) -> Self {
        match fault {
            StoredFault::Unreadable(reason) => Self::defect(reason),
            StoredFault::Lost(reason) => Self::Lost(reason),
        }
    }
}

impl<D: Driver> Steps for PostgresSteps<'_, D> {
    type Failure = Failure;
    type Connection = D::Connection;

    fn service(&self) -> &Service<D::Connection> {
        self.service
    }

    async fn reserve(&mut self, batch: &[Member]) -> Result<Vec<Vote>, Failure> {
        match self.service {
            Service::Single(methods) | Service::Batched(methods) => {
                let voted = methods.reserve(self.session.connection(), batch).await;
                voted.map_err(|error| self.session.failure(error))
            }
            Service::Escrow(table) => table.reserve(self, batch).await,
        }
    }

    async fn end(&mut self, end: End, batch: &[Member]) -> Result<(), Failure> {
        match self.service {
            Service::Single(methods) | Service::Batched(methods) => {
                let ended = methods.end(self.session.connection(), end, batch).await;
                ended.map_err(|error| self.session.failure(error))
            }
            Service::Escrow(table) => table.end(self, end, batch).await,
        }
    }

    async fn separate_methods(&mut self) -> Result<(), Failure> {
        let reset = match self.service {
            Service::Single(_) | Service::Batched(_) => self.session.reset.between_methods(),
            Service::Escrow(_) => self.take_queued(),
        };
        // The echo rules out lagging replies, which would make the next hold seem lost.
        run_with_echo(self.session, &reset)
            .await
            .map_err(|failure| match failure {
                // A retry might repeat what the previous method has committed.
                Failure::Ended => Failure::Lost(ENDED.to_owned()),
                failure => failure,
            })
    }

    async fn claim_hold(&mut self, hold: &NewHold<'_>) -> Result<Claim, Failure> {
        let (names, NewHold { id, operation, time }) = (&self.server.names, hold);
        if run(self.session, &hold_table::insert(names, id, operation, *time)).await? == ["t"] {
            return Ok(Claim::New);
        }
        let renewed = run(self.session, &hold_table::renew(names, id, operation, *time)).await?;
        Ok(match renewed.first().map(String::as_str) {
            Some("t") => Claim::Renewed,
            Some(_) => Claim::OtherOperation,
            None => Claim::Vanished,
        })
    }

    async fn commit_hold(&mut self, _: &NewHold<'_>, _: Claim) -> Result<(), Failure> {
        self.commit_hold_change().await
    }

    async fn lock_hold(&mut self, hold: &HoldId) -> Result<Option<StoredHold>, Failure> {
        let row = run(self.session, &hold_table::lock(&self.server.names, hold)).await?;
        read(&row).map_err(Failure::of::<D>)
    }

    async fn change_holds(&mut self, change: HoldChange<'_>) -> Result<(), Failure> {
        let names = &self.server.names;
        let statement = match change {
            HoldChange::Promise(hold, transaction) => hold_table::promise(names, hold, transaction),
            HoldChange::ClearPromise(holds, transaction) => {
                hold_table::clear_promise(names, holds, transaction)
            }
            HoldChange::Delete(hold) => hold_table::delete(names, hold),
        };
        run(self.session, &statement).await.map(drop)
    }

    async fn commit_release(&mut self, release: Release) -> Result<(), Failure> {
        let end = format!("{}; commit", commit_guard::RELEASE);
        match release {
            Release::Cancelled => self.commit_hold_change().await,
            // The durability barrier needs a new transaction, in which the isolation level can still change.
            Release::Absent(ReleaseCause::Request) => {
                let barrier = format!("{end}; begin read write; {}", marks::barrier());
                commit(self.server, self.session, &barrier).await
            }
            // Needs no barrier: a hold that reappears after a failover expires again.
            Release::Absent(ReleaseCause::Expiry) | Release::Kept => run(self.session, &end).await.map(drop),
        }
    }
}

/// Reads the row of [`hold_table::lock`]. None if there is no hold.
fn read(row: &[String]) -> Result<Option<StoredHold>, BoxError> {
    let [operation, transaction, is_overdue] = row else {
        return Ok(None);
    };
    let state = Hold {
        promised_by: (!transaction.is_empty())
            .then(|| transaction.parse())
            .transpose()?,
        is_overdue: is_overdue == "t",
    };
    let operation = hex::decode(operation).unwrap_or_default();
    Ok(Some(StoredHold { operation, state }))
}
