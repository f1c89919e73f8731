//! The summary of a run.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

/// The result of a run. Its JSON has the same fields.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// Orders that were sent.
    pub orders: usize,
    /// Orders that were placed.
    pub placed: usize,
    /// Orders that were refused, by reason.
    pub refused: BTreeMap<String, usize>,
    /// The errors of orders without an answer, which may or may not have been placed.
    pub unanswered: Vec<String>,
    /// Duration of the run, in seconds.
    pub seconds: f64,
    /// The remaining stock of each item.
    pub left: BTreeMap<String, i64>,
    /// The services that were killed and restarted.
    pub killed: Vec<String>,
    /// The violations that the audit found.
    pub violations: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} orders in {:.1} s", self.orders, self.seconds)?;
        writeln!(f, "  {:<28}{:>5}", "placed", self.placed)?;
        for (reason, orders) in &self.refused {
            writeln!(f, "  {reason:<28}{orders:>5}")?;
        }
        writeln!(f, "  {:<28}{:>5}", "without an answer", self.unanswered.len())?;
        writeln!(f, "left in stock")?;
        for (item, left) in &self.left {
            writeln!(f, "  {item:<28}{left:>5}")?;
        }
        writeln!(f, "killed and restarted: {}", self.killed.join(", "))?;
        for problem in self.unanswered.iter().chain(&self.violations) {
            writeln!(f, "{problem}")?;
        }
        f.write_str(match self.violations.is_empty() {
            true => "The audit holds: each recorded order has its goods, and all other goods are in stock.",
            false => "The audit does not hold.",
        })
    }
}
