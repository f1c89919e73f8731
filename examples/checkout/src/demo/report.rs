//! The summary of the example.

use std::fmt;

use serde::Serialize;

use crate::demo::audit::Findings;

/// How many violations of the run with keys are printed at most. The JSON has every violation of both runs.
const MAX_VIOLATIONS_SHOWN: usize = 5;

/// The results of the same clicks and kills, with and without idempotency keys. Its JSON has the same fields.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The run with the idempotency layer.
    pub with_keys: RunResult,
    /// The run without the layer.
    pub without_keys: RunResult,
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
pub struct RunResult {
    /// Customers, each of whom clicked twice on one order.
    pub customers: usize,
    /// Customers whose order was placed.
    pub placed: usize,
    /// Customers whose order was refused.
    pub refused: usize,
    /// Duration of the run, in seconds.
    pub seconds: f64,
    /// The processes that were killed and restarted.
    pub killed: Vec<String>,
    /// The audit's findings.
    pub findings: Findings,
}

impl Report {
    /// Whether every effect happened once with the layer, and some effects twice without it. The second
    /// condition shows that the run produces duplicates for the layer to prevent.
    pub fn holds(&self) -> bool {
        let without = &self.without_keys.findings;
        self.with_keys.findings.violations.is_empty() && without.charged_twice > 0 && without.mailed_twice > 0
    }
}

/// Reads one count from a run's result.
type Count = fn(&RunResult) -> usize;

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (with, without) = (&self.with_keys, &self.without_keys);
        writeln!(f, "{:<28}{:>10}{:>14}", "idempotency keys", "with", "without")?;
        let rows: [(&str, Count); 5] = [
            ("customers who click twice", |run| run.customers),
            ("  order placed", |run| run.placed),
            ("  order refused", |run| run.refused),
            ("charged more than once", |run| run.findings.charged_twice),
            ("got more than one mail", |run| run.findings.mailed_twice),
        ];
        for (name, count) in rows {
            writeln!(f, "{name:<28}{:>10}{:>14}", count(with), count(without))?;
        }
        writeln!(
            f,
            "{:<28}{:>10.1}{:>14.1}",
            "seconds", with.seconds, without.seconds
        )?;
        writeln!(
            f,
            "killed and restarted, in both runs: {}",
            with.killed.join(", ")
        )?;
        for violation in with.findings.violations.iter().take(MAX_VIOLATIONS_SHOWN) {
            writeln!(f, "with keys: {violation}")?;
        }
        f.write_str(match self.holds() {
            true => "The audit holds: one charge, one reservation and one mail for each order that was placed, none for the others.",
            false if with.findings.violations.is_empty() => {
                "The audit proves nothing: without the keys it found no double charge, or no double mail."
            }
            false => "The audit does not hold.",
        })
    }
}
