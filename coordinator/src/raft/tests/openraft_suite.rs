//! openraft's test suite for storage, run on ours.

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use std::sync::Arc;
use unanimo_journal::{DiskExecutor, Journal, Options, RunningWriter, SimulatedDisk};
use unanimo_table::MemoryTable;

use super::fixture::{identity, snapshots, state_machine};
use crate::raft::adapter::type_config::TypeConfig;
use crate::raft::log::store::LogStore;
use crate::raft::state_machine::StateMachine;

struct Builder {
    cached_bytes: usize,
    background: DiskExecutor,
}

/// Stops the writer of the journal after a test.
struct JournalGuard(Journal);

impl Drop for JournalGuard {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl StoreBuilder<TypeConfig, LogStore, StateMachine, JournalGuard> for Builder {
    async fn build(&self) -> Result<(JournalGuard, LogStore, StateMachine), StorageError<TypeConfig>> {
        let disk = Arc::new(SimulatedDisk::new());
        let options = Options {
            segment_bytes: 64 * 1024,
            max_record_bytes: 16 * 1024,
            ..Options::new("raft log")
        };
        // The suite purges without snapshots.
        let (log, writer) = LogStore::open(disk, options, identity(), self.cached_bytes, None).unwrap();
        RunningWriter::start(writer, self.background).unwrap();
        let machine = state_machine(&MemoryTable::new(), &snapshots(&SimulatedDisk::new()));
        Ok((JournalGuard(log.journal().clone()), log, machine))
    }
}

#[tokio::test]
async fn openraft_accepts_the_storage() {
    Suite::test_all(Builder {
        cached_bytes: 1024 * 1024,
        background: DiskExecutor::Tasks,
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn openraft_accepts_the_storage_when_every_entry_is_read_from_the_journal() {
    Suite::test_all(Builder {
        cached_bytes: 0,
        background: DiskExecutor::Tasks,
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_accepts_the_storage_with_a_writer_thread() {
    Suite::test_all(Builder {
        cached_bytes: 256,
        background: DiskExecutor::Threads,
    })
    .await
    .unwrap();
}
