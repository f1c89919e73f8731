//! Reads transfers from a CSV file, as people and spreadsheets write them.
//!
//! The whole file is validated before any process starts. A file with a bad row is refused, with the first
//! bad rows listed, so that no file runs partially.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use reference_bank::AccountId;
use reference_bank::transfer::Transfer;

pub use self::amount::AmountError;
use self::amount::parse_amount;
use self::error::MAX_BAD_ROWS_SHOWN;
pub use self::error::{BadRow, InputError, RowProblem};
pub use self::format::{HEADER, MAX_ROWS};
use self::format::{MAX_KEY_BYTES, shortened};
use self::layout::Layout;
use self::lines::Lines;

mod amount;
mod error;
mod format;
mod layout;
mod lines;

/// Reads the transfers of a file.
pub fn read_file(path: &Path) -> Result<Vec<Transfer>, InputError> {
    let file = path.display().to_string();
    match File::open(path) {
        Ok(opened) => read(opened, file),
        Err(source) => Err(InputError::Unreadable { file, source }),
    }
}

/// Reads transfers. `file` names the input in errors.
pub fn read(input: impl Read, file: impl Into<String>) -> Result<Vec<Transfer>, InputError> {
    let mut lines = Lines::new(input, file.into());
    let mut checker = Checker::default();
    if let Some(layout) = Layout::read(&mut lines)? {
        while let Some((row, line)) = lines.next_row()? {
            if layout.is_blank(line) {
                continue;
            }
            if checker.rows == MAX_ROWS {
                let file = lines.file;
                return Err(InputError::TooManyRows { file, row });
            }
            let transfer = layout
                .fields(line)
                .and_then(|fields| parse(row, layout.values(&fields)));
            checker.check(row, transfer);
        }
    }
    checker.finish(lines.file)
}

/// Validates rows one by one, and continues after a bad one in order to count all bad rows.
#[derive(Default)]
struct Checker {
    rows: usize,
    transfers: Vec<Transfer>,
    keys: HashMap<String, u64>,
    bad: Vec<BadRow>,
    bad_count: usize,
}

impl Checker {
    fn check(&mut self, row: u64, parsed: Result<Transfer, RowProblem>) {
        self.rows += 1;
        let transfer = parsed.and_then(|transfer| match self.keys.entry(transfer.key.clone()) {
            Entry::Vacant(entry) => {
                entry.insert(row);
                Ok(transfer)
            }
            Entry::Occupied(entry) => Err(RowProblem::RepeatedKey {
                value: entry.key().clone(),
                first: *entry.get(),
            }),
        });
        match transfer {
            // After a bad row only further errors matter: the file is refused.
            Ok(transfer) if self.bad_count == 0 => self.transfers.push(transfer),
            Ok(_) => {}
            Err(problem) => {
                self.bad_count += 1;
                if self.bad.len() < MAX_BAD_ROWS_SHOWN {
                    self.bad.push(BadRow { row, problem });
                }
            }
        }
    }

    fn finish(self, file: String) -> Result<Vec<Transfer>, InputError> {
        if self.bad_count > 0 {
            return Err(InputError::BadRows {
                file,
                count: self.bad_count,
                bad: self.bad,
            });
        }
        if self.transfers.is_empty() {
            return Err(InputError::NoTransfers { file });
        }
        Ok(self.transfers)
    }
}

/// Parses the values of a row, in the order of [`HEADER`].
fn parse(row: u64, values: [&[u8]; HEADER.len()]) -> Result<Transfer, RowProblem> {
    let text = |column: usize| {
        let value = values[column];
        str::from_utf8(value)
            .map(str::trim)
            .map_err(|_| RowProblem::NotUtf8 {
                column: HEADER[column],
                value: shortened(value),
            })
    };
    let account = |column: usize| {
        let value = text(column)?;
        value.parse::<AccountId>().map_err(|problem| RowProblem::Account {
            column: HEADER[column],
            value: shortened(value.as_bytes()),
            problem,
        })
    };
    let (from, to) = (account(0)?, account(1)?);
    if from == to {
        return Err(RowProblem::SameAccount {
            value: to.to_string(),
        });
    }
    let value = text(2)?;
    let amount = parse_amount(value).map_err(|problem| RowProblem::Amount {
        value: shortened(value.as_bytes()),
        problem,
    })?;
    let key = text(3)?;
    if key.is_empty() || key.len() > MAX_KEY_BYTES || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(RowProblem::Key {
            value: shortened(key.as_bytes()),
        });
    }
    Ok(Transfer {
        row,
        from,
        to,
        amount,
        key: key.to_owned(),
    })
}
