//! Parsers for the arguments of commands: whole command lines, durations such as `200ms`, `5s` or `1m`, and
//! paths.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use unanimo_core::{check_expanded, may_have_secret, unless_secret};

/// Each unit and its length in milliseconds.
const UNITS: [(&str, u64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1000),
    ("ms", 1),
];

/// Parses the command line, or exits with an error that shows no secret. clap's own errors quote any argument
/// that it cannot place, such as a URL without its option, or the rest of a password with a space.
pub fn parse_arguments<P: Parser>() -> P {
    P::try_parse().unwrap_or_else(|error| without_secrets(error, &P::command()).exit())
}

fn without_secrets(error: clap::Error, command: &clap::Command) -> clap::Error {
    let place = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    let Some(ContextValue::String(given)) = error.get(place) else {
        return error;
    };
    let shown = match place {
        ContextKind::InvalidValue if !may_have_secret(given) => return error,
        ContextKind::InvalidValue => unless_secret(given).to_owned(),
        _ => option_name(given),
    };
    if shown == *given {
        return error;
    }
    // Leaves out the tips and the error of the value's parser, which repeat the argument.
    let mut bare = clap::Error::new(error.kind()).with_cmd(command);
    for (kind, value) in error
        .context()
        .filter(|(kind, _)| *kind != ContextKind::Suggested)
    {
        bare.insert(kind, value.clone());
    }
    bare.insert(place, ContextValue::String(shown));
    bare
}

/// The name of the option with which an argument begins, and an ellipsis for all else.
fn option_name(argument: &str) -> String {
    let end = match argument.starts_with('-') {
        true => argument.find(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c)),
        false => Some(0),
    };
    end.map_or_else(|| argument.to_owned(), |end| format!("{}…", &argument[..end]))
}

/// A parser for the command line: a duration with its unit, within these bounds.
pub fn duration(
    bounds: RangeInclusive<Duration>,
) -> impl Fn(&str) -> Result<Duration, String> + Clone + Send + Sync + 'static {
    let (min, max) = bounds.into_inner();
    move |text| {
        read(text)
            .filter(|duration| (min..=max).contains(duration))
            .ok_or_else(|| {
                let (min, max) = (in_units(min), in_units(max));
                format!(
                    "use a time from {min} to {max} with its unit (ms, s, m, h or d), such as 200ms, 5s or 1m"
                )
            })
    }
}

fn read(text: &str) -> Option<Duration> {
    let end = text.find(|character: char| !character.is_ascii_digit())?;
    let (number, unit) = text.split_at(end);
    let (_, unit_ms) = UNITS.into_iter().find(|(name, _)| *name == unit)?;
    let ms = number.parse::<u64>().ok()?.checked_mul(unit_ms)?;
    Some(Duration::from_millis(ms))
}

/// The duration in the largest unit that needs no fraction.
fn in_units(duration: Duration) -> String {
    let ms = duration.as_millis();
    let mut units = UNITS
        .into_iter()
        .map(|(name, unit_ms)| (name, u128::from(unit_ms)));
    match units.find(|(_, unit_ms)| ms >= *unit_ms && ms.is_multiple_of(*unit_ms)) {
        Some((name, unit_ms)) => format!("{}{name}", ms / unit_ms),
        None => "0s".to_owned(),
    }
}

/// Parses a path that a command creates. A shell does not expand `--folder=~/certificates`, nor a path in
/// quotes.
pub fn expanded_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| check_expanded(&path).map(|()| path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bounds_are_printed_in_the_input_format() {
        let day = Duration::from_secs(86_400);
        let parse = duration(Duration::ZERO..=30 * day);
        assert_eq!(parse("2d"), Ok(2 * day));
        assert_eq!(parse("48h"), Ok(2 * day));
        for wrong in ["31d", "2w", "2", "d", ""] {
            let error = parse(wrong).unwrap_err();
            assert!(error.starts_with("use a time from 0s to 30d with"), "{error}");
        }
        for text in ["20ms", "1500ms", "90s", "1h", "36h"] {
            assert_eq!(read(text).map(in_units).as_deref(), Some(text));
        }
    }
}
