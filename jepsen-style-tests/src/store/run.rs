//! One run of an operation at a store, and its vote.
//!
//! An operation may run more than once: in each attempt under a key, and again after a crash. Its result names
//! the run, and is stored with the effect. So a checker sees whether a client got the answer of another run.

use prost::Message as _;
use unanimo_core::{Cause, Output, Reason, TransactionId, Vote};

use super::backend::BoxError;
use crate::wire::{Step, Steps};

/// The reason in a No that only serves to cause another attempt.
pub(crate) const ON_PURPOSE: &str = "the store has declined this run on purpose";

pub(super) struct Run {
    pub(super) steps: Vec<Step>,
    /// The run's result, and the value of its refusal. Empty unless the operation asks for one.
    pub(super) result: String,
}

impl Run {
    /// Begins a run whose result differs from that of every other.
    pub(super) fn begin(transaction: TransactionId, operation: &[u8]) -> Result<Self, Reason> {
        let mut run = Self::repeatable(transaction, operation)?;
        if run.result.is_empty() {
            return Ok(run);
        }
        run.result += &format!("/{:08x}", rand::random::<u32>());
        Ok(run)
    }

    /// Begins a run whose result names only the attempt, for a store that cannot keep a value until the commit.
    pub(super) fn repeatable(transaction: TransactionId, operation: &[u8]) -> Result<Self, Reason> {
        let Steps {
            steps, wants_result, ..
        } = Steps::decode(operation)
            .map_err(|_| Reason::not_understood("the operation is not a list of steps"))?;
        // The lowest bits of an id are random.
        let result = match (wants_result, transaction.as_u128() % 16) {
            (false, _) => String::new(),
            (true, 1) => return Err(Reason::failed(ON_PURPOSE)),
            (true, 2..=5) => return Err(Reason::busy(ON_PURPOSE)),
            (true, _) => transaction.to_string(),
        };
        Ok(Self { steps, result })
    }

    /// The steps of a call in an interactive transaction.
    pub(super) fn joined(steps: Vec<Step>) -> Self {
        let result = String::new();
        Self { steps, result }
    }

    /// The steps with the result, as a store records them.
    pub(super) fn record(&self) -> Vec<u8> {
        let record = Steps {
            steps: self.steps.clone(),
            wants_result: false,
            result: self.result.clone(),
        };
        record.encode_to_vec()
    }

    pub(super) fn output(&self) -> Option<Output> {
        (!self.result.is_empty()).then(|| Output::new(self.result.clone()))
    }

    /// Adds the run's value to a refusal.
    pub(super) fn explain(&self, reason: Reason) -> Reason {
        match self.output().filter(|_| reason.cause() == Cause::Refused) {
            Some(value) => Reason::refused_with(reason.text(), value),
            None => reason,
        }
    }

    /// The vote after the steps have run in a database. Errors of the database are left to its adapter.
    pub(super) fn vote<T>(&self, executed: Result<T, BoxError>) -> Result<Vote, BoxError> {
        match executed {
            Ok(_) => Ok(Vote::promising(self.output())),
            Err(error) => Ok(self.explain(*error.downcast::<Reason>()?).into()),
        }
    }
}

/// An operation without a result, or the steps of a call.
pub(crate) fn encode_steps(steps: Vec<Step>) -> Vec<u8> {
    Run::joined(steps).record()
}
