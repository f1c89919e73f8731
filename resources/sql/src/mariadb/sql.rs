//! The SQL transaction of a branch, as operations use it.

use std::ops::{Deref, DerefMut};

use mysql_async::Conn;
use tokio::sync::OwnedMutexGuard;
use unanimo_values::TransactionId;

use super::checked::CheckedConnection;

/// The SQL transaction in which an operation runs, as a connection of [`mysql_async`]. Its
/// [`Queryable`](mysql_async::prelude::Queryable) has the methods for queries.
///
/// The operation must neither end the transaction nor keep this value after its return: in both cases the
/// vote is No. Statements such as `CREATE TABLE` and `TRUNCATE` also end the transaction. An error in a
/// result that the operation leaves unread fails the operation.
///
/// If the future of a statement is dropped before its reply, as by `timeout` or `select!`, the operation has
/// to return: the driver would give that reply to the next statement. The library then closes the connection,
/// and the vote is No. There are two exceptions, if further statements use the same borrow of the [`Conn`].
/// The library notices the lag only after its own commit, so the operation's work may take effect. And it
/// does not notice the lag at all if the last of these statements ends the transaction.
pub struct Sql {
    #[doc(hidden)]
    pub connection: OwnedMutexGuard<CheckedConnection>,
    #[doc(hidden)]
    pub transaction: TransactionId,
}

impl Sql {
    /// The id of the Unanimo transaction, for a service that stores it with its data. While a hold is being
    /// created or released there is no transaction, so this returns a placeholder id derived from the hold's
    /// id.
    pub fn transaction(&self) -> TransactionId {
        self.transaction
    }
}

impl Deref for Sql {
    type Target = Conn;

    fn deref(&self) -> &Conn {
        &self.connection
    }
}

impl DerefMut for Sql {
    fn deref_mut(&mut self) -> &mut Conn {
        self.connection.lend()
    }
}
