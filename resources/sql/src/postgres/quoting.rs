//! Texts and names as parts of a statement.

/// An SQL string literal, which does not depend on `standard_conforming_strings`.
pub fn literal(text: &str) -> String {
    let quoted = text.replace('\'', "''");
    match text.contains('\\') {
        false => format!("'{quoted}'"),
        true => format!("E'{}'", quoted.replace('\\', "\\\\")),
    }
}

/// A quoted SQL identifier.
pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
