//! Paths in files, variables and options, where no shell expands them.
//!
//! A program takes `~/unanimo` for a folder named `~` in its working directory. Started from elsewhere, it
//! finds no data there, and begins as if it were new.

use std::path::Path;

use thiserror::Error;

/// A path that only a shell understands.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "only a shell expands the `{sign}` in {path}: write out the absolute path. If an earlier run has made a folder with `{sign}` in its \
     name, move that folder to the new path first"
)]
pub struct UnexpandedPath {
    path: String,
    sign: char,
}

/// Refuses a path that begins with `~`, or contains a variable or a command substitution.
///
/// # Errors
///
/// [`UnexpandedPath`], which names the remedy.
pub fn check_expanded(path: &Path) -> Result<(), UnexpandedPath> {
    let path = path.to_string_lossy();
    let begins_expansion =
        |rest: &str| rest.starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c));
    let sign = if path.trim_start().starts_with('~') {
        '~'
    } else if path.split('$').skip(1).any(begins_expansion) {
        '$'
    } else if path.contains('`') {
        '`'
    } else {
        return Ok(());
    };
    let path = path.into_owned();
    Err(UnexpandedPath { path, sign })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_shell_would_expand_is_refused() {
        let is_accepted = |path| check_expanded(Path::new(path)).is_ok();
        for path in [
            "~",
            "~/a",
            " ~/a",
            "~alice/a",
            "$HOME/a",
            "/a/${NODE}",
            "/a/$(POD)",
            "/a-$_b",
            "`pwd`/a",
        ] {
            assert!(!is_accepted(path), "{path}");
        }
        for path in ["", "a", "/var/lib/a", "./~/a", "/a/~b", "a~", "/mnt/c$/a", "/a$"] {
            assert!(is_accepted(path), "{path}");
        }
    }
}
