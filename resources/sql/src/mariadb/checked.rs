//! Detects a connection whose replies lag by one statement, or that has unread results.
//!
//! If the future of a statement is dropped before its reply, the driver gives each later statement the reply
//! to its predecessor. A commit would then seem to succeed before the server has answered it.

use std::io;
use std::ops::Deref;

use mysql_async::consts::StatusFlags;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Error, QueryResult, Row, TextProtocol};

/// A connection that this library shares with a service's code.
pub struct CheckedConnection {
    connection: Conn,
    replies: Replies,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Replies {
    InSync,
    /// The service has borrowed the connection, and may have cancelled a statement. The driver's cancellation
    /// flag cannot rule that out, because the next statement clears the flag.
    Unconfirmed,
    Lagging,
}

impl CheckedConnection {
    /// Takes a connection on which no statement was cancelled.
    pub fn new(connection: Conn) -> Self {
        Self {
            connection,
            replies: Replies::InSync,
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

    /// Runs statements of this library, and returns all their rows. Fails if the reply belongs to a service's
    /// statement; the server may still run these statements then.
    pub async fn run(&mut self, statements: &str) -> Result<Vec<Row>, Error> {
        let was_open = self.status_has_transaction();
        let reply = all_rows(self.usable()?, statements).await;
        self.confirm(was_open, reply).await
    }

    /// Resets the session, and runs `restore`, whose only query returns whether it has succeeded. If anything
    /// fails, or this future is dropped, the connection is unusable.
    pub async fn reset(&mut self, restore: &str) -> Result<(), Error> {
        self.usable()?;
        self.replies = Replies::Lagging;
        self.connection.reset().await?;
        let rows = all_rows(&mut self.connection, restore).await?;
        if rows.first().and_then(|row| row.get_opt(0)) == Some(Ok(true)) {
            self.replies = Replies::InSync;
        }
        self.usable().map(drop)
    }

    /// Returns the reply if it belongs to the library's statement. A reply that ends the open transaction
    /// needs no echo query, because a service must not end that transaction. So most commits and rollbacks
    /// take no further round trip, but `XA END` and `XA PREPARE` do.
    async fn confirm<T>(&mut self, was_open: Option<bool>, reply: Result<T, Error>) -> Result<T, Error> {
        if self.connection.is_disconnected() {
            return reply;
        }
        if reply.is_ok() && (was_open, self.status_has_transaction()) == (Some(true), Some(false)) {
            self.replies = Replies::InSync;
        }
        self.check_replies().await?;
        reply
    }

    /// Fails if the replies lag. Takes a round trip if the service has borrowed the connection since the last
    /// check.
    pub async fn check_replies(&mut self) -> Result<(), Error> {
        if self.replies == Replies::Unconfirmed && self.is_usable() {
            self.replies = match self.returns_echo().await {
                true => Replies::InSync,
                false => Replies::Lagging,
            };
        }
        self.usable().map(drop)
    }

    /// Discards the results that the service has left unread, and returns their error, if any. The driver
    /// would otherwise return that error for the next statement, without sending it. Takes a round trip only
    /// if results may be unread.
    pub async fn drain(&mut self) -> Result<(), Error> {
        // An error that the driver has read ahead cannot be distinguished from one that the service has
        // already received.
        let is_drained = self.connection.last_ok_packet().is_some() && !self.has_unread_results();
        // The next statement reports an unusable connection.
        if is_drained || !self.is_usable() {
            return Ok(());
        }
        self.connection.ping().await
    }

    /// Whether the server may still be running a statement: the connection is unusable, or results are
    /// outstanding.
    pub fn may_be_running(&mut self) -> bool {
        !self.is_usable() || self.has_unread_results()
    }

    fn has_unread_results(&mut self) -> bool {
        !QueryResult::<TextProtocol>::new(&mut self.connection).is_empty()
    }

    /// Asks the server whether a transaction is open.
    pub(crate) async fn is_in_transaction(&mut self) -> Result<bool, Error> {
        self.run("do 0").await?;
        Ok(self.status_has_transaction() == Some(true))
    }

    /// Whether a transaction is open, according to the last reply. None after an error.
    pub(crate) fn status_has_transaction(&self) -> Option<bool> {
        let status = self.connection.last_ok_packet()?.status_flags();
        Some(status.contains(StatusFlags::SERVER_STATUS_IN_TRANS))
    }

    /// The echo query: selects a random number, and checks that the reply contains that number.
    async fn returns_echo(&mut self) -> bool {
        let number: u64 = rand::random();
        // The cast and the limit override a `character_set_results` and a `sql_select_limit` that the service
        // may have set.
        let reply = self
            .connection
            .query_first::<Row, _>(format!("select cast({number} as binary) limit 1"))
            .await;
        matches!(reply, Ok(Some(row)) if row.get_opt(0) == Some(Ok(number)))
    }

    /// Whether another SQL transaction may use the connection.
    pub fn is_reusable(&self) -> bool {
        self.replies == Replies::InSync && self.is_usable()
    }

    /// Says goodbye to the server, and closes the connection.
    pub async fn close(self) {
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

async fn all_rows(connection: &mut Conn, statements: &str) -> Result<Vec<Row>, Error> {
    let mut results = connection.query_iter(statements).await?;
    let mut rows = Vec::new();
    while !results.is_empty() {
        rows.extend(results.collect::<Row>().await?);
    }
    results.drop_result().await?;
    Ok(rows)
}

fn unusable() -> Error {
    io::Error::other("the connection is closed, or a statement on it was cancelled in flight; connect again")
        .into()
}
