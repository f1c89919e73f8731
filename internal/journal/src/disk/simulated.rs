//! A disk in memory, with injected lost writes, torn writes and errors.

use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::disk::simulated_file::{SimulatedFile, SplitMix64};
use crate::disk::simulated_machine::{EntryChange, Machine, UnsyncedLoss, count_down};
use crate::disk::{Disk, DiskFile};

/// A directory of files in memory, for tests and simulations. Clones share the same files.
///
/// Unsynced bytes can be read, as from the page cache, and may be lost in a [`crash`](SimulatedDisk::crash).
/// Names may be lost, too: a create, rename or remove is durable only after `sync_directory`. The seeds
/// determine every loss.
///
/// Creates, writes, syncs, renames and removes count as operations, reads do not. Faults are injected by
/// operation number, so a test can first count the operations of a workload, and then repeat it with a fault
/// at each of them.
#[derive(Clone, Debug, Default)]
pub struct SimulatedDisk {
    machine: Arc<Mutex<Machine>>,
}

impl SimulatedDisk {
    /// The error number of an input/output error.
    pub const EIO: i32 = 5;
    /// The error number of a full disk.
    pub const ENOSPC: i32 = 28;

    /// Creates a disk without files.
    pub fn new() -> SimulatedDisk {
        SimulatedDisk::default()
    }

    /// Simulates a power loss and a restart. The seed determines which unsynced bytes each file keeps: none,
    /// a prefix, any version of each 512-byte sector, or all. Afterwards open handles are invalid, and
    /// injected faults are cleared.
    pub fn crash(&self, seed: u64) {
        let mut random = SplitMix64::new(seed);
        let mut machine = self.lock();
        machine.settle_entries(&mut random);
        for file in machine.files.values_mut() {
            file.crash(&mut random);
        }
        machine.restart();
    }

    /// Simulates a power loss and a restart. All unsynced data is lost.
    pub fn crash_losing_everything(&self) {
        let mut machine = self.lock();
        machine.entries.clear();
        for file in machine.files.values_mut() {
            file.lose_unsynced();
        }
        machine.restart();
    }

    /// Simulates a restart of the process without a power loss, as after `kill -9`: all written data can be
    /// read, but remains unsynced. Afterwards open handles are invalid, and injected faults are cleared.
    pub fn power_on(&self) {
        self.lock().reboot();
    }

    /// Simulates a power loss at operation number `operation` (see
    /// [`operations`](SimulatedDisk::operations)): this and all later operations and reads fail.
    pub fn power_off_at_operation(&self, operation: u64) {
        self.lock().off_at = Some(operation);
    }

    /// Makes the `nth` sync of a file from now on (1 is the next one) fail with `EIO`.
    pub fn fail_nth_sync(&self, nth: u64, lose: UnsyncedLoss) {
        self.lock().sync_fault = Some((nth, lose));
    }

    /// Makes the `nth` write from now on (1 is the next one) fail with this error number, after writing half
    /// of its bytes.
    pub fn fail_nth_write(&self, nth: u64, errno: i32) {
        self.lock().write_fault = Some((nth, errno));
    }

    /// The number of operations so far, which is the number of the next one.
    pub fn operations(&self) -> u64 {
        self.lock().operations
    }

    /// The number of syncs of files so far.
    pub fn syncs(&self) -> u64 {
        self.lock().syncs
    }

    /// The number of writes so far.
    pub fn writes(&self) -> u64 {
        self.lock().writes
    }

    /// Flips one bit of a file, on disk and in the page cache.
    ///
    /// # Panics
    ///
    /// If there is no such file or byte.
    pub fn flip_bit(&self, name: &str, offset: u64, bit: u8) {
        assert!(bit < 8, "a byte has no bit {bit}");
        self.damage(name, |bytes| bytes[offset as usize] ^= 1 << bit);
    }

    /// Truncates a file to this length, on disk and in the page cache.
    ///
    /// # Panics
    ///
    /// If there is no such file.
    pub fn truncate(&self, name: &str, length: u64) {
        self.damage(name, |bytes| bytes.truncate(length as usize));
    }

    /// Puts a durable file with these bytes into the directory, replacing one of that name.
    pub fn put(&self, name: &str, bytes: &[u8]) {
        let mut machine = self.lock();
        let file = machine.add(SimulatedFile::durable(bytes.to_vec()));
        machine.visible.insert(name.to_string(), file);
        machine.durable.insert(name.to_string(), file);
    }

    /// The content that a program would read from the file, if it exists.
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        let machine = self.lock();
        let file = machine.visible.get(name)?;
        Some(machine.files[file].cached().to_vec())
    }

    /// An independent copy, with the same unsynced bytes.
    pub fn fork(&self) -> SimulatedDisk {
        SimulatedDisk {
            machine: Arc::new(Mutex::new(self.lock().clone())),
        }
    }

    fn damage(&self, name: &str, damage: impl Fn(&mut Vec<u8>)) {
        let mut machine = self.lock();
        let file = machine.visible.get(name).copied();
        match file.and_then(|file| machine.files.get_mut(&file)) {
            Some(file) => file.damage(damage),
            None => panic!("there is no file {name}"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock()
    }

    fn handle(&self, file: u64, boot: u64) -> Arc<dyn DiskFile> {
        Arc::new(Handle {
            disk: self.clone(),
            file,
            boot,
        })
    }
}

fn not_found(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("there is no file {name}"))
}

impl Disk for SimulatedDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let machine = self.lock();
        machine.check_power()?;
        Ok(machine.visible.keys().cloned().collect())
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut machine = self.lock();
        machine.begin_operation()?;
        if machine.visible.contains_key(name) {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                format!("{name} already exists"),
            ));
        }
        let file = machine.add(SimulatedFile::default());
        machine.change(EntryChange::Set {
            name: name.to_string(),
            file,
        });
        Ok(self.handle(file, machine.boot))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let machine = self.lock();
        machine.check_power()?;
        let file = machine.visible.get(name).ok_or_else(|| not_found(name))?;
        Ok(self.handle(*file, machine.boot))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut machine = self.lock();
        machine.begin_operation()?;
        let file = *machine.visible.get(from).ok_or_else(|| not_found(from))?;
        machine.change(EntryChange::Move {
            from: from.to_string(),
            to: to.to_string(),
            file,
        });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut machine = self.lock();
        machine.begin_operation()?;
        if !machine.visible.contains_key(name) {
            return Err(not_found(name));
        }
        machine.change(EntryChange::Unset {
            name: name.to_string(),
        });
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        let mut machine = self.lock();
        machine.begin_operation()?;
        machine.entries.clear();
        machine.durable = machine.visible.clone();
        Ok(())
    }
}

struct Handle {
    disk: SimulatedDisk,
    file: u64,
    boot: u64,
}

impl Handle {
    /// Locks the machine. Fails if the machine has restarted since the handle was opened.
    fn machine(&self) -> io::Result<MutexGuard<'_, Machine>> {
        let machine = self.disk.lock();
        if machine.boot != self.boot {
            return Err(io::Error::other(
                "the machine was restarted since the file was opened",
            ));
        }
        machine.check_power()?;
        Ok(machine)
    }

    fn file<'a>(&self, machine: &'a mut Machine) -> io::Result<&'a mut SimulatedFile> {
        machine
            .files
            .get_mut(&self.file)
            .ok_or_else(|| not_found("of this handle"))
    }

    fn sync(&self) -> io::Result<()> {
        let mut machine = self.machine()?;
        machine.begin_operation()?;
        machine.syncs += 1;
        let fault = count_down(&mut machine.sync_fault);
        let file = self.file(&mut machine)?;
        match fault {
            None => {
                file.sync();
                return Ok(());
            }
            Some(UnsyncedLoss::Nothing) => {}
            Some(UnsyncedLoss::Data) => file.forget_unsynced(),
        }
        Err(io::Error::from_raw_os_error(SimulatedDisk::EIO))
    }
}

impl DiskFile for Handle {
    fn length(&self) -> io::Result<u64> {
        Ok(self.file(&mut *self.machine()?)?.cached().len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut machine = self.machine()?;
        let bytes = self.file(&mut machine)?.cached();
        let from = usize::try_from(offset).unwrap_or(usize::MAX);
        let bytes = from
            .checked_add(buffer.len())
            .and_then(|until| bytes.get(from..until));
        let bytes = bytes.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
        buffer.copy_from_slice(bytes);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut machine = self.machine()?;
        machine.begin_operation()?;
        machine.writes += 1;
        let fault = count_down(&mut machine.write_fault);
        let file = self.file(&mut machine)?;
        match fault {
            None => {
                file.write(bytes, offset);
                Ok(())
            }
            Some(errno) => {
                file.write(&bytes[..bytes.len() / 2], offset);
                Err(io::Error::from_raw_os_error(errno))
            }
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync()
    }
}
