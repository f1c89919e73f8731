//! A table with simulated power cuts, for services that store their data in one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use unanimo_table::{
    Batch, CheckpointStep, CheckpointWriter, Checkpointer, Entry, MemoryTable, Table, TableError,
};

/// Optional storage for a service. It lets the kit cut the power at each of the service's writes. A clone is
/// another handle.
#[derive(Clone, Debug, Default)]
pub struct Storage {
    table: MemoryTable,
    switch: Arc<Switch>,
}

/// Counts writes and cuts the power.
#[derive(Debug, Default)]
struct Switch {
    writes: AtomicU64,
    state: Mutex<Power>,
}

#[derive(Debug, Default)]
struct Power {
    off_at: Option<u64>,
    /// Whether all changes made before the power cut become durable.
    flushes_at_power_off: bool,
    is_off: bool,
    crashed: Option<watch::Sender<bool>>,
}

impl Storage {
    /// The table of the service. A crash may lose any suffix of the changes since the last checkpoint.
    pub fn table(&self) -> Arc<dyn Table> {
        Arc::new(self.clone())
    }

    /// The table's checkpointer, for services that wait for durability before they acknowledge. Its writer
    /// runs as a task until the next crash. Call this method in [`Service::open`](crate::Service::open).
    pub fn checkpointer(&self) -> Checkpointer {
        let (checkpointer, writer) = Checkpointer::new(self.table());
        tokio::spawn(write_checkpoints(writer));
        checkpointer
    }

    /// The number of writes and checkpoints.
    pub(crate) fn writes(&self) -> u64 {
        self.switch.writes.load(Ordering::SeqCst)
    }

    /// Cuts the power at this write.
    pub(crate) fn power_off_at(&self, write: u64) {
        self.power(|power| power.off_at = Some(write));
    }

    /// Makes all changes before the power cut durable, as if the table had written them back in the
    /// background. So the tests include a crash between any two dependent writes.
    pub(crate) fn write_out_at_power_off(&self) {
        self.power(|power| power.flushes_at_power_off = true);
    }

    pub(crate) fn is_off(&self) -> bool {
        self.power(|power| power.is_off)
    }

    /// Registers the sender that reports power cuts.
    pub(crate) fn set_crash_sender(&self, crashed: watch::Sender<bool>) {
        self.power(|power| power.crashed = Some(crashed));
    }

    /// Drops changes that are not durable, and restores the power.
    pub(crate) fn crash(&self, seed: u64) {
        self.table.crash(seed);
        self.power(|power| *power = Power::default());
    }

    fn power<T>(&self, change: impl FnOnce(&mut Power) -> T) -> T {
        let mut locked = self.switch.state.lock();
        change(&mut locked)
    }

    fn write(&self) -> Result<(), TableError> {
        let write = self.switch.writes.fetch_add(1, Ordering::SeqCst);
        let flushes_at_power_off = self.power(|power| {
            if power.off_at.is_some_and(|off_at| write >= off_at) {
                power.is_off = true;
                if let Some(crashed) = &power.crashed {
                    crashed.send_replace(true);
                }
            }
            power.is_off && power.flushes_at_power_off
        });
        if flushes_at_power_off {
            self.table.checkpoint()?;
        }
        self.read()
    }

    fn read(&self) -> Result<(), TableError> {
        match self.is_off() {
            false => Ok(()),
            true => Err(TableError::Failed {
                table: "test",
                operation: "work",
                reason: "the power is off".into(),
            }),
        }
    }
}

async fn write_checkpoints(mut writer: CheckpointWriter) {
    loop {
        match writer.step() {
            CheckpointStep::Written { .. } => {}
            CheckpointStep::Idle => tokio::time::sleep(Duration::from_millis(1)).await,
            CheckpointStep::Failed | CheckpointStep::Closed => return,
        }
    }
}

impl Table for Storage {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.read()?;
        self.table.get(key)
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        self.write()?;
        self.table.apply(batch)
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        self.read()?;
        self.table.scan(from, until, limit)
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        self.write()?;
        self.table.checkpoint()
    }
}
