//! The paths and files that an operator supplies: data folders, PEM files and secrets.
//!
//! No shell expands a path in a file, a variable or an option. A program would take `~/unanimo` for a folder
//! named `~` in its working directory. Started from elsewhere, it would find no data there, and begin as if
//! it were new. So such paths are refused. What editors add to a file, such as a byte order mark, is removed.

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

/// Starts each block on its own line. Parsers silently skip a block whose `BEGIN` marker does not start a
/// line: after a byte order mark, or in files concatenated without a newline.
pub fn normalize_pem(content: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(content)
        .replace('\u{feff}', "\n")
        .replace("----------BEGIN ", "-----\n-----BEGIN ")
        .into_bytes()
}

/// Strips the characters that editors add to a secret file: a byte order mark, and trailing white space.
pub fn trim_secret(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim_ascii_end()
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

    #[test]
    fn only_bom_and_trailing_space_are_trimmed() {
        for text in [" pä ss", " pä ss\n", " pä ss \r\n\r\n", "\u{feff} pä ss\r\n"] {
            assert_eq!(trim_secret(text), " pä ss", "{text:?}");
        }
    }
}
