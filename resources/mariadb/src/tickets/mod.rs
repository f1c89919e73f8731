//! The statements of an [agent](unanimo_participant::database::tickets) on MariaDB and MySQL.

mod routines;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Params};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use unanimo_core::ticket::{Ticket, TicketName, TicketRow, may_void};
use unanimo_participant::database::reservations::steps::End;
use unanimo_participant::database::tickets::TicketStore;
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::BoxError;
use unanimo_sql::loan::mariadb::READ_ONLY_SESSION;
use unanimo_sql::mariadb::sql::Sql;
use unanimo_sql::schema::{OUTBOX, TICKETS, prepare};

use crate::branch::database::{BATCH, Database, XaRow};
use crate::checks::{check_xa, with_check_timeout};
use crate::connections::closing::{CLOSE_TIMEOUT, DETACH_DELAY};
use crate::connections::failure::{Failure, try_with_timeout, unavailable, with_timeout};
use crate::flavor::Flavor;
use routines::Routines;

/// The format id of a ticket's XA branch.
const FORMAT: i64 = 30062;

/// The limit of an XA id's branch qualifier.
const MAX_OWNER_BYTES: usize = 64;

/// Takes one of the three named locks that `unanimo_join` looks for, unless this connection has one.
const HOLD_LOCK: &str = "do case \
     when connection_id() in (is_used_lock(concat(@name, 0)), is_used_lock(concat(@name, 1)), is_used_lock(concat(@name, 2))) then 0 \
     when get_lock(concat(@name, 0), 0) then 0 when get_lock(concat(@name, 1), 0) then 0 else get_lock(concat(@name, 2), 0) end";

/// A condition on a row of `unanimo_claims claims`.
const HAS_NO_MARK: &str = "not exists (select 1 from unanimo_ticket_marks marks \
     where marks.participant = claims.participant and marks.ticket = claims.ticket)";

/// The tickets of one participant.
#[derive(Clone)]
pub struct MariaDbTickets {
    database: Arc<Database>,
    owner: String,
    /// The connection whose named lock shows services that an agent is alive.
    presence: Arc<Mutex<Option<Conn>>>,
    routines: Arc<Mutex<Routines>>,
}

impl MariaDbTickets {
    /// Checks the server, and installs the tables and procedures.
    pub(crate) async fn install(database: Arc<Database>) -> Result<Self, BoxError> {
        let owner = database.names().owner();
        if owner.len() > MAX_OWNER_BYTES {
            return Err(format!("{owner} has more than the {MAX_OWNER_BYTES} bytes that fit an XA id: shorten the participant's name").into());
        }
        let mut connection = database.target().connect().await?;
        with_check_timeout(async {
            check_xa(&mut connection, database.names().flavor).await?;
            Ok(prepare(&mut connection, &[&TICKETS, &OUTBOX], &[]).await?)
        })
        .await?;
        connection.disconnect().await?;
        let routines = Routines::install(database.target(), database.names().flavor).await?;
        let tickets = Self {
            database,
            owner,
            presence: Arc::default(),
            routines: Arc::new(Mutex::new(routines)),
        };
        tickets.keep_alive().await?;
        Ok(tickets)
    }

    fn rows(&self, tickets: &[&impl Display]) -> String {
        let tickets: Vec<_> = tickets.iter().map(|ticket| format!("'{ticket}'")).collect();
        format!(
            "participant = '{}' and ticket in ({})",
            self.owner,
            tickets.join(", ")
        )
    }

    /// The condition for the rows of a transaction. `/` follows `.` in ASCII.
    fn rows_of(&self, transaction: TransactionId) -> String {
        format!(
            "participant = '{}' and ticket > '{transaction}.' and ticket < '{transaction}/'",
            self.owner
        )
    }

    /// Runs statements in autocommit mode, which the server needs to end another connection's branch.
    async fn run_alone(&self, statements: &str) -> Result<Result<(), Failure>, ResourceError> {
        let session = self
            .database
            .begin_finishing("set autocommit = 1; set session transaction read write")
            .await?;
        let result = with_timeout(session.run(statements)).await?;
        try_with_timeout(session.run(&format!("set autocommit = 0; {READ_ONLY_SESSION}"))).await?;
        session.end();
        Ok(result)
    }

    /// Whether the ticket's branch still has its locks: see [`closing`](crate::connections::closing).
    async fn is_alive(&self, ticket: &TicketName) -> Result<bool, ResourceError> {
        let probe = format!(
            "select 1 from unanimo_ticket_marks where {} for update nowait",
            self.rows(&[ticket])
        );
        match self.run_alone(&probe).await? {
            Ok(()) => Ok(false),
            Err(failure) if failure.is_busy() => Ok(true),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Lists a branch again that MariaDB has dropped from its list without ending it. An insert that changes
    /// nothing keeps the server from taking the second branch for a read-only one.
    async fn reregister(&self, branch: &str) -> Result<(), ResourceError> {
        let insert = format!(
            "insert ignore into unanimo_ticket_marks values ('{}', '')",
            self.owner
        );
        let statements = format!(
            "set autocommit = 1; {insert}; xa start {branch}; {insert}; xa end {branch}; xa prepare {branch}"
        );
        let mut connection = self.database.target().connect().await.map_err(unavailable)?;
        with_timeout(connection.query_drop(statements))
            .await?
            .map_err(unavailable)?;
        with_timeout(connection.disconnect())
            .await?
            .map_err(unavailable)?;
        sleep(DETACH_DELAY).await;
        Ok(())
    }
}

impl TicketStore for MariaDbTickets {
    type Connection = Sql;

    async fn insert_claims(&self, sql: &mut Sql, tickets: &[&Ticket]) -> Result<u64, BoxError> {
        let rows: Vec<_> = tickets
            .iter()
            .map(|ticket| format!("('{}', '{ticket}', false)", self.owner))
            .collect();
        sql.query_drop(format!(
            "insert ignore into unanimo_claims values {}",
            rows.join(", ")
        ))
        .await?;
        Ok(sql.affected_rows())
    }

    async fn delete_claims(&self, sql: &mut Sql, tickets: &[&Ticket]) -> Result<u64, BoxError> {
        let count = format!(
            "select count(*) from unanimo_claims claims where {} and {HAS_NO_MARK}",
            self.rows(tickets)
        );
        let unmarked = sql.query_first(count).await?.unwrap_or_default();
        // One statement for each key, because a scan would wait for the marks of prepared tickets.
        let delete = |ticket: &&Ticket| {
            let row = self.rows(&[*ticket]);
            format!("delete from unanimo_ticket_marks where {row}; delete from unanimo_claims where {row}")
        };
        sql.query_drop(tickets.iter().map(delete).collect::<Vec<_>>().join("; "))
            .await?;
        Ok(unmarked)
    }

    async fn list(&self) -> Result<Vec<(String, Duration)>, ResourceError> {
        let read = |(format, length, _, id): &XaRow| {
            let (name, owner) = id.split_at_checked(*length)?;
            (*format == FORMAT && owner == self.owner.as_bytes())
                .then(|| (String::from_utf8_lossy(name).into_owned(), Duration::ZERO))
        };
        let rows = self.database.list_xa_ids().await?;
        Ok(rows.iter().filter_map(read).collect())
    }

    async fn is_own(&self, ticket: &TicketName) -> Result<bool, ResourceError> {
        // The server lists the branches of all its databases, and another one may have a participant of the same
        // names, with claims of its own. Only the ticket's database has its mark.
        self.is_alive(ticket).await
    }

    async fn find_prepared(&self, _: &mut Sql, tickets: &[&Ticket]) -> Result<BTreeSet<Ticket>, BoxError> {
        // The server lists the branches of all its databases. Only a ticket's own has its uncommitted mark.
        let query = format!(
            "set transaction isolation level read uncommitted; start transaction read only; \
             select ticket from unanimo_ticket_marks where {}; commit",
            self.rows(tickets)
        );
        let marked = BTreeSet::from_iter(self.database.execute::<String>(&query).await?);
        let listed = self.list().await?.into_iter().map(|(name, _)| name);
        Ok(listed
            .filter(|name| marked.contains(name))
            .filter_map(|name| name.parse().ok())
            .collect())
    }

    async fn unmarked(&self, transaction: TransactionId) -> Result<Vec<Ticket>, ResourceError> {
        let query = format!(
            "select ticket from unanimo_claims claims where {} and not is_void and {HAS_NO_MARK}",
            self.rows_of(transaction)
        );
        let tickets: Vec<String> = self.database.read(&query).await?;
        Ok(tickets.iter().filter_map(|ticket| ticket.parse().ok()).collect())
    }

    async fn void(&self, ticket: &Ticket) -> Result<Option<TicketRow>, ResourceError> {
        if !self.is_own(ticket.name()).await? {
            return Ok(None);
        }
        // No process holds a liveness lock on a restarted server, or on a copy of the data.
        let is_confirmed = match self.database.journal().confirmed() {
            Some(liveness) => format!("is_used_lock('{}') is not null", liveness.name),
            None => may_void(false).to_string(),
        };
        let insert = format!(
            "insert ignore into unanimo_claims select '{}', '{ticket}', true from dual where {is_confirmed}",
            self.owner
        );
        if self.database.change(&insert, Params::Empty).await? == 1 {
            return Ok(Some(TicketRow::Void));
        }
        let query = format!(
            "select is_void from unanimo_claims where {}",
            self.rows(&[ticket])
        );
        let row = self.database.read::<bool>(&query).await?.pop();
        Ok(row.map(|is_void| {
            if is_void {
                TicketRow::Void
            } else {
                TicketRow::Claimed
            }
        }))
    }

    async fn end(&self, ticket: &TicketName, end: End) -> Result<bool, ResourceError> {
        let branch = format!("'{ticket}', '{}', {FORMAT}", self.owner);
        let statement = match end {
            End::Confirm => format!("xa commit {branch}"),
            End::Cancel => format!("xa rollback {branch}"),
        };
        let (deadline, is_mysql) = (
            Instant::now() + CLOSE_TIMEOUT,
            self.database.names().flavor == Flavor::MySql,
        );
        loop {
            match self.run_alone(&statement).await? {
                Ok(()) if is_mysql => return Ok(true),
                Ok(()) | Err(Failure::UnknownBranch) => {}
                Err(failure) => return Err(failure.into()),
            }
            if !self.is_alive(ticket).await? {
                return Ok(false);
            }
            if Instant::now() > deadline {
                return Err(unavailable(format!(
                    "cannot {statement}: the service has not closed the connection that prepared it"
                )));
            }
            sleep(DETACH_DELAY).await;
            // The pause lets another agent finish, which may be ending the same ticket.
            if !is_mysql
                && !self
                    .list()
                    .await?
                    .iter()
                    .any(|(listed, _)| *listed == ticket.to_string())
                && self.is_alive(ticket).await?
            {
                self.reregister(&branch).await?;
            }
        }
    }

    async fn delete_settled(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        let delete = format!(
            "delete from unanimo_claims where {} and not is_void",
            self.rows_of(transaction)
        );
        self.database.change(&delete, Params::Empty).await.map(drop)
    }

    async fn delete_closed(&self) -> Result<(), ResourceError> {
        let owner = &self.owner;
        let query = format!(
            "select closed_below from unanimo_participants where participant = '{owner}' and closed_below is not null"
        );
        for closed in self.database.read::<String>(&query).await? {
            let delete = format!(
                "delete from unanimo_claims where participant = '{owner}' and ticket < '{closed}' and is_void limit {BATCH}"
            );
            while self.database.change(&delete, Params::Empty).await? == BATCH {}
        }
        Ok(())
    }

    async fn keep_alive(&self) -> Result<(), ResourceError> {
        let mut presence = self.presence.lock().await;
        let mut connection = match presence.take() {
            Some(connection) => connection,
            None => self.database.target().connect().await.map_err(unavailable)?,
        };
        let hold = format!(
            "set @name = concat('unanimo-agent/', left(sha2(concat(database(), '/{}'), 256), 32), '/'); {HOLD_LOCK}",
            self.owner
        );
        with_timeout(connection.query_drop(hold))
            .await?
            .map_err(unavailable)?;
        *presence = Some(connection);
        Ok(())
    }

    async fn maintain_routines(&self) -> Result<(), BoxError> {
        self.routines.lock().await.maintain(self.database.target()).await
    }
}
