//! Bounds the length of received text in messages and records.

/// The first `characters` characters of `text`, followed by an ellipsis if the text has more.
pub fn abbreviate(text: &str, characters: usize) -> String {
    match text.char_indices().nth(characters) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_text_above_the_limit_gets_an_ellipsis() {
        for (text, characters, expected) in [
            ("", 0, ""),
            ("abc", 3, "abc"),
            ("abcd", 3, "abc…"),
            ("äää", 3, "äää"),
            ("ääää", 3, "äää…"),
        ] {
            assert_eq!(abbreviate(text, characters), expected);
        }
    }
}
