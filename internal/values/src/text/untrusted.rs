//! Text from other processes, made fit for messages, records and terminals. Unbounded, it could fill them;
//! unescaped, it could forge or hide lines.

/// Whether a terminal may interpret the character instead of showing it: control characters, line separators,
/// and bidirectional formatting characters.
pub fn is_interpreted(character: char) -> bool {
    let bidi_marks = ['\u{61c}', '\u{200e}', '\u{200f}'];
    character.is_control()
        || bidi_marks.contains(&character)
        || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The text in one line, with spaces for the characters that a terminal would interpret.
pub fn in_one_line(text: &str) -> String {
    text.replace(is_interpreted, " ")
}

/// Keeps line breaks and tabs, and escapes the other characters that a terminal would interpret. The escapes
/// use JSON syntax, so a JSON string keeps its meaning.
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        match is_interpreted(character) && !matches!(character, '\n' | '\t') {
            // All interpreted characters have at most four hexadecimal digits.
            true => shown.push_str(&format!("\\u{:04x}", u32::from(character))),
            false => shown.push(character),
        }
    }
    shown
}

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
    fn control_characters_are_blanked_or_escaped() {
        let text = "Zoë\r\n\t\u{1b}[31m\u{9b}2J\u{202e}";
        assert_eq!(in_one_line(text), "Zoë    [31m 2J ");
        assert_eq!(printable(text), "Zoë\\u000d\n\t\\u001b[31m\\u009b2J\\u202e");
    }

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
