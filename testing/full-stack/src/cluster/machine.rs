//! A machine with a coordinator node or a participant: its disks, its clock, and the state of its process.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use unanimo_journal::{SimulatedDisk, UnsyncedLoss};
use unanimo_participant::{Participant, TransactionId};
use unanimo_table::MemoryTable;

use super::bank::{AccountStore, Bank};
use crate::database::Database;
use crate::draw::SeededRng;
use crate::environment::clock::HostClock;
use crate::environment::disk::WatchedDisk;
use crate::environment::failure::{FailingTable, Failure, Part};
use crate::notes::Notes;

/// A machine. A clone is another handle. Its disks survive restarts.
#[derive(Clone)]
pub(crate) struct Machine {
    pub(crate) name: Arc<str>,
    /// A coordinator's membership markers.
    pub(crate) folder: WatchedDisk,
    /// Raft's log, or a participant's journal.
    pub(crate) journal: WatchedDisk,
    pub(crate) snapshots: WatchedDisk,
    /// The decision table, or the branch table.
    pub(crate) table: FailingTable,
    /// The data of a participant's service. Of the processes that share a database, only the first has it.
    pub(crate) store: Option<AccountStore>,
    /// The database of a participant without a data folder.
    pub(crate) database: Option<Database>,
    pub(crate) clock: HostClock,
    run: Arc<Mutex<MachineRun>>,
    /// Messages that its participant has refused as protocol violations, over all restarts.
    refused: Arc<AtomicU64>,
    seed: u64,
}

/// One run of the machine, between two restarts.
#[derive(Default)]
struct MachineRun {
    number: u64,
    /// Why the process has stopped, if it has.
    ended: Option<String>,
    participant: Option<Participant>,
    /// None with a database.
    bank: Option<Bank>,
    /// The power fails when the operation count of the journal's disk reaches this number.
    power_off_at: Option<u64>,
}

impl Machine {
    pub(crate) fn new(seed: u64, name: &str, store: Option<AccountStore>, notes: &Notes) -> Self {
        let name: Arc<str> = name.into();
        let failure = |part| Failure::new(notes, &name, part);
        Self {
            folder: WatchedDisk::new(failure(Part::Folder)),
            journal: WatchedDisk::new(failure(Part::Journal)),
            snapshots: WatchedDisk::new(failure(Part::Snapshots)),
            table: FailingTable {
                table: MemoryTable::new(),
                failure: failure(Part::Table),
            },
            name,
            store,
            database: None,
            clock: HostClock::default(),
            run: Arc::default(),
            refused: Arc::default(),
            seed,
        }
    }

    /// Restarts the machine. Returns the number of the run, and its random stream.
    pub(crate) fn start_run(&self) -> (u64, SeededRng) {
        let mut run = self.lock();
        let number = run.number + 1;
        *run = MachineRun {
            number,
            ..MachineRun::default()
        };
        for failure in self.failures() {
            failure.forget();
        }
        (number, self.rng(number, "life"))
    }

    /// Whether the machine runs a coordinator node.
    pub(crate) fn is_node(&self) -> bool {
        self.store.is_none() && self.database.is_none()
    }

    /// The name of the participant that the machine serves.
    pub(crate) fn participant_name(&self) -> &str {
        self.database
            .as_ref()
            .map_or(&self.name, |database| &database.participant)
    }

    /// The disk with the records of its participant's promises.
    pub(crate) fn promises(&self) -> WatchedDisk {
        self.database.as_ref().map_or(self.journal.clone(), Database::log)
    }

    pub(crate) fn set_participant(&self, participant: Participant, bank: Option<Bank>) {
        let mut run = self.lock();
        (run.participant, run.bank) = (Some(participant), bank);
    }

    pub(crate) fn participant(&self) -> Option<Participant> {
        self.lock().participant.clone()
    }

    /// Transactions with holds in its participant's service.
    pub(crate) fn holds(&self) -> Vec<TransactionId> {
        match &self.database {
            Some(database) => database.holds(),
            None => self.lock().bank.as_ref().map(Bank::holds).unwrap_or_default(),
        }
    }

    /// Adds the messages that the participant has refused since its last start to the machine's total.
    pub(crate) fn add_refused(&self, messages: u64) {
        self.refused.fetch_add(messages, Ordering::Relaxed);
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Records that the process has stopped.
    pub(crate) fn end_run(&self, reason: impl Into<String>) {
        self.lock().ended = Some(reason.into());
    }

    /// Why the process has stopped, if it has.
    pub(crate) fn ended(&self) -> Option<String> {
        self.lock().ended.clone()
    }

    /// The time of a storage failure after which the process has to exit, if any.
    pub(crate) fn failed_since(&self) -> Option<Duration> {
        self.failures().into_iter().filter_map(Failure::since).min()
    }

    /// Schedules a power failure after this many operations of the journal's disk.
    pub(crate) fn cut_power_in(&self, operations: u64) {
        let at = self.journal.disk.operations() + operations;
        self.journal.disk.power_off_at_operation(at);
        self.lock().power_off_at = Some(at);
    }

    /// Whether the scheduled power failure has occurred.
    pub(crate) fn has_lost_power(&self) -> bool {
        let at = self.lock().power_off_at;
        at.is_some_and(|at| self.journal.disk.operations() >= at)
    }

    /// Schedules a failed sync of this part. For a table, the next checkpoint or write fails instead.
    pub(crate) fn fail_sync_in(&self, part: Part, syncs: u64, data_is_gone: bool) {
        let lose = if data_is_gone {
            UnsyncedLoss::Data
        } else {
            UnsyncedLoss::Nothing
        };
        match part {
            Part::Journal => self.journal.disk.fail_nth_sync(syncs, lose),
            Part::Folder => self.folder.disk.fail_nth_sync(syncs, lose),
            Part::Snapshots => self.snapshots.disk.fail_nth_sync(syncs, lose),
            Part::Table if data_is_gone => self.table.table.fail_next_apply(),
            Part::Table => self.table.table.fail_next_checkpoint(),
        }
    }

    /// Stops all writes to the disks. Called before the simulated process is dropped; otherwise its
    /// destructors would write, which a killed process cannot do.
    pub(crate) fn stop_disks(&self) {
        for disk in self.disks() {
            disk.power_off_at_operation(0);
        }
        let mut run = self.lock();
        (run.participant, run.bank) = (None, None);
    }

    /// Simulates a kill: written data remains.
    pub(crate) fn after_kill(&self) {
        for disk in self.disks() {
            disk.power_on();
        }
        if let Some(database) = &self.database {
            database.disconnect(&self.name);
        }
        self.crash_tables();
    }

    /// Simulates a power loss: unsynced data may be lost partially or completely.
    pub(crate) fn after_power_loss(&self) {
        let mut rng = self.rng(self.lock().number, "power loss");
        for disk in self.disks() {
            disk.crash(rng.number());
        }
        for disk in [&self.folder, &self.journal, &self.snapshots] {
            disk.rescan();
        }
        self.crash_tables();
    }

    fn crash_tables(&self) {
        let mut rng = self.rng(self.lock().number, "tables");
        self.table.table.crash(rng.number());
        if let Some(store) = &self.store {
            store.table.crash(rng.number());
        }
    }

    fn disks(&self) -> [&SimulatedDisk; 3] {
        [&self.folder.disk, &self.journal.disk, &self.snapshots.disk]
    }

    fn failures(&self) -> [&Failure; 4] {
        let [folder, journal, snapshots] =
            [&self.folder, &self.journal, &self.snapshots].map(|disk| &disk.failure);
        [folder, journal, snapshots, &self.table.failure]
    }

    fn rng(&self, run: u64, purpose: &str) -> SeededRng {
        SeededRng::new(self.seed, &format!("{} {run} {purpose}", self.name))
    }

    fn lock(&self) -> MutexGuard<'_, MachineRun> {
        self.run.lock()
    }
}
