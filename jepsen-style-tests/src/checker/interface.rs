//! The interface of checkers: their input, and their findings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use unanimo_core::mutants::{self, Mutant};

use crate::evidence::Evidence;
use crate::history::History;
use crate::nemesis::InjectedFault;

/// Maximum reported violations of each kind. Further violations are only counted.
pub(super) const MAX_PER_KIND: u64 = 20;

/// The input of a checker.
#[derive(Clone, Copy, Debug)]
pub struct Case<'a> {
    /// The operations of clients.
    pub history: &'a History,
    /// The evidence collected afterwards.
    pub evidence: &'a Evidence,
    /// The injected faults with their effects.
    pub faults: &'a [InjectedFault],
}

/// The verdict of a checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The evidence is complete, and shows no violation.
    Valid,
    /// Evidence is missing. Never counts as a pass.
    Unknown,
    /// A violation was found.
    Invalid,
}

/// The result of a checker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The checker's name.
    pub checker: String,
    /// This checker's verdict on the run.
    pub verdict: Verdict,
    /// The violations in the order in which the checker found them, at most 20 of each kind.
    pub violations: Vec<Violation>,
    /// Missing evidence.
    pub missing: Vec<String>,
    /// Counts of the checked evidence and of the violations of each kind. They reveal a checker that passed
    /// without checking anything.
    pub counted: BTreeMap<String, u64>,
}

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// Its kind: `half_committed`, `money_created`.
    pub kind: String,
    /// The observation that violates the invariant.
    pub what: String,
    /// The line of the history that shows it, if one does.
    pub event: Option<u64>,
}

/// Checks a group of invariants.
pub trait Checker: Send + Sync {
    /// Its name: `agreement`.
    fn name(&self) -> &'static str;

    /// The invariants it covers, in one line: "V1: …".
    fn checks(&self) -> &'static str;

    /// Whether the run contains anything to check: the `keys` checker, for example, needs idempotency keys or
    /// retries. If a checker applies and finds no evidence, its verdict is unknown.
    fn applies(&self, case: &Case<'_>) -> bool {
        let _ = case;
        true
    }

    /// Checks a run. Must not panic on any history or evidence.
    fn check(&self, case: &Case<'_>) -> Findings;
}

impl Findings {
    /// An empty result of this checker.
    pub fn new(checker: &dyn Checker) -> Self {
        Self {
            checker: checker.name().to_owned(),
            verdict: Verdict::Valid,
            violations: Vec::new(),
            missing: Vec::new(),
            counted: BTreeMap::new(),
        }
    }

    /// Records a violation.
    pub fn violate(&mut self, kind: &str, what: impl Into<String>, event: Option<u64>) {
        if mutants::is_on(Mutant::M30) {
            return;
        }
        self.verdict = Verdict::Invalid;
        let of_this_kind = self.counted.entry(format!("violations: {kind}")).or_default();
        *of_this_kind += 1;
        if *of_this_kind <= MAX_PER_KIND {
            self.violations.push(Violation {
                kind: kind.to_owned(),
                what: what.into(),
                event,
            });
        }
    }

    /// Records missing evidence.
    pub fn miss(&mut self, what: impl Into<String>) {
        self.verdict = self.verdict.max(Verdict::Unknown);
        self.missing.push(what.into());
    }

    /// Counts checked evidence.
    pub fn count(&mut self, what: &str, by: u64) {
        *self.counted.entry(what.to_owned()).or_default() += by;
    }
}
