//! A connection to an outbox in MariaDB. Every statement has a timeout, and an unexpected row is an error
//! that reveals no payload.

use std::time::{Duration, SystemTime};

use mysql_async::Conn;
use mysql_async::prelude::{FromRow, Queryable as _};
use unanimo_sql::check::ServerCheck;
use unanimo_sql::schema::{OUTBOX, prepare};
use unanimo_sql::{BoxError, check_usable, with_timeout};

use crate::message::Message;
use crate::relay::queues::{OutboxRow, Refusal};
use crate::relay::refused_messages::RefusedMessage;
use crate::relay::stored_headers::{HEADER_COLUMNS, parse_headers};

/// Timeout of a statement.
const TIMEOUT: Duration = Duration::from_secs(60);

const STOP: &str = "insert into unanimo_outbox_refused (aggregatetype, aggregateid, position, reason) values (?, ?, ?, ?) \
                    on duplicate key update position = values(position), reason = values(reason), \
                    time = current_timestamp(6), is_released = false";

/// A connection to the database of an outbox.
pub(crate) struct MariaDbOutbox {
    connection: Conn,
    source: String,
}

impl MariaDbOutbox {
    pub(super) fn new(connection: Conn, source: String) -> Self {
        Self { connection, source }
    }

    pub(super) fn server_version(&self) -> (u16, u16, u16) {
        self.connection.server_version()
    }

    /// Migrates and checks the tables of the outbox.
    pub(super) async fn prepare_tables(&mut self) -> Result<(), BoxError> {
        with_timeout(TIMEOUT, prepare(&mut self.connection, &[&OUTBOX], &[])).await
    }

    /// Returns the SQL of those that are still missing.
    pub(super) async fn apply_deferred_migrations(&mut self) -> Result<Option<String>, BoxError> {
        with_timeout(TIMEOUT, OUTBOX.apply_deferred(&mut self.connection)).await
    }

    /// Refuses a server that could lose the commit of a message that the relay has sent.
    pub(super) async fn check_durability(&mut self) -> Result<(), BoxError> {
        check_usable(&self.connection)?;
        with_timeout(TIMEOUT, ServerCheck::default().run(&mut self.connection)).await
    }

    /// Stores these refusals, which stops their keys.
    pub(super) async fn stop(&mut self, refusals: &[Refusal]) -> Result<(), BoxError> {
        for refusal in refusals {
            let values = (&refusal.topic, &refusal.key, refusal.position, &refusal.reason);
            with_timeout(TIMEOUT, self.connection.exec_drop(STOP, values)).await?;
        }
        Ok(())
    }

    pub(super) async fn messages(&mut self, positions: &[i64]) -> Result<Vec<OutboxRow>, BoxError> {
        if positions.is_empty() {
            return Ok(Vec::new());
        }
        let find = format!(
            "select position, id, aggregatetype, aggregateid, type, payload, cast(unix_timestamp(time) * 1000000 as unsigned), \
             trace_parent, transaction, content_type, headers from unanimo_outbox {HEADER_COLUMNS} \
             where position in ({}) order by position",
            list(positions)
        );
        type Columns = (
            i64,
            String,
            String,
            String,
            String,
            Option<Vec<u8>>,
            u64,
            Option<String>,
            Option<String>,
            Option<String>,
            Option<String>,
        );
        let found: Vec<Columns> = self.rows(&find).await?;
        let message = |columns: Columns| {
            let (
                position,
                id,
                topic,
                key,
                kind,
                payload,
                microseconds,
                trace_parent,
                transaction,
                content_type,
                headers,
            ) = columns;
            let message = Message {
                id,
                source: self.source.clone(),
                topic,
                key,
                kind,
                time: SystemTime::UNIX_EPOCH + Duration::from_micros(microseconds),
                trace_parent,
                transaction,
                offset: None,
                content_type,
                headers: parse_headers(headers),
                payload: payload.unwrap_or_default().into(),
            };
            OutboxRow { position, message }
        };
        Ok(found.into_iter().map(message).collect())
    }

    /// The refused messages above a position.
    pub(crate) async fn refused(&mut self, after: i64, limit: i64) -> Result<Vec<RefusedMessage>, BoxError> {
        let find = format!(
            "select position, reason, cast(unix_timestamp(time) * 1000000 as unsigned) from unanimo_outbox_refused \
             where position > {after} and not is_released order by position limit {limit}"
        );
        let found: Vec<(i64, String, u64)> = self.rows(&find).await?;
        let positions: Vec<i64> = found.iter().map(|(position, ..)| *position).collect();
        let rows = self.messages(&positions).await?;
        let refused = |OutboxRow { position, message }| {
            let (_, reason, since) = found.iter().find(|(other, ..)| *other == position)?;
            Some(RefusedMessage {
                number: position,
                message,
                reason: reason.clone(),
                since: SystemTime::UNIX_EPOCH + Duration::from_micros(*since),
            })
        };
        Ok(rows.into_iter().filter_map(refused).collect())
    }

    /// Runs a statement without parameters, and returns the number of rows that it changed.
    pub(crate) async fn change(&mut self, statement: &str) -> Result<u64, BoxError> {
        self.run(statement).await?;
        Ok(self.connection.affected_rows())
    }

    pub(super) async fn run(&mut self, statement: &str) -> Result<(), BoxError> {
        check_usable(&self.connection)?;
        with_timeout(TIMEOUT, self.connection.query_drop(statement)).await
    }

    /// The single value of a query.
    pub(crate) async fn value<T: FromRow>(&mut self, query: &str) -> Result<T, BoxError> {
        let value = self.rows(query).await?.into_iter().next();
        value.ok_or_else(|| "the database returned no row".into())
    }

    /// Converts the rows itself, because the driver would panic on an unexpected value.
    pub(crate) async fn rows<T: FromRow>(&mut self, query: &str) -> Result<Vec<T>, BoxError> {
        check_usable(&self.connection)?;
        let rows: Vec<mysql_async::Row> = with_timeout(TIMEOUT, self.connection.query(query)).await?;
        // The driver's error is discarded, because it would reveal the row's payload.
        let unexpected = |_| "a row has an unexpected type, or text that is not UTF-8".into();
        rows.into_iter()
            .map(|row| T::from_row_opt(row).map_err(unexpected))
            .collect()
    }
}

/// Positions, separated by commas.
pub(super) fn list(positions: &[i64]) -> String {
    let positions: Vec<String> = positions.iter().map(i64::to_string).collect();
    positions.join(", ")
}
