//! The paths and files that an operator supplies: data folders, PEM files and secrets.
//!
//! No shell expands a path in a file, a variable or an option. A program would take `~/unanimo` for a folder
//! named `~` in its working directory. Started from elsewhere, it would find no data there, and begin as if
//! it were new. So such paths are refused, and so are values that keep their quotes, as
//! `docker run --env-file` leaves them. What editors add to a file, such as a byte order mark, is removed.

use std::path::Path;

use thiserror::Error;

use super::secrets::unless_secret;

/// The beginning of PEM text: plain, and in base64, as in a Kubernetes secret.
const PEM_MARKERS: [&str; 2] = ["-----BEGIN", "LS0tLS1CRUdJT"];

/// A path that only a shell understands.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "only a shell {}: write out the absolute path. If an earlier run has made a folder with `{sign}` in its \
     name, move that folder to the new path first",
    self.shell_step()
)]
pub struct UnexpandedPath {
    path: String,
    sign: char,
}

impl UnexpandedPath {
    fn shell_step(&self) -> String {
        let Self { path, sign } = self;
        match sign {
            '"' | '\'' => format!("removes the quotes in {path}"),
            _ => format!("expands the `{sign}` in {path}"),
        }
    }
}

/// A value that cannot be meant as it stands. The message does not quote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum UnfitSetting {
    /// The value begins with a quote.
    #[error("remove the quotes around the value; only a shell does so, and `docker run --env-file` does not")]
    Quoted,
    /// The value is the content of a certificate's or a key's file.
    #[error("the value is PEM text: put it into a file, and give the path")]
    Pem,
}

/// Refuses the value of a variable or an option that is in quotes, or is PEM text, which the error for a
/// missing file would show.
///
/// # Errors
///
/// [`UnfitSetting`], which names the remedy.
pub fn check_setting(value: &str) -> Result<(), UnfitSetting> {
    if is_pem(value) {
        Err(UnfitSetting::Pem)
    } else if value.trim_start().starts_with(['"', '\'']) {
        Err(UnfitSetting::Quoted)
    } else {
        Ok(())
    }
}

/// Whether the text has a certificate or a key.
pub fn is_pem(text: &str) -> bool {
    PEM_MARKERS.iter().any(|marker| text.contains(marker))
}

/// Refuses a path that begins with `~`, or contains quotes, a variable or a command substitution.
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
    } else if path.contains('"') {
        '"'
    } else if path.split('/').any(|name| name.trim_start().starts_with('\'')) {
        '\''
    } else {
        return Ok(());
    };
    let path = unless_secret(&path).to_owned();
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
            "\"/a\"",
            "'/a'",
            "/a/node-\"1\"",
            "/a/'b'",
        ] {
            assert!(!is_accepted(path), "{path}");
        }
        for path in [
            "",
            "a",
            "/var/lib/a",
            "./~/a",
            "/a/~b",
            "a~",
            "/mnt/c$/a",
            "/a$",
            "/ann's/a",
        ] {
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
