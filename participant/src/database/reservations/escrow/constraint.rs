//! The check constraints that keep the service's other code from breaking a promise.
//!
//! A Yes holds no lock on its row. Code that only knows the balance could spend what a pending debit needs,
//! and the `confirm` would then pass the bound. Only the database sees all writers, so the start demands a
//! constraint for each bound. It does not add one: `alter table` waits for every open or prepared transaction
//! on the table, and stops all other statements meanwhile.
//!
//! Servers print a condition with their own quotes, parentheses and casts, so conditions are compared
//! without those.

use std::collections::BTreeSet;

use super::{EscrowError, EscrowTable};

/// What PostgreSQL adds to a literal, or to a column of a domain.
const CASTS: [&str; 3] = ["::smallint", "::integer", "::bigint"];

/// An enforced check constraint of the service's table.
pub enum Constraint {
    /// Its condition, as the server prints it.
    Condition(String),
    /// Only its columns. PostgreSQL prints no condition while the table is locked exclusively, and a start
    /// must not wait for that lock: a prepared transaction may hold it, which only this process ends.
    Columns(BTreeSet<String>),
}

impl EscrowTable {
    /// Checks that the table has a constraint for each bound. `identifier` quotes a name.
    ///
    /// # Errors
    ///
    /// A constraint is missing. The text ends with the statement that adds it.
    pub fn check_constraints(
        &self,
        constraints: &[Constraint],
        identifier: fn(&str) -> String,
    ) -> Result<(), EscrowError> {
        let escrow = &self.escrow;
        let [balance, debits, credits] = &escrow.amounts;
        let bounds = [
            ("debit", debits, "-", ">=", escrow.minimum, i64::MIN),
            ("credit", credits, "+", "<=", escrow.maximum, i64::MAX),
        ];
        for (bound, is_unsigned) in bounds.into_iter().zip(self.is_pending_unsigned) {
            let (side, pending, sign, comparison, limit, unlimited) = bound;
            let columns = BTreeSet::from([balance.clone(), pending.clone()]);
            let (balance, pending) = (identifier(balance), identifier(pending));
            // On MySQL one unsigned operand makes a negative result an error.
            let amount = match is_unsigned && self.range.0 < 0 {
                true => format!("cast({pending} as signed)"),
                false => pending.clone(),
            };
            let always = format!("{balance} {sign} {amount} {comparison} {limit}");
            // A table can get this one even if it has rows outside of the bound.
            let while_pending = format!("{pending} = 0 or {always}");
            let accepted = [normalize(&always), normalize(&while_pending)];
            let guards = |constraint: &Constraint| match constraint {
                Constraint::Condition(condition) => accepted.contains(&normalize(condition)),
                Constraint::Columns(names) => *names == columns,
            };
            if limit != unlimited && !constraints.iter().any(guards) {
                let table: Vec<String> = escrow.table.split('.').map(identifier).collect();
                return Err(EscrowError::Unsuitable(format!(
                    "no constraint keeps other code from moving a balance so that a pending {side} passes the bound \
                     {limit}. Drop the constraint of an earlier bound, if there is one, and run: alter table {} add \
                     check ({while_pending})",
                    table.join(".")
                )));
            }
        }
        Ok(())
    }
}

fn normalize(condition: &str) -> String {
    let bare = condition.replace([' ', '(', ')', '`', '"', '\''], "");
    CASTS.iter().fold(bare, |text, cast| text.replace(cast, ""))
}
