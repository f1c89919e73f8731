//! The interface of holds: reservations for customers before there is a transaction, such as the goods in a
//! cart.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use unanimo_core::{HoldId, Vote};
use unanimo_participant::database::{HoldExpiry, reservations};
use unanimo_participant::{Bytes, ResourceError};

use super::Reservations;
use crate::branch::database::Database;
use crate::checks::{prepare_tables, warn_of_connection_limits, with_check_timeout};
use crate::connections::failure::{unavailable, with_timeout};

/// Holds of a service's customers, which reserve resources before an order. Clones share their connections.
///
/// ```no_run
/// use std::time::Duration;
/// use unanimo_mariadb::{BoxError, Holds, HoldId, Reservation};
///
/// /// Puts a lamp into a cart. Its customer has a quarter of an hour to order it.
/// async fn take_lamp<R: Reservation>(holds: &Holds<R>, cart: u64) -> Result<bool, BoxError> {
///     let hold = HoldId::new(&format!("cart-{cart}.lamp"))?;
///     let vote = holds.hold(&hold, r#"{"item": "lamp"}"#, Duration::from_secs(15 * 60)).await?;
///     Ok(vote.is_yes())
/// }
/// ```
///
/// The transaction of the order names the hold: `Operation::of_holds([&hold])`.
/// `docs/reference/reservations.md` explains holds.
pub struct Holds<R> {
    reservations: Reservations<R>,
}

impl<R> Clone for Holds<R> {
    fn clone(&self) -> Self {
        Self {
            reservations: self.reservations.clone(),
        }
    }
}

impl<R: 'static> Holds<R> {
    /// Reserves the resources of an operation for at least `time`, up to a year. After that time, unless a
    /// transaction has promised the hold, it is released by a periodic sweep or by a request that needs the
    /// resources. A No creates no hold.
    ///
    /// The operation has the same format as in a transaction. Idempotent: a retry only renews the hold.
    ///
    /// The call that creates the hold returns the vote of `reserve`, with its result. A renewal returns a
    /// plain Yes, so check for success with [`Vote::is_yes`].
    ///
    /// # Errors
    ///
    /// After an error it is unknown whether the hold exists. The caller may retry.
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
    /// After an error the hold may remain until it expires.
    pub async fn release(&self, hold: &HoldId) -> Result<bool, ResourceError> {
        reservations::release(&self.reservations, hold).await
    }
}

impl<R: 'static> Reservations<R> {
    /// Enables holds: reservations for customers before there is a transaction. Creates the table
    /// `unanimo_holds` if it is missing, and starts the sweep that releases expired holds.
    ///
    /// # Errors
    ///
    /// The table cannot be created or used. If privileges are missing, the error contains the SQL that an
    /// administrator has to run.
    pub async fn holds(&self) -> Result<Holds<R>, ResourceError> {
        let expiry = self.database.hold_expiry();
        let start = async {
            let mut connection = self.database.target().connect().await.map_err(unavailable)?;
            let created = prepare_tables(&mut connection, &unanimo_sql::schema::HOLDS);
            created.await.map_err(unavailable)?;
            let checked = warn_of_connection_limits(&mut connection, self.database.connections_with_holds());
            with_check_timeout(checked).await.map_err(unavailable)?;
            // Ignores a failed disconnect, because the table exists and this connection is not used again.
            let _ = with_timeout(connection.disconnect()).await;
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
