//! All settings with their values, units and sources, for operators and to detect changes.
//!
//! No setting is a secret: private keys are in files, and the settings name only their folder.

use std::fmt;

use serde_json::Value;

use super::file::File;
use super::sources::{Source, Sources};

/// The units of numbers, by the suffix of the key.
const UNITS: [(&str, &str); 10] = [
    ("_ms", "ms"),
    ("_seconds", "s"),
    ("_mib", "MiB"),
    ("_bytes", "bytes"),
    ("_entries", "entries"),
    ("limits.in_flight", "transactions"),
    ("limits.completing", "transactions"),
    ("limits.begins_per_second", "transactions a second"),
    ("limits.participants", "participants"),
    ("limits.members", "participants"),
];

/// One setting, under its full name, such as `limits.in_flight` and `peers[1].address`.
#[derive(Clone, Debug)]
pub(crate) struct Setting {
    pub(crate) key: String,
    /// Null if the setting has no value.
    pub(crate) value: Value,
    source: Source,
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.value.is_null() {
            return f.write_str("none");
        }
        write!(f, "{}", self.value)?;
        match UNITS.iter().find(|(end, _)| self.key.ends_with(*end)) {
            Some((_, unit)) => write!(f, " {unit}"),
            None => Ok(()),
        }
    }
}

/// The settings of a file, those without a section first.
pub(super) fn list(file: &File, sources: &Sources) -> Vec<Setting> {
    let mut settings = Vec::new();
    // Serialization fails only for paths that are not UTF-8, and all paths were read from UTF-8 text.
    flatten(
        String::new(),
        serde_json::to_value(file).unwrap_or_default(),
        &mut |key, value| {
            let source = sources.of(&key);
            settings.push(Setting { key, value, source });
        },
    );
    settings.sort_by_key(|setting| setting.key.contains('.'));
    settings
}

/// Calls `found` for each value that is neither a section nor a list of sections.
fn flatten(key: String, value: Value, found: &mut impl FnMut(String, Value)) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let name = match key.as_str() {
                    "" => name,
                    section => format!("{section}.{name}"),
                };
                flatten(name, value, found);
            }
        }
        Value::Array(elements) if elements.iter().any(Value::is_object) => {
            for (element, number) in elements.into_iter().zip(1..) {
                flatten(format!("{key}[{number}]"), element, found);
            }
        }
        // Skips keys that a list entry omits, because they have no default to show.
        Value::Null if key.contains('[') => {}
        value => found(key, value),
    }
}

/// One line for each setting: key, value with unit, and source.
pub(crate) fn describe_settings(settings: &[Setting]) -> String {
    let width = |text: &str| text.chars().count();
    let values: Vec<String> = settings.iter().map(ToString::to_string).collect();
    let longest_key = settings.iter().map(|setting| width(&setting.key)).max();
    let longest_value = values.iter().map(|value| width(value)).max();
    let (keys, values_width) = (longest_key.unwrap_or(0), longest_value.unwrap_or(0));
    let line = |(Setting { key, source, .. }, value): (&Setting, &String)| {
        format!("{key:keys$}  {value:values_width$}  {source}\n")
    };
    settings.iter().zip(&values).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_has_a_unit() {
        let settings = list(&File::default(), &Sources::default());
        let numbers: Vec<&Setting> = settings
            .iter()
            .filter(|setting| setting.value.is_number())
            .collect();
        assert!(numbers.len() > 15, "{numbers:?}");
        for setting in numbers {
            assert!(setting.to_string().contains(' '), "{setting:?}");
        }
    }
}
