//! The lifetime of a setting at the server.

#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope {
    /// For all transactions of a connection.
    Session,
    /// For one transaction, as behind a pooler, which may run the next one in another session.
    Transaction,
}

impl Scope {
    /// The SQL command that changes a setting for this lifetime.
    pub(crate) fn command(self) -> &'static str {
        match self {
            Self::Session => "set",
            Self::Transaction => "set local",
        }
    }
}
