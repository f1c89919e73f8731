//! The result of a test.

use std::fmt;

use serde_json::{Value, json};

/// The result of one rule under one schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cell {
    /// The rule holds.
    Passed,
    /// The rule is violated, with the reason.
    Failed(String),
    /// The test did not reach the situation that the schedule creates, so it is inconclusive.
    NotReached,
    /// The schedule is irrelevant to the rule, or the service has no such operation.
    NotApplicable,
}

/// The results of one rule under all schedules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Name of the rule under test.
    pub rule: &'static str,
    /// A cell for each schedule, in the order of [`Matrix::schedules`].
    pub cells: Vec<Cell>,
}

/// The results of all rules under all schedules. Prints as a table, followed by the failures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Matrix {
    /// The schedules, by name.
    pub schedules: Vec<&'static str>,
    /// One row of results per rule.
    pub rows: Vec<Row>,
}

impl Matrix {
    /// The rules that are violated under some schedule.
    pub fn broken(&self) -> Vec<&'static str> {
        let broken = |row: &&Row| row.cells.iter().any(|cell| matches!(cell, Cell::Failed(_)));
        self.rows.iter().filter(broken).map(|row| row.rule).collect()
    }

    /// The rules without a result under any schedule: the service has no such operation, or no run reached
    /// the situation under test.
    pub fn not_judged(&self) -> Vec<&'static str> {
        let rows = self.rows.iter().filter(|row| !row.is_judged());
        rows.map(|row| row.rule).collect()
    }

    /// Asserts that no rule is violated, and that at least one schedule has exercised each rule. Rules for
    /// which the service has no operation are ignored.
    ///
    /// # Panics
    ///
    /// If a rule is violated or was never reached. The panic message contains the matrix.
    pub fn assert_all_passed(&self) {
        assert!(self.broken().is_empty(), "rules were broken\n{self}");
        let missed = |row: &Row| !row.is_judged() && row.cells.contains(&Cell::NotReached);
        assert!(!self.rows.iter().any(missed), "rules were not judged\n{self}");
    }

    /// The matrix as JSON: `{"schedules": […], "rules": [{"rule": …, "cells": ["passed", "failed: …", "not
    /// reached", null]}]}`.
    pub fn to_json(&self) -> Value {
        let cell = |cell: &Cell| match cell {
            Cell::Passed => json!("passed"),
            Cell::Failed(why) => json!(format!("failed: {why}")),
            Cell::NotReached => json!("not reached"),
            Cell::NotApplicable => Value::Null,
        };
        let row = |row: &Row| {
            let cells: Vec<Value> = row.cells.iter().map(cell).collect();
            json!({ "rule": row.rule, "cells": cells })
        };
        let rules: Vec<Value> = self.rows.iter().map(row).collect();
        json!({ "schedules": self.schedules, "rules": rules })
    }
}

impl Row {
    fn is_judged(&self) -> bool {
        let judged = |cell: &Cell| matches!(cell, Cell::Passed | Cell::Failed(_));
        self.cells.iter().any(judged)
    }
}

impl fmt::Display for Matrix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.rows.iter().map(|row| row.rule.len()).max().unwrap_or(0);
        write!(f, "{:width$}", "")?;
        for number in 1..=self.schedules.len() {
            write!(f, " {number:>4}")?;
        }
        writeln!(f)?;
        for row in &self.rows {
            write!(f, "{:width$}", row.rule)?;
            for cell in &row.cells {
                let text = match cell {
                    Cell::Passed => "ok",
                    Cell::Failed(_) => "FAIL",
                    Cell::NotReached => "-",
                    Cell::NotApplicable => ".",
                };
                write!(f, " {text:>4}")?;
            }
            writeln!(f)?;
        }
        writeln!(f)?;
        for (index, schedule) in self.schedules.iter().enumerate() {
            writeln!(f, "{:>2} {schedule}", index + 1)?;
        }
        for rule in self.not_judged() {
            writeln!(f, "\nnot judged: {rule}")?;
        }
        for row in &self.rows {
            for (index, cell) in row.cells.iter().enumerate() {
                if let Cell::Failed(why) = cell {
                    writeln!(f, "\n{}, {}: {why}", row.rule, self.schedules[index])?;
                }
            }
        }
        Ok(())
    }
}
