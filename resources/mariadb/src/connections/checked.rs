//! Detects a connection whose replies lag by one statement.
//!
//! If the future of a statement is dropped before its reply, the driver gives each later statement the reply to its predecessor. A commit
//! would then seem to succeed before the server has answered it.

use std::io;
use std::ops::Deref;

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, DriverError, Error, Params, QueryResult, Row, TextProtocol};

const UNUSABLE: &str =
    "the connection is closed, or a statement on it was cancelled in flight; connect again";

/// A connection that this library shares with a service's code.
#[doc(hidden)]
pub struct CheckedConnection {
    connection: Conn,
    replies: Replies,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Replies {
    InStep,
    /// The service has had the connection. The driver's flag for a cancelled statement is no proof then: the next statement clears it.
    Unconfirmed,
    Lagging,
}

impl CheckedConnection {
    /// Takes a connection on which no statement was cancelled.
    pub fn new(connection: Conn) -> Self {
        Self {
            connection,
            replies: Replies::InStep,
        }
    }

    /// False if the connection is closed, or is known to lag.
    pub fn is_usable(&self) -> bool {
        self.replies != Replies::Lagging && !self.connection.is_disconnected()
    }

    /// The connection for a service's statements.
    pub fn lend(&mut self) -> &mut Conn {
        self.replies = match self.is_usable() {
            true => Replies::Unconfirmed,
            false => Replies::Lagging,
        };
        &mut self.connection
    }

    /// The connection for a statement of this library that does not end the SQL transaction.
    pub fn usable(&mut self) -> Result<&mut Conn, Error> {
        match self.is_usable() {
            true => Ok(&mut self.connection),
            false => Err(unusable()),
        }
    }

    /// Runs statements of this library, and returns all their rows. Fails if the reply belongs to a service's statement; the server may
    /// still run these statements then.
    pub async fn run(&mut self, statements: &str) -> Result<Vec<Row>, Error> {
        if self.replies == Replies::InStep {
            return all_rows(self.usable()?.query_iter(statements).await?).await;
        }
        self.usable()?;
        // The echo comes first, so that it also vouches for the error of a later statement.
        let echo = Echo::new();
        self.replies = Replies::Lagging;
        let sent = self
            .connection
            .query_iter(format!("select {} limit 1; {statements}", echo.0));
        let mut results = sent.await.map_err(in_place_of_echo)?;
        echo.check(results.collect().await.map_err(in_place_of_echo)?.first())?;
        self.replies = Replies::InStep;
        all_rows(results).await
    }

    /// Runs statements as one prepared compound statement, and returns a row with `columns`. Fails like [`run`](Self::run).
    pub(crate) async fn run_compound(
        &mut self,
        statements: &str,
        columns: &[&str],
        values: Params,
    ) -> Result<Row, Error> {
        let echo = Echo::new();
        let columns: String = columns.iter().flat_map(|column| [column, ", "]).collect();
        let compound = format!("begin not atomic {statements}; select {columns}? limit 1; end");
        let mut values = values.into_values(None).map_err(DriverError::from)?;
        values.push(echo.0.into());
        let row: Option<Row> = match self.usable()?.exec_first(compound, values).await {
            Err(error @ Error::Server(_)) => {
                // The error may be the reply to a service's statement.
                self.run("do 0").await?;
                return Err(error);
            }
            reply => reply?,
        };
        self.replies = Replies::Lagging;
        echo.check(row.as_ref())?;
        self.replies = Replies::InStep;
        row.ok_or_else(unusable)
    }

    /// The connection, if another SQL transaction may use it.
    pub(crate) fn into_reusable(self) -> Option<Conn> {
        (self.replies == Replies::InStep && self.is_usable()).then_some(self.connection)
    }

    /// Closes the connection.
    pub(crate) async fn close(self) {
        // A failed disconnect does not matter: the server notices the closed connection.
        let _ = self.connection.disconnect().await;
    }
}

impl Deref for CheckedConnection {
    type Target = Conn;

    fn deref(&self) -> &Conn {
        &self.connection
    }
}

/// A random number that the server returns with statements of this library, which shows that the reply is theirs. Its query needs a limit,
/// because the service may have set `sql_select_limit`.
struct Echo(u64);

impl Echo {
    fn new() -> Self {
        Self(rand::random::<u64>() >> 1)
    }

    /// Fails unless the row's last column is the number.
    fn check(&self, row: Option<&Row>) -> Result<(), Error> {
        match row.and_then(|row| row.get_opt::<u64, _>(row.len().checked_sub(1)?)) {
            Some(Ok(number)) if number == self.0 => Ok(()),
            _ => Err(unusable()),
        }
    }
}

/// An error of the server that arrives in place of the echo says nothing about the statements.
fn in_place_of_echo(error: Error) -> Error {
    match error {
        Error::Server(error) => io::Error::other(format!("{UNUSABLE} ({error})")).into(),
        error => error,
    }
}

async fn all_rows(mut results: QueryResult<'_, '_, TextProtocol>) -> Result<Vec<Row>, Error> {
    let mut rows = Vec::new();
    while !results.is_empty() {
        rows.extend(results.collect::<Row>().await?);
    }
    results.drop_result().await?;
    Ok(rows)
}

fn unusable() -> Error {
    io::Error::other(UNUSABLE).into()
}
