//! The interface of holds: reservations for customers before there is a transaction, such as the goods in a
//! cart.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use unanimo_core::{HoldId, Vote};
use unanimo_participant::database::{HoldExpiry, reservations};
use unanimo_participant::{Bytes, ResourceError};
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::sql::TokioPostgres;

use super::Reservations;
use crate::database::Database;

/// Holds of a service's customers, which reserve resources before an order. Clones share their connections.
///
/// `docs/reference/reservations.md` has an example.
pub struct Holds<R, D: Driver = TokioPostgres> {
    reservations: Reservations<R, D>,
}

impl<R, D: Driver> Clone for Holds<R, D> {
    fn clone(&self) -> Self {
        Self {
            reservations: self.reservations.clone(),
        }
    }
}

impl<R: 'static, D: Driver> Holds<R, D> {
    /// Reserves the resources of an operation for at least `time`, up to a year. After that a request that
    /// needs the resources, or a periodic sweep, releases the hold, unless a transaction has promised it. A
    /// No creates no hold.
    ///
    /// The operation has the same format as in a transaction. A repeated call reserves nothing more, but
    /// renews the hold. Renewal never shortens it.
    ///
    /// The call that creates the hold returns the vote of `reserve`, with its result. A renewal returns a
    /// plain Yes, so check for success with [`Vote::is_yes`].
    ///
    /// # Errors
    ///
    /// It is unknown whether the hold exists. The caller may retry.
    pub async fn hold(
        &self,
        hold: &HoldId,
        operation: impl Into<Bytes>,
        time: Duration,
    ) -> Result<Vote, ResourceError> {
        reservations::hold(&self.reservations, hold, operation.into(), time).await
    }

    /// Releases a hold. Returns false if a transaction has promised it, because then only the decision ends
    /// it.
    ///
    /// # Errors
    ///
    /// The hold may still exist, until it expires.
    pub async fn release(&self, hold: &HoldId) -> Result<bool, ResourceError> {
        reservations::release(&self.reservations, hold).await
    }
}

impl<R: 'static, D: Driver> Reservations<R, D> {
    /// Enables holds: reservations for customers before there is a transaction. Creates the table
    /// `unanimo_holds` if it is missing, and starts to release expired holds.
    ///
    /// # Errors
    ///
    /// The table cannot be created or used. If privileges are missing, the error contains the SQL that an
    /// administrator has to run.
    pub async fn holds(&self) -> Result<Holds<R, D>, ResourceError> {
        let expiry = self.database.hold_expiry();
        let start = async {
            self.database.start_holding().await?;
            let (database, shared) = (Arc::downgrade(&self.database), Arc::clone(&self.shared));
            let search = move |database| {
                reservations::release_expired(Self {
                    database,
                    shared: Arc::clone(&shared),
                    service: PhantomData,
                })
            };
            tokio::spawn(HoldExpiry::keep_searching(
                database,
                Database::hold_expiry,
                search,
            ));
            Ok(())
        };
        expiry.enable(start).await?;
        Ok(Holds {
            reservations: self.clone(),
        })
    }
}
