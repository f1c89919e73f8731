//! The problems of a configuration.

use std::fmt;

use super::sources::{Source, Sources};

/// A problem with one setting.
#[derive(Debug)]
struct Problem {
    source: Source,
    /// Empty for a line that is not TOML.
    key: String,
    /// The cause and the remedy.
    text: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { source, key, text } = self;
        match source {
            Source::File { line } if key.is_empty() => write!(f, "line {line}: {text}"),
            Source::File { line } => write!(f, "line {line}, key {key}: {text}"),
            Source::Environment { variable } => write!(f, "environment variable {variable}: {text}"),
            Source::Default if key.is_empty() => f.write_str(text),
            Source::Default => write!(f, "key {key}: {text}"),
        }
    }
}

impl Problem {
    /// Whether the problem is about this key or a part of the key.
    fn concerns(&self, key: &str) -> bool {
        let rest = self.key.strip_prefix(key);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    }
}

/// All problems of a configuration.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    sources: Sources,
    problems: Vec<Problem>,
    /// Part of the file cannot be parsed, so a key that seems to be missing may be in that part.
    is_partial: bool,
}

impl Findings {
    pub(super) fn new(sources: Sources) -> Self {
        Self {
            sources,
            ..Self::default()
        }
    }

    pub(super) fn sources(&self) -> &Sources {
        &self.sources
    }

    pub(super) fn sources_mut(&mut self) -> &mut Sources {
        &mut self.sources
    }

    pub(super) fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Adds a syntax error of the file. Only the first one of a line counts, because one mistake may cause
    /// several.
    pub(super) fn add_unreadable(&mut self, source: Source, text: &str) {
        self.is_partial = true;
        if self.problems.iter().all(|earlier| earlier.source != source) {
            self.problems.push(Problem {
                source,
                key: String::new(),
                text: text.to_owned(),
            });
        }
    }

    /// Adds a problem, unless an earlier problem causes it: the value is in a malformed line, or is compared
    /// with an invalid value.
    pub(crate) fn add(&mut self, key: &str, text: impl Into<String>) {
        let (source, text) = (self.sources.nearest(key), text.into());
        let causes = |earlier: &Problem| match earlier.key.as_str() {
            "" => earlier.source == source,
            // Only a dotted key is matched, because only such a name cannot occur in a message by accident.
            other => other.contains('.') && text.contains(other),
        };
        if !self.problems.iter().any(causes) {
            let key = key.to_owned();
            self.problems.push(Problem { source, key, text });
        }
    }

    /// Returns the value in `result`, or records its error as a problem with `key` and returns None.
    pub(crate) fn check<T>(&mut self, key: &str, result: Result<T, impl fmt::Display>) -> Option<T> {
        result.map_err(|error| self.add(key, error.to_string())).ok()
    }

    /// Whether there is a problem with the key or a part of it.
    pub(super) fn has_problem_with(&self, key: &str) -> bool {
        self.problems.iter().any(|problem| problem.concerns(key))
    }

    /// Drops the problems with this key and its parts.
    pub(super) fn ignore(&mut self, key: &str) {
        self.problems.retain(|problem| !problem.concerns(key));
    }

    /// The problems in the order of the file, each with its place, cause and remedy.
    pub(super) fn into_texts(mut self) -> Vec<String> {
        self.problems.sort_by_key(|problem| problem.source);
        self.problems.iter().map(ToString::to_string).collect()
    }
}
