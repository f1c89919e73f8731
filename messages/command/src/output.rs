//! Prints results, with escapes for control characters, so that untrusted text cannot control the terminal.

use std::io::{self, Write as _};

use unanimo_values::is_interpreted;

/// Prints a result. Returns false if the reader, such as `head`, has closed the pipe.
pub(crate) fn print(text: &str) -> io::Result<bool> {
    let mut output = io::stdout().lock();
    match output.write_all(text.as_bytes()).and_then(|()| output.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(error),
    }
}

/// The text in one line, with escapes for control characters.
pub(crate) fn printable(text: &str) -> String {
    escape(text, |c| c.escape_default().to_string())
}

/// As [`printable`], but keeps line breaks and tabs.
pub(crate) fn printable_lines(text: &str) -> String {
    escape(text, |c| match c {
        '\n' | '\t' => c.to_string(),
        _ => c.escape_default().to_string(),
    })
}

/// The object as a line of valid JSON, with escapes for control characters.
pub(crate) fn json_line(object: &impl serde::Serialize) -> io::Result<String> {
    let json = escape(&serde_json::to_string(object)?, |c| match c {
        // Raw line breaks and tabs occur only between JSON tokens, and all other control characters only
        // within strings.
        '\n' | '\r' | '\t' => String::new(),
        _ => format!("\\u{:04x}", u32::from(c)),
    });
    Ok(json + "\n")
}

fn escape(text: &str, escaped: impl Fn(char) -> String) -> String {
    let mut output = String::with_capacity(text.len());
    for c in text.chars() {
        match is_interpreted(c) {
            true => output.push_str(&escaped(c)),
            false => output.push(c),
        }
    }
    output
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        let text = "Zoë's \"1\\2\"\r\n\t\u{1b}[31m\u{9b}2J\u{202e}";
        assert_eq!(
            printable(text),
            "Zoë's \"1\\2\"\\r\\n\\t\\u{1b}[31m\\u{9b}2J\\u{202e}"
        );
        assert_eq!(
            printable_lines(text),
            "Zoë's \"1\\2\"\\r\n\t\\u{1b}[31m\\u{9b}2J\\u{202e}"
        );
        let line = json_line(&text).unwrap();
        let json = line.strip_suffix('\n').unwrap();
        assert!(!json.contains(is_interpreted), "{json}");
        assert_eq!(serde_json::from_str::<String>(json).unwrap(), text);
    }
}
