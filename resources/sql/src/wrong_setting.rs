//! Settings of a database server that would break promises, for error messages.

use std::fmt;

/// The statements that change a setting of the whole server, on PostgreSQL and on MariaDB.
const SERVER_WIDE: [&str; 2] = ["`alter system ", "`set global "];

/// A setting with which the server would not keep a promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrongSetting {
    /// The setting's name on the database server.
    pub name: &'static str,
    /// The value that the server reports.
    pub value: String,
    /// The consequence of the wrong value, and the remedy.
    pub remedy: String,
}

impl fmt::Display for WrongSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {}: {}", self.name, self.value, self.remedy)
    }
}

/// Joins the settings for an error message. Adds a hint if a remedy has a statement that managed servers
/// forbid.
pub fn join_settings(settings: &[WrongSetting]) -> String {
    let settings: Vec<String> = settings.iter().map(ToString::to_string).collect();
    let joined = settings.join("; ");
    match SERVER_WIDE.iter().any(|statement| joined.contains(statement)) {
        true => {
            format!("{joined}. On a managed server, change server-wide settings in the provider's parameters")
        }
        false => joined,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_server_wide_remedies_mention_managed_servers() {
        for (remedy, expected) in [
            ("Run `alter system set max_connections = 200`", true),
            ("Run `set global sync_binlog = 1`", true),
            ("Run `alter role shop set synchronous_commit = on`", false),
            ("Connect to the primary", false),
        ] {
            let setting = WrongSetting {
                name: "name",
                value: "0".to_owned(),
                remedy: remedy.to_owned(),
            };
            assert_eq!(
                join_settings(&[setting]).contains("managed server"),
                expected,
                "{remedy}"
            );
        }
    }
}
