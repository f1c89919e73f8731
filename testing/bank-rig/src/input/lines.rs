//! Reads the lines of a file, with any line ending.
//!
//! A file with a UTF-16 byte-order mark is decoded. The bytes of any other file are passed on as they are, so
//! its encoding matters only within the values of a transfer, which must be UTF-8.

use std::io::{BufRead as _, BufReader, ErrorKind, Read};

use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};

use super::error::InputError;
use super::format::MAX_LINE_BYTES;

/// Magic bytes of spreadsheet files: zipped ones (`.xlsx`, `.ods`) and older ones (`.xls`).
const WORKBOOKS: [&[u8]; 2] = [b"PK\x03\x04", b"\xd0\xcf\x11\xe0"];

/// An iterator over lines.
pub(super) struct Lines<R: Read> {
    input: BufReader<DecodeReaderBytes<R, Vec<u8>>>,
    text: Vec<u8>,
    row: u64,
    /// Whether the last line ended with a carriage return, so that a following line feed belongs to it.
    after_return: bool,
    /// The input's name in errors.
    pub(super) file: String,
}

impl<R: Read> Lines<R> {
    pub(super) fn new(input: R, file: String) -> Self {
        let decoded = DecodeReaderBytesBuilder::new()
            .utf8_passthru(true)
            .strip_bom(true)
            .build(input);
        Self {
            input: BufReader::new(decoded),
            text: Vec::new(),
            row: 0,
            after_return: false,
            file,
        }
    }

    /// The next line and its number, from 1. The first line shows whether the file is text at all.
    pub(super) fn next(&mut self) -> Result<Option<(u64, &[u8])>, InputError> {
        self.text.clear();
        let has_line = self.append_line()?;
        let file = || self.file.clone();
        if self.row == 1 && WORKBOOKS.iter().any(|magic| self.text.starts_with(magic)) {
            return Err(InputError::Workbook { file: file() });
        }
        if self.row == 1 && self.text.contains(&0) {
            return Err(InputError::NotText { file: file() });
        }
        Ok(has_line.then_some((self.row, &self.text)))
    }

    /// The next row and the number of its first line. A row has several lines if a quoted value contains line
    /// breaks, or a quote is not closed.
    pub(super) fn next_row(&mut self) -> Result<Option<(u64, &[u8])>, InputError> {
        self.text.clear();
        if !self.append_line()? {
            return Ok(None);
        }
        let (row, mut checked, mut is_open) = (self.row, 0, false);
        loop {
            is_open ^= has_open_quote(&self.text[checked..]);
            checked = self.text.len();
            if !is_open || checked > MAX_LINE_BYTES {
                break;
            }
            self.text.push(b'\n');
            if !self.append_line()? {
                break;
            }
        }
        Ok(Some((row, &self.text)))
    }

    /// Appends the next line to `text`. Returns false at the end of the input.
    fn append_line(&mut self) -> Result<bool, InputError> {
        let start = self.text.len();
        self.row += 1;
        loop {
            let available = match self.input.fill_buf() {
                Ok([]) => return Ok(self.text.len() > start),
                Ok(available) => available,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(source) => {
                    let file = self.file.clone();
                    return Err(InputError::Unreadable { file, source });
                }
            };
            if std::mem::take(&mut self.after_return) && available[0] == b'\n' {
                self.input.consume(1);
                continue;
            }
            let end = memchr::memchr2(b'\r', b'\n', available);
            self.after_return = end.is_some_and(|end| available[end] == b'\r');
            let length = end.unwrap_or(available.len());
            self.text.extend_from_slice(&available[..length]);
            self.input.consume(length + usize::from(end.is_some()));
            if self.text.len() - start > MAX_LINE_BYTES {
                let (file, row) = (self.file.clone(), self.row);
                return Err(InputError::LineTooLong { file, row });
            }
            if end.is_some() {
                return Ok(true);
            }
        }
    }
}

/// Whether a quoted value continues after this text. A doubled quote is part of the value.
pub(super) fn has_open_quote(text: &[u8]) -> bool {
    !memchr::memchr_iter(b'"', text).count().is_multiple_of(2)
}
