//! The statements of an [agent](unanimo_participant::database::tickets) on PostgreSQL.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Row, SimpleQueryRow};
use unanimo_core::ticket::{Ticket, TicketName, TicketRow, may_void};
use unanimo_participant::database::reservations::steps::End;
use unanimo_participant::database::tickets::TicketStore;
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::BoxError;
use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::error_codes::{has_code, is_read_only};
use unanimo_sql::postgres::quoting::{identifier, literal};
use unanimo_sql::postgres::sql::{Sql, TokioPostgres};
use unanimo_sql::schema::{OUTBOX, TICKETS, prepare};

use crate::database::Database;
use crate::journal::tables::{began_here, own_row};
use crate::server::{BATCH, Server, TIMEOUT};

const ROUTINES: &str = include_str!("routines.sql");

/// The version of [`ROUTINES`]. The comment on `unanimo_join` records it.
const VERSION: u32 = 2;

/// The tickets of one participant.
#[derive(Clone)]
pub struct PostgresTickets {
    database: Arc<Database<TokioPostgres>>,
    owner: String,
    /// Whether services have another role than the agent, so that it has to take theirs to end a ticket.
    needs_role: Arc<AtomicBool>,
}

impl PostgresTickets {
    /// Checks the server, and installs the tables and functions.
    pub(crate) async fn install(database: Arc<Database<TokioPostgres>>) -> Result<Self, BoxError> {
        let server = database.server();
        if column(server.rows("show max_prepared_transactions").await?.first(), 0) == "0" {
            return Err("max_prepared_transactions is 0: run `alter system set max_prepared_transactions = 200`, and restart the server".into());
        }
        let lease = server.connection().await?;
        prepare(
            &mut &lease.connection.connection.client,
            &[&TICKETS, &OUTBOX],
            &[],
        )
        .await?;
        lease.release();
        // The functions keep this path. Temporary tables come last, so that no caller's table hides one of ours.
        // A prepared transaction holds no lock on a function that it has called, so this waits for no ticket.
        let install = format!(
            "begin; select pg_advisory_xact_lock(hashtext('unanimo_join')), \
             set_config('search_path', array_to_string(array(select quote_ident(name) from unnest(current_schemas(false)) name) \
             || 'pg_temp'::text, ', '), true); \
             do $install$ begin if coalesce(substring(obj_description(to_regprocedure('unanimo_join(text, text)'), 'pg_proc') \
             from '^version ([0-9]+)$')::int, 0) <= {VERSION} then\n{ROUTINES} \
             comment on function unanimo_join is 'version {VERSION}'; end if; end $install$; commit"
        );
        server.rows(&install).await.map_err(|error| {
            let error = unanimo_core::error_chain(&error);
            format!("cannot install the function unanimo_join; all agents of a schema need the role that owns it: {error}")
        })?;
        database.sessions().use_read_committed();
        Ok(Self {
            owner: server.names.owner(),
            database,
            needs_role: Arc::default(),
        })
    }

    fn server(&self) -> &Server {
        self.database.server()
    }

    /// Ends a ticket, and leaves the error of that statement to the caller.
    async fn try_end(
        &self,
        ticket: &TicketName,
        end: End,
    ) -> Result<Result<(), tokio_postgres::Error>, ResourceError> {
        let name = literal(&format!("{}{ticket}", self.prefix()));
        let statement = match end {
            End::Confirm => format!("commit prepared {name}"),
            End::Cancel => format!("rollback prepared {name}"),
        };
        let mut roles = None;
        if self.needs_role.load(Ordering::Relaxed) {
            let find = format!("select owner, current_user from pg_prepared_xacts where gid = {name}");
            let found = self.server().rows(&find).await?;
            roles = found
                .first()
                .map(|row| [0, 1].map(|index| format!("set role {}", identifier(column(Some(row), index)))));
        }
        let lease = self.server().connection().await?;
        let client = &lease.connection.connection.client;
        // The server refuses the statement beside any other. After an error in a change of the role, the lease
        // closes its connection.
        let ending = async {
            let Some([theirs, own]) = &roles else {
                return Ok(client.batch_execute(&statement).await);
            };
            client.batch_execute(theirs).await?;
            let ended = client.batch_execute(&statement).await;
            client.batch_execute(own).await.map(|()| ended)
        };
        let ended = timeout(TIMEOUT, ending)
            .await
            .map_err(ResourceError::unavailable)?;
        let ended = ended.map_err(ResourceError::unavailable)?;
        if !ended.as_ref().is_err_and(is_read_only) {
            lease.release();
        }
        Ok(ended)
    }

    /// The start of the global identifiers.
    fn prefix(&self) -> String {
        format!("ticket/{}/", self.owner)
    }
}

/// The texts between which the tickets of a transaction lie. `/` follows `.` in ASCII.
fn bounds(transaction: TransactionId) -> [String; 2] {
    [format!("{transaction}."), format!("{transaction}/")]
}

fn texts(tickets: &[&Ticket]) -> Vec<String> {
    tickets.iter().map(ToString::to_string).collect()
}

impl TicketStore for PostgresTickets {
    type Connection = Sql;

    async fn insert_claims(&self, sql: &mut Sql, tickets: &[&Ticket]) -> Result<u64, BoxError> {
        let insert = "insert into unanimo_claims select $1, unnest($2::text[]), false on conflict do nothing";
        Ok(sql.execute(insert, &[&self.owner, &texts(tickets)]).await?)
    }

    async fn delete_claims(&self, sql: &mut Sql, tickets: &[&Ticket]) -> Result<u64, BoxError> {
        let delete = "with claims as (delete from unanimo_claims where participant = $1 and ticket = any($2) returning ticket), \
                      marks as (delete from unanimo_ticket_marks where participant = $1 and ticket = any($2) returning ticket) \
                      select ticket from claims except select ticket from marks";
        Ok(sql.execute(delete, &[&self.owner, &texts(tickets)]).await?)
    }

    async fn list(&self) -> Result<Vec<(String, Duration)>, ResourceError> {
        let prefix = self.prefix();
        let read = |row: &SimpleQueryRow| {
            let [name, age] = [0, 1].map(|index| column(Some(row), index));
            let age = Duration::try_from_secs_f64(age.parse().unwrap_or_default());
            let name = name.strip_prefix(&prefix).unwrap_or(name);
            (name.to_owned(), age.unwrap_or_default())
        };
        let rows = self.server().list_prepared(&prefix).await?;
        Ok(rows.iter().map(read).collect())
    }

    async fn is_own(&self, _: &TicketName) -> Result<bool, ResourceError> {
        Ok(true)
    }

    async fn find_prepared(&self, sql: &mut Sql, tickets: &[&Ticket]) -> Result<BTreeSet<Ticket>, BoxError> {
        let prefix = self.prefix();
        let names: Vec<_> = tickets.iter().map(|ticket| format!("{prefix}{ticket}")).collect();
        // The subquery hides the list's length from the planner, which would plan each short list anew.
        let query = "select gid, transaction::text from pg_prepared_xacts \
                     where database = current_database() and gid in (select unnest((select $1::text[])))";
        let rows = sql.query(query, &[&names]).await?;
        let read = |row: &Row| {
            let ticket: Ticket = row.get::<_, &str>(0).strip_prefix(&prefix)?.parse().ok()?;
            // A service that has rolled back and begun again has prepared only a part of the call's work.
            (ticket.serial() == row.get::<_, &str>(1)).then_some(ticket)
        };
        Ok(rows.iter().filter_map(read).collect())
    }

    async fn unmarked(&self, transaction: TransactionId) -> Result<Vec<Ticket>, ResourceError> {
        // The `delete` fails on a standby, whose rows may be stale. The subqueries keep the server to one plan.
        let query = "with on_primary as (delete from unanimo_claims where false) \
             select ticket from unanimo_claims claims where participant = (select $1::text) \
             and ticket > (select $2::text) and ticket < (select $3::text) and not is_void and not exists \
             (select from unanimo_ticket_marks marks where marks.participant = claims.participant and marks.ticket = claims.ticket offset 0)";
        let [above, below] = bounds(transaction);
        let values = [&self.owner, &above, &below].map(|text| (text as _, Type::TEXT));
        let rows = self.server().look_up(query, &values).await?;
        Ok(rows
            .iter()
            .filter_map(|row| row.get::<_, &str>(0).parse().ok())
            .collect())
    }

    async fn void(&self, ticket: &Ticket) -> Result<Option<TicketRow>, ResourceError> {
        let (owner, own_row, began_here) =
            (literal(&self.owner), own_row(&self.server().names), began_here());
        let void = format!(
            "set local lock_timeout = '1s'; insert into unanimo_claims select {owner}, '{ticket}', true from unanimo_participants \
             where {own_row} and ({} or is_confirmed and {began_here}) on conflict do nothing; \
             select is_void from unanimo_claims where participant = {owner} and ticket = '{ticket}'",
            may_void(false)
        );
        Ok(match column(self.server().rows(&void).await?.first(), 0) {
            "t" => Some(TicketRow::Void),
            "f" => Some(TicketRow::Claimed),
            _ => None,
        })
    }

    async fn end(&self, ticket: &TicketName, end: End) -> Result<bool, ResourceError> {
        let mut ended = self.try_end(ticket, end).await?;
        if ended
            .as_ref()
            .is_err_and(|error| has_code(error, &SqlState::INSUFFICIENT_PRIVILEGE))
        {
            self.needs_role.store(true, Ordering::Relaxed);
            ended = self.try_end(ticket, end).await?;
        }
        match ended {
            Ok(()) => Ok(true),
            Err(error) if has_code(&error, &SqlState::UNDEFINED_OBJECT) => Ok(false),
            Err(error) => Err(ResourceError::unavailable(error)),
        }
    }

    async fn delete_settled(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        let (owner, [above, below]) = (literal(&self.owner), bounds(transaction));
        let delete = format!(
            "with claims as (delete from unanimo_claims where participant = {owner} and ticket > '{above}' and ticket < '{below}' \
             and not is_void returning participant, ticket) \
             delete from unanimo_ticket_marks where (participant, ticket) in (select * from claims)"
        );
        self.server().rows(&delete).await.map(drop)
    }

    async fn delete_closed(&self) -> Result<(), ResourceError> {
        let (owner, own_row) = (literal(&self.owner), own_row(&self.server().names));
        let delete = format!(
            "delete from unanimo_claims where ctid = any(array(select ctid from unanimo_claims where participant = {owner} and is_void \
             and ticket < (select closed_below::text from unanimo_participants where {own_row}) limit {BATCH})) returning 1"
        );
        while self.server().rows(&delete).await?.len() == BATCH {}
        Ok(())
    }

    async fn keep_alive(&self) -> Result<(), ResourceError> {
        Ok(())
    }

    async fn maintain_routines(&self) -> Result<(), BoxError> {
        // The start has replaced them, and the server drops no role that owns one.
        Ok(())
    }
}
