//! Settings of a database server that would break promises, for error messages.

use std::fmt;

/// A setting with which the server would not keep a promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrongSetting {
    /// The setting's name on the database server.
    pub name: &'static str,
    /// The value that the server reports.
    pub value: String,
    /// What goes wrong, and the remedy.
    pub remedy: String,
}

impl fmt::Display for WrongSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {}: {}", self.name, self.value, self.remedy)
    }
}

/// Joins the settings for an error message.
pub fn join_settings(settings: &[WrongSetting]) -> String {
    let settings: Vec<String> = settings.iter().map(ToString::to_string).collect();
    settings.join("; ")
}
