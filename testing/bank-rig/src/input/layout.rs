//! Detects the columns of a file.

use std::io::Read;

use csv::{ByteRecord, ReaderBuilder, Trim};
use reference_bank::AccountId;

use super::error::{InputError, RowProblem};
use super::format::{HEADER, shortened};
use super::lines::{Lines, has_open_quote};

const SEPARATORS: [u8; 4] = *b",;\t|";

/// Maximum number of lines above the header.
const MAX_ROWS_ABOVE: u64 = 50;

/// The columns as the header gives them: in any order, with additional ones, and with any of [`SEPARATORS`].
pub(super) struct Layout {
    separator: u8,
    columns: usize,
    indexes: [usize; HEADER.len()],
}

impl Layout {
    /// Reads lines up to and including the header. `None` if the file has no rows.
    pub(super) fn read(lines: &mut Lines<impl Read>) -> Result<Option<Self>, InputError> {
        // The row that the error shows: the one with the most column names or, if no row has any, the first
        // transfer.
        let mut shown: Option<(usize, u64, String)> = None;
        while let Some((row, line)) = lines.next()? {
            if let Some(layout) = Self::of_header(line) {
                return Ok(Some(layout));
            }
            let (names, is_transfer) = (names_in(line), is_transfer(line));
            if shown
                .as_ref()
                .is_none_or(|(most, ..)| names > *most || (is_transfer && *most == 0))
            {
                shown = Some((names, row, shortened(line.trim_ascii())));
            }
            // A title above the header is skipped, but a transfer there is an error, because skipping it
            // would lose it.
            if is_transfer || row > MAX_ROWS_ABOVE {
                break;
            }
        }
        match shown {
            Some((_, row, found)) => {
                let file = lines.file.clone();
                Err(InputError::BadHeader { file, row, found })
            }
            None => Ok(None),
        }
    }

    fn of_header(line: &[u8]) -> Option<Self> {
        SEPARATORS.into_iter().find_map(|separator| {
            let names = fields(line, separator)?;
            let mut indexes = [0; HEADER.len()];
            for (index, column) in indexes.iter_mut().zip(HEADER) {
                let mut named = (0..names.len()).filter(|at| is_name(&names[*at], column));
                *index = named.next()?;
                if named.next().is_some() {
                    return None;
                }
            }
            let columns = names.len();
            Some(Self {
                separator,
                columns,
                indexes,
            })
        })
    }

    /// Whether all values of the line are empty. Spreadsheets often write such lines below a table.
    pub(super) fn is_blank(&self, line: &[u8]) -> bool {
        line.iter()
            .all(|byte| byte.is_ascii_whitespace() || *byte == self.separator || *byte == b'"')
    }

    /// Splits a row below the header.
    pub(super) fn fields(&self, line: &[u8]) -> Result<ByteRecord, RowProblem> {
        // An unclosed quote would make all transfers up to the next quote part of one value.
        let mut others = line.split(|byte| *byte == b'\n').skip(1);
        if has_open_quote(line) || others.any(is_transfer) {
            return Err(RowProblem::OpenQuote);
        }
        let record = fields(line, self.separator).ok_or(RowProblem::OpenQuote)?;
        // A row may be shorter than the header, because spreadsheets omit trailing empty values. It must not
        // be longer, because the extra value may be half of a number that was split at its decimal comma.
        if record.len() > self.columns || self.indexes.iter().any(|index| *index >= record.len()) {
            return Err(RowProblem::Columns {
                found: record.len(),
                expected: self.columns,
            });
        }
        Ok(record)
    }

    /// The values of a row in the order of [`HEADER`].
    pub(super) fn values<'a>(&self, row: &'a ByteRecord) -> [&'a [u8]; HEADER.len()] {
        self.indexes.map(|index| &row[index])
    }
}

fn is_name(value: &[u8], column: &str) -> bool {
    value.eq_ignore_ascii_case(column.as_bytes())
}

/// The number of column names in this line.
fn names_in(line: &[u8]) -> usize {
    let words: Vec<&[u8]> = words(line).collect();
    HEADER
        .iter()
        .filter(|column| words.iter().any(|word| is_name(word, column)))
        .count()
}

/// Whether the line looks like a transfer: it names at least two accounts.
fn is_transfer(line: &[u8]) -> bool {
    let is_account = |word: &&[u8]| str::from_utf8(word).is_ok_and(|word| word.parse::<AccountId>().is_ok());
    words(line).filter(is_account).count() >= 2
}

/// Splits a line whose separator is unknown.
fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| *byte == b'"' || SEPARATORS.contains(byte))
        .map(<[u8]>::trim_ascii)
}

/// Splits a row into its values. `None` if the row is really several CSV records, which happens when stray
/// quotes inside unquoted values make separate lines look like one row.
fn fields(line: &[u8], separator: u8) -> Option<ByteRecord> {
    if !line.contains(&b'"') {
        // Fast path for nearly all lines: a CSV reader for each line would be many times slower.
        let values = line.split(|byte| *byte == separator);
        return Some(values.map(<[u8]>::trim_ascii).collect());
    }
    let mut reader = ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(separator)
        .trim(Trim::All)
        .buffer_capacity(line.len())
        .from_reader(std::io::Cursor::new(without_spaces_before_quotes(
            line, separator,
        )));
    let mut read = |record: &mut ByteRecord| match reader.read_byte_record(record) {
        Ok(found) => found,
        Err(error) => unreachable!("a flexible reader accepts any bytes: {error}"),
    };
    let mut record = ByteRecord::new();
    read(&mut record);
    let has_more = read(&mut ByteRecord::new());
    (!has_more).then_some(record)
}

/// Removes spaces before opening quotes, because the CSV reader recognises an opening quote only as the first
/// byte of a value.
fn without_spaces_before_quotes(line: &[u8], separator: u8) -> Vec<u8> {
    let mut tidy = Vec::with_capacity(line.len());
    for byte in line {
        if *byte == b'"' {
            let text = tidy
                .iter()
                .rposition(|byte| *byte != b' ')
                .map_or(0, |last| last + 1);
            if text == 0 || tidy[text - 1] == separator {
                tidy.truncate(text);
            }
        }
        tidy.push(*byte);
    }
    tidy
}
