//! Connects to a server, checks it, and makes it a resource manager: with reservations or with XA.

use std::sync::Arc;

use unanimo_participant::ParticipantOptions;
use unanimo_participant::database::reservations::escrow::{Escrow, EscrowError};
use unanimo_participant::database::reservations::{BatchReservation, Service};
use unanimo_participant::database::tickets::{Agent, Claims};
use unanimo_sql::mariadb::connection_string::{ConnectError, parse};
use unanimo_sql::mariadb::sql::Sql;
use unanimo_sql::mariadb::target::Target;
use unanimo_sql::{BoxError, pool_size};

use crate::branch::database::{Database, Promises};
use crate::branch::sweep::spawn_sweeps;
use crate::branch::xa::XaBranches;
use crate::checks::{check, check_xa, with_check_timeout};
use crate::names::{Incarnation, Names};
use crate::options::MariaDbOptions;
use crate::reservation::{OneAtATime, Reservation, Reservations, check_tables};
use crate::tickets::MariaDbTickets;
use crate::xa::Xa;

/// A MariaDB or MySQL server that can keep the promises of a participant. Its methods turn it into the
/// participant's resource manager. [`batch_reservation`](Self::batch_reservation) and [`escrow`](Self::escrow) are
/// faster forms of the first.
///
/// | | [`reservation`](Self::reservation) | [`xa`](Self::xa) |
/// |---|---|---|
/// | the service provides | three methods: reserve, confirm, cancel | its SQL |
/// | rows are locked | for the duration of a method | until the decision |
/// | interactive transactions | no | yes |
/// | without a data folder | yes | no |
/// | Galera | yes | no |
pub struct MariaDb {
    options: MariaDbOptions,
    names: Names,
    target: Arc<Target>,
}

impl MariaDb {
    /// Connects, and checks that the server can keep the promises of the participant with these options.
    ///
    /// # Errors
    ///
    /// [`ConnectError`] has the remedy for each wrong setting.
    pub async fn connect(
        url: impl Into<String>,
        participant: &ParticipantOptions,
    ) -> Result<Self, ConnectError> {
        Self::connect_with(MariaDbOptions::new(url, participant)).await
    }

    /// Like [`connect`](Self::connect), with all options.
    ///
    /// # Errors
    ///
    /// As [`connect`](Self::connect).
    pub async fn connect_with(mut options: MariaDbOptions) -> Result<Self, ConnectError> {
        options.connections = pool_size(options.connections);
        options.finishing_connections = pool_size(options.finishing_connections);
        let (target, database) = parse(
            &options.url,
            options.issuers.as_deref(),
            options.password_file.clone(),
        )?;
        let target = Arc::new(target);
        let mut connection = target.connect().await?;
        let connections = options.max_connections();
        let flavor = with_check_timeout(check(&mut connection, connections, options.shares_journal)).await?;
        let names = Names {
            cluster: options.cluster.clone(),
            participant: options.participant.clone(),
            database,
            incarnation: Incarnation::random(),
            shares_journal: options.shares_journal,
            flavor,
        };
        Ok(Self {
            options,
            names,
            target,
        })
    }

    /// The resource manager of a service that makes a reservation for each operation, and confirms or cancels
    /// it after the decision.
    #[must_use]
    pub fn reservation<R: Reservation>(self, service: R) -> Reservations<R> {
        self.reserving(Service::Single(Box::new(OneAtATime(service))))
    }

    /// Like [`reservation`](Self::reservation), for a service that takes the waiting operations together.
    #[must_use]
    pub fn batch_reservation<R: BatchReservation<Sql>>(self, service: R) -> Reservations<R> {
        self.reserving(Service::Batched(Box::new(service)))
    }

    /// The resource manager of a service that debits and credits the balances in one of its tables. It makes
    /// reservations in batches, with the library's own SQL.
    ///
    /// # Errors
    ///
    /// The table is unsuitable, or cannot be read.
    pub async fn escrow(self, escrow: Escrow) -> Result<Reservations<Escrow>, EscrowError> {
        let table = check_tables(&self.target, escrow).await?;
        Ok(self.reserving(Service::Escrow(Box::new(table))))
    }

    /// The resource manager of `unanimo agent`. Installs the tables and procedures for tickets.
    #[doc(hidden)]
    pub async fn agent(
        self,
    ) -> Result<Agent<Reservations<Claims<MariaDbTickets>>, MariaDbTickets>, BoxError> {
        let database = self.open_for_reservations();
        let tickets = MariaDbTickets::install(Arc::clone(&database)).await?;
        let claims = Service::Batched(Box::new(Claims(tickets.clone())));
        Ok(Agent::new(Reservations::new(database, claims), tickets))
    }

    fn reserving<R: 'static>(self, service: Service<Sql>) -> Reservations<R> {
        tracing::info!(
            participant = %self.names.participant,
            "participant with reservations; arbitrary SQL and interactive transactions need MariaDb::xa"
        );
        Reservations::new(self.open_for_reservations(), service)
    }

    fn open_for_reservations(self) -> Arc<Database> {
        let database = Arc::new(Database::new(
            &self.options,
            self.names,
            self.target,
            Promises::Reserved,
        ));
        spawn_sweeps(&database, self.options.sweep_pause);
        database
    }

    /// The resource manager of a service whose SQL runs in XA transactions. Without [`Xa::on`] it only joins
    /// interactive transactions.
    ///
    /// # Errors
    ///
    /// The server belongs to a Galera cluster, which does not support XA; a user of MySQL lacks the privilege
    /// `XA_RECOVER_ADMIN`; or the participant has no data folder.
    pub async fn xa(self) -> Result<Xa, ConnectError> {
        if self.names.shares_journal {
            return Err(ConnectError::XaWithoutFolder);
        }
        with_check_timeout(check_xa(&mut self.target.connect().await?, self.names.flavor)).await?;
        let database = Database::new(&self.options, self.names, self.target, Promises::Prepared);
        let branches = Arc::new(XaBranches::new(Arc::new(database)));
        spawn_sweeps(&branches, self.options.sweep_pause);
        Ok(Xa::new(branches))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_with_a_question_mark_is_not_quoted() {
        for settings in ["", "?ssl_cert=/a&ssl_key=/b"] {
            let url = format!("mariadb://a:12?secret@db/shop{settings}");
            let error = unanimo_core::error_chain(&parse(&url, None, None).err().unwrap());
            assert!(!error.contains("secret") && error.contains("%3F"), "{error}");
        }
        assert!(parse("mariadb://a@localhost/shop?socket=/run/mariadb@shop", None, None).is_ok());
    }
}
