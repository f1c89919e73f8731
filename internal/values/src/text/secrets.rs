//! Keeps secrets out of the errors about an operator's input.
//!
//! Input that is meant to hold a secret, such as a URL, is never quoted. Other input, such as a name or an
//! address, is quoted unless a connection string or a key may have landed there by mistake. Nothing here
//! looks for the secret within a text: the text is shown whole, or not at all.

use super::files::is_pem;

/// The remedy for a URL whose password has a character that ends it early.
pub const URL_ESCAPES: &str = "in a password write %40 for @, %2F for /, %3F for ?, %23 for # and %26 for &";

/// Whether the text may be a key, or a connection string with credentials. Each spelling of those has an `@`
/// or an `=`.
pub fn may_have_secret(text: &str) -> bool {
    text.contains(['@', '=']) || is_pem(text)
}

/// The text for an error message, or a placeholder if it [may have a secret](may_have_secret).
pub fn unless_secret(text: &str) -> &str {
    match may_have_secret(text) {
        true => "<not shown: it may have a secret>",
        false => text,
    }
}

/// Whether a URL has an `@` after the end of its host. Its password then probably has an unescaped `/`, `?`
/// or `#`, and a parser would take a part of the password for the host, which errors name.
pub fn has_late_at_sign(url: &str) -> bool {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.split_once(['/', '?', '#'])
        .is_some_and(|(_, rest)| rest.contains('@'))
}
