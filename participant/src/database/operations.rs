//! Finds the service's function for an operation.
//!
//! A named operation is a JSON object with one member, `{"debit": arguments}`. The function of that name gets
//! the arguments. Any other operation goes whole to the function without a name, if the service has one.
//! Otherwise this process does not understand it, and the leader asks the service's other processes.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use unanimo_core::{Reason, abbreviate};

use crate::Bytes;

/// Bounds, in characters, of what a reason quotes.
const MAX_QUOTED_NAME: usize = 64;
const MAX_QUOTED_NAMES: usize = 160;

/// The functions of a service, of the type `F`.
#[derive(Clone)]
pub struct Operations<F> {
    named: BTreeMap<String, F>,
    unnamed: Option<F>,
}

impl<F> Default for Operations<F> {
    fn default() -> Self {
        Self {
            named: BTreeMap::new(),
            unnamed: None,
        }
    }
}

impl<F> Operations<F> {
    /// Adds the function of a name.
    ///
    /// # Panics
    ///
    /// If the name already has a function.
    #[track_caller]
    pub fn add(&mut self, name: &str, function: F) {
        let is_new = self.named.insert(name.to_owned(), function).is_none();
        assert!(is_new, "the operation {name:?} is registered twice");
    }

    /// Sets the function for all operations without a registered name.
    pub fn set_unnamed(&mut self, function: F) {
        self.unnamed = Some(function);
    }

    /// The function for an operation, and its argument.
    ///
    /// # Errors
    ///
    /// The reason for a No, if there is no such function.
    pub fn route(&self, operation: Bytes) -> Result<(&F, Bytes), Reason> {
        if self.named.is_empty() {
            let none = "this service accepts no one-shot operations: it only joins interactive transactions";
            let unnamed = self
                .unnamed
                .as_ref()
                .ok_or_else(|| Reason::not_understood(none))?;
            return Ok((unnamed, operation));
        }
        let parsed = serde_json::from_slice(&operation).map(|Members(members)| members);
        let members = parsed.as_deref().unwrap_or_default();
        if let [(name, arguments)] = members
            && let Some(function) = self.named.get(name)
        {
            return Ok((function, operation.slice_ref(arguments.get().as_bytes())));
        }
        // A map in the function without a name would keep only the last of the repeated members.
        let is_repeated = |name: &&String| members.iter().filter(|(other, _)| other == *name).count() > 1;
        let problem = match (
            self.named.keys().find(is_repeated),
            &self.unnamed,
            &parsed,
            members,
        ) {
            (Some(name), ..) => format!("malformed operation: it has {name:?} more than once"),
            (None, Some(unnamed), ..) => return Ok((unnamed, operation.clone())),
            (None, None, Err(error), _) => {
                format!(
                    "malformed operation: {}",
                    abbreviate(&error.to_string(), MAX_QUOTED_NAMES)
                )
            }
            (None, None, Ok(_), [(name, _)]) => {
                format!("unknown operation {:?}", abbreviate(name, MAX_QUOTED_NAME))
            }
            (None, None, Ok(_), _) => {
                format!(
                    "malformed operation: it has {} members instead of one",
                    members.len()
                )
            }
        };
        let known: Vec<&str> = self.named.keys().map(String::as_str).collect();
        let known = abbreviate(&known.join(", "), MAX_QUOTED_NAMES);
        Err(Reason::not_understood(format!(
            "{problem}; this version of the service knows: {known}"
        )))
    }
}

/// The members of a JSON object, including repeated ones. Their values are skipped without recursion.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Deserialize<'a> for Members<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'a> Visitor<'a> for Members<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#"{"name": arguments}"#)
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut object: A) -> Result<Self, A::Error> {
        while let Some(member) = object.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cause;

    fn wallet() -> Operations<&'static str> {
        let mut operations = Operations::default();
        operations.add("debit", "debit");
        operations.add("credit", "credit");
        operations
    }

    fn route(operations: &Operations<&str>, operation: &str) -> String {
        match operations.route(operation.to_owned().into()) {
            Ok((function, argument)) => format!("{function}({})", String::from_utf8_lossy(&argument)),
            Err(reason) => {
                assert_eq!(reason.cause(), Cause::NotUnderstood, "{reason}");
                reason.to_string()
            }
        }
    }

    #[test]
    fn only_one_registered_name_reaches_its_function() {
        let mut with_unnamed = wallet();
        with_unnamed.set_unnamed("unnamed");
        for (operation, expected, goes_to_unnamed) in [
            (r#" { "debit" : {"cents": 1} } "#, r#"debit({"cents": 1})"#, false),
            (r#"{"cr\u0065dit": null}"#, "credit(null)", false),
            (
                r#"{"debit": 1, "debit": 2}"#,
                r#"malformed operation: it has "debit" more than once"#,
                false,
            ),
            (
                r#"{"refund": 1}"#,
                r#"unknown operation "refund"; this version of the service knows: credit, debit"#,
                true,
            ),
            (
                r#"{"debit": 1, "credit": 2}"#,
                "malformed operation: it has 2 members",
                true,
            ),
            ("{}", "malformed operation: it has 0 members", true),
            (
                r#"{"debit": 1} {"debit": 2}"#,
                "malformed operation: trailing characters",
                true,
            ),
            ("[1]", "malformed operation: invalid type", true),
            ("", "malformed operation: EOF", true),
        ] {
            let routed = route(&wallet(), operation);
            assert!(routed.starts_with(expected), "{operation}: {routed}");
            let whole = format!("unnamed({operation})");
            assert_eq!(
                route(&with_unnamed, operation),
                if goes_to_unnamed { whole } else { routed }
            );
        }
    }

    #[test]
    fn a_reason_quotes_a_bounded_part_of_the_names() {
        let mut operations = wallet();
        for number in 0..1000 {
            operations.add(&format!("operation-{number}"), "other");
        }
        let reason = route(&operations, &format!(r#"{{"{}": 1}}"#, "x".repeat(10_000)));
        assert!(reason.contains("credit, debit") && reason.len() < 300, "{reason}");
    }

    #[test]
    #[should_panic(expected = r#"the operation "debit" is registered twice"#)]
    fn a_name_has_one_function() {
        wallet().add("debit", "again");
    }
}
