//! The state from which every method of a participant starts.
//!
//! A service's code can change its session in many ways: variables, temporary tables, named locks, the
//! current database, the role, and prepared statements, which keep the database in which they were prepared.
//! The driver cannot ask the server to report such changes. So a connection that was lent gets
//! `COM_RESET_CONNECTION`, which clears all of that but for the database and the role, and then the
//! statements of its [`Baseline`].

use std::collections::HashMap;

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Error};

use crate::loan::mariadb::READ_IDENTITY;

/// Restores defaults that a server may have changed: a commit begins no new transaction, a query returns all
/// its rows, and text is UTF-8, as the driver assumes. `set names` would also replace a UTF-8 collation that
/// the server has chosen.
pub const DEFAULTS: &str = "set completion_type = no_chain, sql_select_limit = 18446744073709551615, \
     character_set_client = utf8mb4, character_set_results = utf8mb4, \
     collation_connection = if(@@character_set_connection = 'utf8mb4', @@collation_connection, 'utf8mb4_general_ci')";

/// The statements that restore a session as it was after its login.
pub struct Baseline {
    scope: String,
    session: String,
}

impl Baseline {
    /// Records the state of a new session, in which `settings` have run. Resets the session to learn what a
    /// reset loses, so the session must hold no lock yet.
    pub async fn record(connection: &mut Conn, settings: &str) -> Result<Self, Error> {
        let (role, database): (String, String) =
            connection.query_first(READ_IDENTITY).await?.unwrap_or_default();
        let scope = format!("{DEFAULTS}; {role}; {database}");
        let mut session = format!("{scope}; {settings}");

        // The server sets some variables only at the login: those of `init_connect`, and the limits of the
        // account.
        let at_login = variables(connection, "session").await?;
        connection.reset().await?;
        connection.query_drop(&session).await?;
        let mut after_reset = variables(connection, "session").await?;
        // Variables without a global value, such as `timestamp`, are no settings.
        let global = variables(connection, "global").await?;
        after_reset.retain(|name, _| global.contains_key(name));
        let lost = at_login
            .iter()
            .filter(|(name, value)| after_reset.get(*name).is_some_and(|now| now != *value));
        let sets: Vec<String> = lost
            .map(|(name, value)| format!("set session {name} = {}", literal(value.as_deref())))
            .collect();
        for set in sets {
            match connection.query_drop(&set).await {
                Ok(()) => session = format!("{session}; {set}"),
                // The variable only reports something, as `max_user_connections` does.
                Err(Error::Server(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self { scope, session })
    }

    /// Restores what the library's own statements depend on: the database, the role and the character set.
    /// They may run within a transaction.
    pub fn scope(&self) -> &str {
        &self.scope
    }

    /// Restores the whole session after a reset.
    pub fn session(&self) -> &str {
        &self.session
    }
}

async fn variables(connection: &mut Conn, scope: &str) -> Result<HashMap<String, Option<Vec<u8>>>, Error> {
    let rows = connection.query(format!("show {scope} variables")).await?;
    Ok(rows.into_iter().collect())
}

/// The value of a variable as SQL. The server refuses a string for a numeric variable.
fn literal(value: Option<&[u8]>) -> String {
    match value {
        None => "null".to_owned(),
        Some(number) if !number.is_empty() && number.iter().all(|byte| b"0123456789.".contains(byte)) => {
            String::from_utf8_lossy(number).into_owned()
        }
        Some(text) => {
            let digits: String = text.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("_utf8mb4 x'{digits}'")
        }
    }
}
