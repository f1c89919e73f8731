//! The marker file, which makes a directory a complete table.

/// The format version of a table's directory. Increment it with each change that older builds cannot read,
/// such as another layout, sled version or segment size.
const FORMAT: u32 = 1;

const TITLE: &str = "unanimo table, format ";

/// The content of the marker file: the name of the table, and whether the owner still has to rebuild the
/// contents of a damaged predecessor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Marker {
    pub(crate) name: String,
    /// The name of the set-aside directory that this one replaces, until the owner has rebuilt the contents.
    pub(crate) replaces: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ParsedMarker {
    Marker(Marker),
    /// A marker of another format version. This build can read only its version number.
    OtherFormat(String),
    /// Not a marker.
    Unreadable,
}

impl Marker {
    pub(crate) fn to_text(&self) -> String {
        let replaces = self
            .replaces
            .as_ref()
            .map(|replaces| format!("replaces {replaces}\n"));
        format!(
            "{TITLE}{FORMAT}\nname {}\n{}",
            self.name,
            replaces.unwrap_or_default()
        )
    }

    pub(crate) fn read(text: &[u8]) -> ParsedMarker {
        let Ok(text) = std::str::from_utf8(text) else {
            return ParsedMarker::Unreadable;
        };
        let Some((title, rest)) = text.split_once('\n') else {
            return ParsedMarker::Unreadable;
        };
        let Some(format) = title.strip_prefix(TITLE) else {
            return ParsedMarker::Unreadable;
        };
        match format.parse::<u32>() {
            Ok(FORMAT) => Self::read_lines(rest).map_or(ParsedMarker::Unreadable, ParsedMarker::Marker),
            Ok(_) => ParsedMarker::OtherFormat(format!("format {format}")),
            Err(_) => ParsedMarker::Unreadable,
        }
    }

    fn read_lines(text: &str) -> Option<Self> {
        let (name, rest) = text.strip_prefix("name ")?.split_once('\n')?;
        let replaces = match rest {
            "" => None,
            rest => Some(rest.strip_prefix("replaces ")?.strip_suffix('\n')?.to_owned()),
        };
        Some(Self {
            name: name.to_owned(),
            replaces,
        })
    }

    /// The description of the table in messages.
    pub(crate) fn describe(name: &str) -> String {
        format!("{name} table (format {FORMAT})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_round_trips() {
        for replaces in [None, Some("accounts.damaged-3".to_owned())] {
            let marker = Marker {
                name: "accounts".to_owned(),
                replaces,
            };
            assert_eq!(
                Marker::read(marker.to_text().as_bytes()),
                ParsedMarker::Marker(marker)
            );
        }
    }

    #[test]
    fn a_truncated_marker_is_rejected() {
        let text = Marker {
            name: "accounts".to_owned(),
            replaces: Some("x".to_owned()),
        }
        .to_text();
        let complete = Marker {
            name: "accounts".to_owned(),
            replaces: None,
        }
        .to_text();
        for length in 0..text.len() {
            let expected_complete = text[..length] == complete;
            let reading = Marker::read(&text.as_bytes()[..length]);
            assert_eq!(
                matches!(reading, ParsedMarker::Marker(_)),
                expected_complete,
                "length {length}"
            );
        }
    }

    #[test]
    fn another_format_is_not_taken_for_damage() {
        assert_eq!(
            Marker::read(b"unanimo table, format 2\nany\n"),
            ParsedMarker::OtherFormat("format 2".to_owned())
        );
        assert_eq!(
            Marker::read(b"unanimo table, format \xFF\n"),
            ParsedMarker::Unreadable
        );
        assert_eq!(Marker::read(b""), ParsedMarker::Unreadable);
    }
}
