//! Cells in a database. Reads and writes lock or reserve rows until the decision, so that the isolation is
//! the same as with [`Cells`](super::Cells).

mod mariadb;
mod postgres;
mod reserved_cells;

use prost::Message as _;

use super::backend::BoxError;
use crate::wire::{Effect, Steps};

pub(super) use mariadb::MariaDbCells;
pub(super) use postgres::PostgresCells;
pub(super) use reserved_cells::ReservedCells;

/// The SQL that creates the tables in an empty database, one script for each database product.
pub(crate) const POSTGRES: &str = include_str!("postgres.sql");
pub(crate) const MARIADB: &str = include_str!("mariadb.sql");

/// The PostgreSQL role that owns the cells and prepares all transactions, whichever user has logged in.
pub(crate) const OWNER: &str = "store";

/// Maximum branches in flight at a process. PostgreSQL needs as many slots for prepared transactions.
pub(crate) const IN_FLIGHT: usize = 200;

/// Entries in one page of a listing.
const PAGE: usize = 500;

/// Encodes a cell's list for its column.
fn list_to_text(list: &[u64]) -> String {
    let values: Vec<String> = list.iter().map(u64::to_string).collect();
    values.join(",")
}

pub(crate) fn list_from_text(text: &str) -> Result<Vec<u64>, BoxError> {
    let values = text.split(',').filter(|value| !value.is_empty());
    Ok(values.map(str::parse).collect::<Result<_, _>>()?)
}

/// Merges the rows of each transaction into one effect. The rows have to be sorted by transaction.
fn effects_of(rows: impl IntoIterator<Item = (String, Vec<u8>)>) -> Result<Vec<Effect>, BoxError> {
    let mut effects: Vec<Effect> = Vec::new();
    for (transaction, steps) in rows {
        let Steps { steps, result, .. } = Steps::decode(steps.as_slice())?;
        match effects.last_mut().filter(|last| last.transaction == transaction) {
            Some(last) => last.steps.extend(steps),
            None => effects.push(Effect {
                transaction,
                steps,
                times: 1,
                result,
            }),
        }
    }
    Ok(effects)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Step, step};

    #[test]
    fn lists_round_trip() {
        for list in [vec![], vec![7], vec![1, u64::MAX]] {
            assert_eq!(list_from_text(&list_to_text(&list)).unwrap(), list);
        }
        assert!(list_from_text("1,x").is_err());
    }

    #[test]
    fn the_calls_of_a_transaction_are_one_effect() {
        let step = |value| Step {
            cell: "a".to_owned(),
            action: Some(step::Action::Append(value)),
        };
        let row = |transaction: &str, value| {
            let steps = vec![step(value)];
            (transaction.to_owned(), crate::store::encode_steps(steps))
        };
        let effects = effects_of([row("t1", 1), row("t1", 2), row("t2", 3)]).unwrap();
        let steps: Vec<_> = effects.iter().map(|effect| effect.steps.clone()).collect();
        assert_eq!(steps, [vec![step(1), step(2)], vec![step(3)]]);
    }
}
