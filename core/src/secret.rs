//! The content of files with passwords and keys.

/// The text of such a file without what editors add: a byte order mark, and white space at the end.
pub fn trim_secret(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim_ascii_end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_editors_add_is_removed() {
        for text in [" pä ss", " pä ss\n", " pä ss \r\n\r\n", "\u{feff} pä ss\r\n"] {
            assert_eq!(trim_secret(text), " pä ss", "{text:?}");
        }
    }
}
