//! Admission control: limits the branches in flight, and the callers that wait for one branch (R14).

use std::sync::Arc;

use unanimo_core::{BranchInput, BranchPhase};

use super::in_flight::InFlightLimit;
use crate::ParticipantOptions;
use crate::branch::Dependencies;
use crate::branch::entry::{Entry, Requester};
use crate::error::Refusal;
use crate::journal::BranchJournal;
use crate::lifecycle::Lifecycle;

pub(super) struct AdmissionControl {
    options: Arc<ParticipantOptions>,
    journal: Arc<dyn BranchJournal>,
    lifecycle: Arc<Lifecycle>,
}

impl AdmissionControl {
    pub(super) fn new(dependencies: &Dependencies) -> Self {
        Self {
            options: Arc::clone(&dependencies.options),
            journal: Arc::clone(&dependencies.journal),
            lifecycle: Arc::clone(&dependencies.lifecycle),
        }
    }

    /// Admits an input. True if it has reserved a slot among the branches in flight.
    pub(super) fn admit(
        &self,
        in_flight: &InFlightLimit,
        entry: &mut Entry,
        input: &BranchInput,
        requester: &Requester,
    ) -> Result<bool, Refusal> {
        let limit = self.options.waiters_per_branch;
        if entry.count_waiters(requester) >= limit {
            let what = "callers wait for this branch";
            return Err(Refusal::Overloaded { what, limit });
        }
        let is_new = matches!(entry.branch.phase(), BranchPhase::Unknown);
        let begins = input.begins();
        let creates_entry = begins || matches!(input, BranchInput::Abort);
        if !(is_new && creates_entry) {
            return Ok(false);
        }
        let limit = self.options.unremembered;
        if self.journal.unstored() >= limit {
            let what = "finished branches await the branch table";
            return Err(Refusal::Overloaded { what, limit });
        }
        if !begins {
            return Ok(false);
        }
        self.lifecycle.admit_promise()?;
        // A Prepare without an operation takes no holds: its answer is No.
        let has_operation = match input {
            BranchInput::Prepare(request) => request.operation.is_some(),
            _ => true,
        };
        if has_operation {
            self.lifecycle.admit_operation()?;
        }
        self.journal.check_capacity()?;
        in_flight.reserve()?;
        Ok(true)
    }
}
