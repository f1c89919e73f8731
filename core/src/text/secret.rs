//! Normalizes the content of password and key files.

/// Strips the characters that editors add to a secret file: a byte order mark, and trailing white space.
pub fn trim_secret(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim_ascii_end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bom_and_trailing_space_are_trimmed() {
        for text in [" pä ss", " pä ss\n", " pä ss \r\n\r\n", "\u{feff} pä ss\r\n"] {
            assert_eq!(trim_secret(text), " pä ss", "{text:?}");
        }
    }
}
