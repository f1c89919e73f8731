//! Paths among the arguments of commands.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use unanimo_core::check_expanded;

/// Parses a path that a command creates. A shell does not expand `--folder=~/certificates`, nor a path in
/// quotes.
pub(super) fn expanded_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| check_expanded(&path).map(|()| path))
}
