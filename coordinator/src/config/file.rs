//! The keys of a configuration file.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use unanimo_core::may_have_secret;
use unanimo_program::LogFormat;

use super::findings::Findings;
use super::sections::roles::RoleEntry;
use super::sections::tls;
use super::sources::{Source, Sources, line};
use super::{LimitsConfig, RaftConfig, RetentionConfig};

/// The keys of the file. Keys without a default are optional here, because environment variables may set
/// them.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct File {
    pub(super) cluster: Option<String>,
    pub(super) node: Option<u64>,
    pub(super) listen: Option<String>,
    pub(super) metrics_address: Option<SocketAddr>,
    pub(super) certificates: Option<PathBuf>,
    pub(super) tls: Option<tls::TlsMode>,
    pub(super) allow_plain_text: bool,
    pub(super) log_format: LogFormat,
    pub(super) data: Option<PathBuf>,
    pub(super) join: bool,
    pub(super) peers: Option<Vec<Peer>>,
    pub(super) raft: RaftConfig,
    pub(super) limits: LimitsConfig,
    pub(super) retention: RetentionConfig,
    pub(super) roles: Vec<RoleEntry>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Peer {
    pub(super) node: Option<u64>,
    pub(super) address: Option<String>,
}

impl File {
    /// Parses the text of a file. Reports and skips malformed parts, so that they do not hide other problems.
    pub(super) fn read(text: &str) -> (Self, Findings) {
        let (mut table, errors) = DeTable::parse_recoverable(text);
        let mut findings = Findings::new(Sources::of_file(text, table.get_ref()));
        let source_of = |span: Option<Range<usize>>| match span {
            Some(span) => Source::File {
                line: line(text, span.start),
            },
            None => Source::Default,
        };
        for error in errors {
            findings.add_unreadable(source_of(error.span()), error.message());
        }
        loop {
            let error = match Self::deserialize(toml::Deserializer::from(table.clone())) {
                Ok(file) => return (file, findings),
                Err(error) => error,
            };
            let at = error.span();
            match at.as_ref().and_then(|at| remove(table.get_mut(), at)) {
                Some(key) => findings.add(&key, replace_type_names(&without_secret(error.message()))),
                None => {
                    findings.add_unreadable(source_of(at), error.message());
                    return (Self::default(), findings);
                }
            }
        }
    }
}

/// Removes the innermost key or value at the byte range `at`, and returns its full name.
fn remove(table: &mut DeTable<'_>, at: &Range<usize>) -> Option<String> {
    let mut own = None;
    for (key, value) in table.iter_mut() {
        let name = key.get_ref().to_string();
        match remove_within(value, at) {
            Some(rest) if !rest.is_empty() => return Some(name + &rest),
            None if key.span() != *at => {}
            Some(_) | None => {
                own = Some(name);
                break;
            }
        }
    }
    let own = own?;
    table.remove(own.as_str());
    Some(own)
}

/// Like `remove`, within a value. Returns the rest of the name, which is empty if the caller has to remove
/// the value itself.
fn remove_within(value: &mut Spanned<DeValue<'_>>, at: &Range<usize>) -> Option<String> {
    let is_here = value.span() == *at;
    let within = match value.get_mut() {
        DeValue::Table(fields) => remove(fields, at).map(|key| format!(".{key}")),
        DeValue::Array(elements) => elements.iter_mut().zip(1..).find_map(|(element, number)| {
            let rest = remove_within(element, at)?;
            // Removes the whole list, because it would mean something else without one of its elements.
            Some(match rest.as_str() {
                "" => rest,
                _ => format!("[{number}]{rest}"),
            })
        }),
        _ => None,
    };
    within.or_else(|| is_here.then(String::new))
}

/// Drops the value that a message of serde quotes, if it may have a secret.
fn without_secret(message: &str) -> String {
    match message.rsplit_once(", expected ") {
        Some((found, expected)) if may_have_secret(found) => format!("invalid value, expected {expected}"),
        Some(_) | None => message.to_owned(),
    }
}

/// Replaces Rust type names in an error message with words that operators understand.
fn replace_type_names(message: &str) -> String {
    ["usize", "u64", "u32"]
        .iter()
        .fold(message.to_owned(), |text, kind| {
            text.replace(&format!("expected {kind}"), "expected a whole number")
        })
}
