//! Installs and migrates the procedures that services call.
//!
//! Each procedure has its version as its comment. An agent replaces one of a lower version, and leaves one of
//! a higher version alone, so a procedure has to serve the agents of the release before it.
//!
//! `unanimo_join` runs as the user who has created it, its *definer*, so that services need no privilege on
//! the library's tables. It stops working when that user is dropped, and MySQL lets few administrators drop
//! the definer of any procedure. So a starting agent makes its own user the definer of all, and a running one
//! does so if the join fails.
//!
//! On MySQL a prepared branch may hold a lock on a procedure that it has called, and only the starting agent
//! may be able to end that branch. Even `create procedure if not exists` waits for this lock. So the catalog
//! decides what runs, each attempt waits for a second, and a start leaves the rest to [`Routines::maintain`].

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use thiserror::Error;
use unanimo_core::error_chain;
use unanimo_participant::database::tickets::POSTPONED;
use unanimo_sql::BoxError;
use unanimo_sql::mariadb::target::Target;
use unanimo_sql::schema::account;

use crate::connections::failure::{code, with_timeout};
use crate::flavor::Flavor;

const ROUTINES: &str = include_str!("routines.sql");
const JOIN: &str = "unanimo_join";
const CREATE: &str = "create procedure ";

/// Reads each procedure's name, its comment, and whether its definer is another user.
const CATALOG: &str = "select routine_name, routine_comment, definer <> current_user() \
     from information_schema.routines where routine_schema = database() and routine_type = 'PROCEDURE' \
     and routine_name like 'unanimo%' limit 100";

/// Serialises the agents of a database.
const LOCK: &str = "concat('unanimo_routines/', crc32(database()))";

const LOCK_WAIT_TIMEOUT: u16 = 1205;
const DEADLOCK: u16 = 1213;
/// An agent that takes no lock has created the procedure meanwhile.
const EXISTS: u16 = 1304;
/// The user lacks a privilege for the database, or for a procedure.
const DENIED: [u16; 2] = [1044, 1370];
/// The procedure's definer is an administrator of MySQL.
const PRIVILEGED: u16 = 1227;
/// A procedure's definer does not exist, or may not execute it.
const NO_DEFINER: [u16; 3] = [1449, 1045, 1370];

#[derive(Debug, Error)]
enum RoutineError {
    #[error(
        "a prepared ticket, a running call or another agent holds a lock on the procedure {0}. The agent ends tickets \
         meanwhile, and retries"
    )]
    InUse(&'static str),
    #[error("the database user may not install the procedure {name}. Run as an administrator: {remedy}")]
    Denied {
        name: &'static str,
        remedy: String,
        is_missing: bool,
        source: mysql_async::Error,
    },
    #[error("cannot check or install the procedures")]
    Query(#[from] mysql_async::Error),
}

/// A procedure of this release.
struct Routine {
    name: &'static str,
    version: u32,
    /// The statement that creates it, from its name on.
    definition: &'static str,
}

/// Why a procedure has to be installed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Missing,
    /// It is outdated, or has the wrong definer. That stops no start, because tickets may wait for the agent.
    Replaceable,
}

/// What to do with a procedure that works, and whose definer is another user.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OtherDefiner {
    Replace,
    Keep,
}

fn routines() -> impl Iterator<Item = Routine> {
    ROUTINES.split("\n\n").filter_map(|text| {
        let definition = text.strip_prefix(CREATE)?;
        let (name, rest) = definition.split_once('(')?;
        let version = version_of(rest.split('\'').nth(1)?);
        Some(Routine {
            name,
            version,
            definition,
        })
    })
}

/// The first version of each procedure has no comment.
fn version_of(comment: &str) -> u32 {
    let number = comment.strip_prefix("version ");
    number.and_then(|number| number.parse().ok()).unwrap_or(1)
}

/// The procedures of a database, as one agent keeps them.
pub(super) struct Routines {
    flavor: Flavor,
    other_definer: OtherDefiner,
    /// None after an error, because closing the connection releases its locks.
    connection: Option<Conn>,
}

impl Routines {
    /// Installs what can be installed at once, for an agent's start.
    pub(super) async fn install(target: &Target, flavor: Flavor) -> Result<Self, BoxError> {
        let mut routines = Self {
            flavor,
            other_definer: OtherDefiner::Replace,
            connection: None,
        };
        if let Err(error) = routines.maintain(target).await {
            let Some(
                RoutineError::InUse(_)
                | RoutineError::Denied {
                    is_missing: false, ..
                },
            ) = error.downcast_ref()
            else {
                return Err(error);
            };
            tracing::warn!(error = error_chain(&*error), "{POSTPONED}");
        }
        Ok(routines)
    }

    /// Tries once to install each procedure that is missing, outdated or unusable.
    pub(super) async fn maintain(&mut self, target: &Target) -> Result<(), BoxError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => target.connect().await?,
        };
        let migrated = with_timeout(migrate(&mut connection, self.flavor, self.other_definer)).await?;
        // Agents with different users would otherwise take the procedure from each other for ever.
        if !matches!(migrated, Err(RoutineError::InUse(_))) {
            self.other_definer = OtherDefiner::Keep;
        }
        migrated?;
        self.connection = Some(connection);
        Ok(())
    }
}

async fn migrate(connection: &mut Conn, flavor: Flavor, other: OtherDefiner) -> Result<(), RoutineError> {
    let Some((first, _)) = find_faults(connection, other).await?.into_iter().next() else {
        return Ok(());
    };
    if connection
        .query_first(format!("select get_lock({LOCK}, 5)"))
        .await?
        != Some(Some(true))
    {
        return Err(RoutineError::InUse(first.name));
    }
    connection.query_drop("set lock_wait_timeout = 1").await?;
    // Another agent may have installed them meanwhile.
    let mut result = Ok(());
    for (routine, fault) in find_faults(connection, other).await? {
        result = result.and(routine.install(connection, flavor, fault).await);
    }
    connection.query_drop(format!("do release_lock({LOCK})")).await?;
    result
}

async fn find_faults(
    connection: &mut Conn,
    other: OtherDefiner,
) -> Result<Vec<(Routine, Fault)>, RoutineError> {
    let installed: Vec<(String, String, bool)> = connection.query(CATALOG).await?;
    let mut faults = Vec::new();
    for routine in routines() {
        let found = installed.iter().find(|(name, ..)| name == routine.name);
        let fault = match found.map(|(_, comment, is_foreign)| (version_of(comment), *is_foreign)) {
            None => Fault::Missing,
            Some((version, _)) if version < routine.version => Fault::Replaceable,
            Some((version, is_foreign)) if version > routine.version || !is_foreign => continue,
            Some(_) if other == OtherDefiner::Replace => Fault::Replaceable,
            Some(_) if routine.name == JOIN && !has_definer(connection).await? => Fault::Replaceable,
            Some(_) => continue,
        };
        faults.push((routine, fault));
    }
    // Only the first failure is reported.
    faults.sort_by_key(|(_, fault)| *fault != Fault::Missing);
    Ok(faults)
}

/// Whether the definer of `unanimo_join` can run it. Only an administrator may read the list of users, so this
/// makes a call, which the procedure refuses.
async fn has_definer(connection: &mut Conn) -> Result<bool, mysql_async::Error> {
    let Err(error) = connection.query_drop("call unanimo_join(null, null, null)").await else {
        return Ok(true);
    };
    code(&error).map(|code| !NO_DEFINER.contains(&code)).ok_or(error)
}

impl Routine {
    async fn install(&self, connection: &mut Conn, flavor: Flavor, fault: Fault) -> Result<(), RoutineError> {
        let Self { name, definition, .. } = self;
        let statements = match (fault, flavor) {
            (Fault::Missing, _) => format!("{CREATE}{definition}"),
            (_, Flavor::MariaDb) => format!("create or replace procedure {definition}"),
            // MySQL cannot replace a procedure. The first statement keeps a user who may not create one from
            // dropping it.
            (_, Flavor::MySql) => {
                format!("{CREATE}if not exists {definition}; drop procedure {name}; {CREATE}{definition}")
            }
        };
        let Err(source) = connection.query_drop(statements).await else {
            return Ok(());
        };
        match code(&source) {
            Some(LOCK_WAIT_TIMEOUT | DEADLOCK | EXISTS) => Err(RoutineError::InUse(name)),
            Some(code) if DENIED.contains(&code) || code == PRIVILEGED => {
                let session = connection
                    .query_first("select database(), current_user()")
                    .await?;
                let (database, user): (String, String) = session.unwrap_or_default();
                let (database, user) = (database.replace('`', "``"), account(&user));
                let remedy = match code {
                    PRIVILEGED => format!("drop procedure `{database}`.{name};"),
                    _ => format!("grant create routine, alter routine, execute on `{database}`.* to {user};"),
                };
                Err(RoutineError::Denied {
                    name,
                    remedy,
                    is_missing: fault == Fault::Missing,
                    source,
                })
            }
            _ => Err(source.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;

    /// A procedure that changes without its version never reaches an existing database.
    #[test]
    fn each_version_has_one_text() {
        let describe = |routine: Routine| {
            let hash = Sha256::digest(routine.definition.trim());
            format!(
                "{} {} {:02x}{:02x}{:02x}",
                routine.name, routine.version, hash[0], hash[1], hash[2]
            )
        };
        let expected = [
            "unanimo_join 2 431d53",
            "unanimo_leave 2 4275bb",
            "unanimo_send 2 0b9ed1",
        ];
        assert_eq!(routines().map(describe).collect::<Vec<_>>(), expected);
    }
}
