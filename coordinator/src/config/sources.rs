//! Where each setting comes from.

use std::collections::BTreeMap;
use std::fmt;

use toml::de::{DeTable, DeValue};

/// The environment has precedence over the file, and the file over the defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    File { line: usize },
    Environment { variable: &'static str },
    Default,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { line } => write!(f, "line {line}"),
            Self::Environment { variable } => f.write_str(variable),
            Self::Default => f.write_str("default"),
        }
    }
}

/// The sources of all keys that are set, under their full names, such as `limits.in_flight` and
/// `peers[1].address`.
#[derive(Debug, Default)]
pub(super) struct Sources {
    known: BTreeMap<String, Source>,
    replaced: Vec<ReplacedSetting>,
}

/// A value in the file that an environment variable overrides.
#[derive(Clone, Debug)]
pub(crate) struct ReplacedSetting {
    line: usize,
    key: String,
    variable: &'static str,
}

impl fmt::Display for ReplacedSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { line, key, variable } = self;
        write!(f, "{variable} replaces line {line}, key {key}")
    }
}

impl Sources {
    pub(super) fn of_file(text: &str, table: &DeTable<'_>) -> Self {
        let mut sources = Self::default();
        sources.read(text, "", table);
        sources
    }

    fn read(&mut self, text: &str, prefix: &str, table: &DeTable<'_>) {
        for (key, value) in table.iter() {
            let name = format!("{prefix}{}", key.get_ref());
            self.insert(&name, line(text, key.span().start));
            match value.get_ref() {
                DeValue::Table(section) => self.read(text, &format!("{name}."), section),
                DeValue::Array(elements) => {
                    for (element, number) in elements.iter().zip(1..) {
                        if let DeValue::Table(fields) = element.get_ref() {
                            let name = format!("{name}[{number}]");
                            self.insert(&name, line(text, element.span().start));
                            self.read(text, &format!("{name}."), fields);
                        }
                    }
                }
                _ => {}
            }
        }
    }

    fn insert(&mut self, key: &str, line: usize) {
        self.known.insert(key.to_owned(), Source::File { line });
    }

    /// Records that a variable replaces the file's values of a key and its parts.
    pub(super) fn override_with(&mut self, key: &str, variable: &'static str) {
        let part = format!("{key}[");
        self.known.retain(|known, _| !known.starts_with(&part));
        let before = self
            .known
            .insert(key.to_owned(), Source::Environment { variable });
        if let Some(Source::File { line }) = before {
            let key = key.to_owned();
            self.replaced.push(ReplacedSetting { line, key, variable });
        }
    }

    /// The values in the file that environment variables override.
    pub(super) fn replaced(&self) -> &[ReplacedSetting] {
        &self.replaced
    }

    pub(super) fn of(&self, key: &str) -> Source {
        match (self.known.get(key), self.nearest(key)) {
            (Some(source), _) => *source,
            // The key is part of a value that a variable sets as a whole, such as a peer's address in
            // `UNANIMO_PEERS`.
            (None, source @ Source::Environment { .. }) => source,
            (None, Source::File { .. } | Source::Default) => Source::Default,
        }
    }

    /// The source of a key or, if the key is not set, of the nearest enclosing section or list.
    pub(super) fn nearest(&self, key: &str) -> Source {
        let mut part = key;
        loop {
            if let Some(source) = self.known.get(part) {
                return *source;
            }
            let Some(end) = part.rfind(['.', '[']) else {
                return Source::Default;
            };
            part = &part[..end];
        }
    }
}

/// The number of the line with this byte.
pub(super) fn line(text: &str, byte: usize) -> usize {
    let before = text.get(..byte).unwrap_or(text);
    before.matches('\n').count() + 1
}
