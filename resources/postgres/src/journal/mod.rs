//! The journal of a participant without a data folder: tables in the service's database.
//!
//! The record of a promise is committed asynchronously, before `PREPARE TRANSACTION`, whose forced write
//! makes it durable, too. So the journal needs no additional forced write.
//!
//! The record has the operation's result, and is written on another connection than the work. It may arrive
//! when that work is long lost, and another process has run the operation again, with another result. So a
//! record replaces an earlier one only while its work holds the branch's lock.

pub(crate) mod lookups;
mod records;
pub(crate) mod tables;

use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use unanimo_core::Generation;
use unanimo_participant::{Bytes, TransactionId};

use crate::server::Server;
pub(crate) use records::RecordResult;
use records::Records;

/// Interval at which a process deletes the leftover records of ended promises, which crashed processes did
/// not delete. It is long, because the statement reads the whole table.
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(30);

/// This process's view of the journal.
#[derive(Default)]
pub(crate) struct JournalView {
    state: Mutex<ProcessState>,
    records: Records,
}

#[derive(Default)]
struct ProcessState {
    generation: Generation,
    cleaned_up: Option<Instant>,
}

impl JournalView {
    pub(crate) fn set_generation(&self, generation: Generation) {
        self.state().generation = generation;
    }

    /// Writes the record of a promise for the work of the session with this `application_name`. `others` is
    /// the number of other branches with a running call and no record. The batch may wait for their records.
    pub(crate) async fn record(
        &self,
        server: &Server,
        transaction: TransactionId,
        record: Bytes,
        application: &str,
        others: usize,
    ) -> RecordResult {
        let generation = self.generation();
        self.records
            .add(server, generation, transaction, record, application, others)
            .await
    }

    pub(crate) fn generation(&self) -> Generation {
        self.state().generation
    }

    /// Whether the clean-up of records left by crashed processes is due. If so, the next interval begins.
    pub(crate) fn is_clean_up_due(&self) -> bool {
        let mut state = self.state();
        let is_due = state
            .cleaned_up
            .is_none_or(|last| last.elapsed() >= CLEAN_UP_INTERVAL);
        if is_due {
            state.cleaned_up = Some(Instant::now());
        }
        is_due
    }

    fn state(&self) -> MutexGuard<'_, ProcessState> {
        self.state.lock()
    }
}
