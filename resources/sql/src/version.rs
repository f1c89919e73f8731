//! The oldest versions of the servers on which each part of the library works.

use crate::sql::Dialect;
use crate::wrong_setting::WrongSetting;

/// The oldest version of each server that a part of the library accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OldestVersions {
    postgres: u32,
    mariadb: (u32, u32),
    mysql: (u32, u32),
}

impl OldestVersions {
    /// For participants and relays. PostgreSQL 13 has the type `xid8`. MariaDB before 10.6 loses prepared XA
    /// branches with their connection, or is untested. On MySQL before 8.0.30 a crash could leave XA branches
    /// and the binary log at odds, and 8.0 is untested.
    pub const PARTICIPANT: Self = Self {
        postgres: 13,
        mariadb: (10, 6),
        mysql: (8, 4),
    };

    /// Sagas need an outbox, and `skip locked`.
    pub(crate) const SAGAS: Self = Self {
        mysql: (8, 0),
        ..Self::PARTICIPANT
    };

    /// The clean-up of HTTP responses needs `as materialized` and `skip locked`.
    pub(crate) const HTTP: Self = Self {
        postgres: 12,
        ..Self::SAGAS
    };

    /// Consumers need identity columns on PostgreSQL, `idle_transaction_timeout` on MariaDB, and roles on
    /// MySQL.
    pub(crate) const CONSUMER: Self = Self {
        postgres: 10,
        mariadb: (10, 3),
        mysql: (8, 0),
    };

    /// Judges PostgreSQL's `server_version`, or the `version()` of MariaDB or MySQL. None if it is recent
    /// enough.
    pub fn judge(self, dialect: Dialect, version: &str) -> Option<WrongSetting> {
        let found = parse(version);
        let (name, is_too_old, oldest) = match dialect {
            Dialect::Postgres => (
                "server_version",
                found.0 < self.postgres,
                format!("PostgreSQL {}", self.postgres),
            ),
            Dialect::MariaDb => {
                let (mariadb, mysql) = (self.mariadb, self.mysql);
                let oldest = if version.contains("MariaDB") {
                    mariadb
                } else {
                    mysql
                };
                let both = format!(
                    "MariaDB {}.{} or later, or MySQL {}.{}",
                    mariadb.0, mariadb.1, mysql.0, mysql.1
                );
                ("version", found < oldest, both)
            }
        };
        is_too_old.then(|| WrongSetting {
            name,
            value: version.to_owned(),
            remedy: format!("use {oldest} or later"),
        })
    }
}

/// The first two numbers of a version.
fn parse(version: &str) -> (u32, u32) {
    // Some servers add this prefix to their version, for compatibility with old replicas.
    let version = version.strip_prefix("5.5.5-").unwrap_or(version);
    let parts = version.split(|character: char| !character.is_ascii_digit());
    let mut numbers = parts.map(|part| part.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_parsed() {
        for (version, expected) in [
            ("10.11.19-MariaDB-0+deb12u1", (10, 11)),
            ("5.5.5-10.6.4-MariaDB", (10, 6)),
            ("11.4-MariaDB", (11, 4)),
            ("8.4.2", (8, 4)),
            ("15.14 (Debian 15.14-0+deb12u1)", (15, 14)),
            ("19devel", (19, 0)),
            ("unknown", (0, 0)),
        ] {
            assert_eq!(parse(version), expected, "{version}");
        }
    }

    #[test]
    fn each_part_refuses_only_the_versions_that_it_cannot_use() {
        use Dialect::{MariaDb, Postgres};
        let parts = [
            OldestVersions::PARTICIPANT,
            OldestVersions::SAGAS,
            OldestVersions::HTTP,
            OldestVersions::CONSUMER,
        ];
        // Each row has the number of parts that refuse the version, from the first.
        for (dialect, version, refusing) in [
            (Postgres, "13.0", 0),
            (Postgres, "12.22", 2),
            (Postgres, "11.22", 3),
            (Postgres, "9.6.24", 4),
            (MariaDb, "10.6.4-MariaDB", 0),
            (MariaDb, "10.5.29-MariaDB", 3),
            (MariaDb, "10.2.44-MariaDB", 4),
            (MariaDb, "8.4.0", 0),
            (MariaDb, "8.0.43", 1),
            (MariaDb, "5.7.44-log", 4),
        ] {
            let refusals = parts.map(|part| part.judge(dialect, version).is_some());
            assert_eq!(refusals, [0, 1, 2, 3].map(|index| index < refusing), "{version}");
        }
        let refusal = OldestVersions::HTTP.judge(MariaDb, "10.5.29-MariaDB");
        assert_eq!(
            refusal.map(|setting| setting.to_string()).as_deref(),
            Some("version is 10.5.29-MariaDB: use MariaDB 10.6 or later, or MySQL 8.0 or later")
        );
    }
}
