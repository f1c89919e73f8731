//! Tables for the terminal.

use crate::letter::Letter;
use crate::output::printable;

/// The columns of `list`.
pub(crate) const LETTERS: [&str; 10] = [
    "ID", "CONSUMER", "TOPIC", "KEY", "KIND", "SINCE", "STATE", "ATTEMPTS", "WAITING", "ERROR",
];

/// Maximum characters in a cell; the last column has its own limit. `show` prints the whole texts.
pub(crate) const WIDTH: usize = 40;
pub(crate) const LAST_WIDTH: usize = 200;

/// Prints rows page by page, with aligned columns. Later pages may widen the columns.
pub(crate) struct Table<const COLUMNS: usize> {
    header: [&'static str; COLUMNS],
    widths: [usize; COLUMNS],
}

impl<const COLUMNS: usize> Table<COLUMNS> {
    pub(crate) fn new(header: [&'static str; COLUMNS]) -> Self {
        let widths = [0; COLUMNS];
        Self { header, widths }
    }

    /// Whether no row was printed.
    pub(crate) fn is_empty(&self) -> bool {
        self.widths.iter().all(|width| *width == 0)
    }

    /// Formats the next page of rows. The first page begins with the header.
    pub(crate) fn page(&mut self, rows: impl IntoIterator<Item = [String; COLUMNS]>) -> String {
        let header = self.is_empty().then(|| self.header.map(str::to_owned));
        let rows: Vec<_> = header.into_iter().chain(rows).collect();
        for row in &rows {
            for (width, text) in self.widths.iter_mut().zip(row) {
                *width = text.chars().count().max(*width);
            }
        }
        rows.iter().map(|row| self.line(row)).collect()
    }

    fn line(&self, row: &[String; COLUMNS]) -> String {
        let columns = row.iter().zip(self.widths);
        let line: String = columns.map(|(text, width)| format!("{text:width$}  ")).collect();
        format!("{}\n", line.trim_end())
    }
}

/// A message in the columns of [`LETTERS`].
pub(crate) fn letter_row(letter: &Letter) -> [String; LETTERS.len()] {
    let (topic, key, kind) = match &letter.message {
        Ok(message) => (&*message.topic, &*message.key, &*message.kind),
        Err(unreadable) => (&*unreadable.topic, "-", "unreadable"),
    };
    let state = match letter.next_attempt {
        Some(_) => "retrying",
        None => "stopped",
    };
    let attempts = letter
        .attempts
        .map_or("-".to_owned(), |attempts| attempts.to_string());
    [
        letter.id.to_string(),
        cell(letter.consumer.as_deref().unwrap_or("-"), WIDTH),
        cell(topic, WIDTH),
        cell(key, WIDTH),
        cell(kind, WIDTH),
        letter.since.date().to_string(),
        state.to_owned(),
        attempts,
        letter.waiting.to_string(),
        cell(&letter.error, LAST_WIDTH),
    ]
}

/// A text in one line, truncated if it is too long.
pub(crate) fn cell(text: &str, width: usize) -> String {
    let text = printable(text);
    match text.char_indices().nth(width) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
