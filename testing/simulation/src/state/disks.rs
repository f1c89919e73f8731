//! The disks of a participant: the active disk, and a stale backup that may be restored.

use crate::bank::Bank;
use crate::journal::Journal;

/// The durable state of the participant and its resource manager.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) journal: Journal,
    pub(crate) bank: Bank,
}

#[derive(Debug, Default)]
pub(crate) struct Disks {
    /// The disk in use.
    pub(crate) used: Disk,
    /// The backup: an earlier copy of the disk.
    copied: Option<Disk>,
    /// The newest disk, while the participant runs from the backup.
    newest: Option<Disk>,
    /// Number of old copies used so far. The participant's address contains this number, so each copy changes
    /// the address.
    pub(crate) count: u32,
}

impl Disks {
    pub(crate) fn new(balance: i64) -> Self {
        let mut disks = Self::default();
        disks.used.bank = Bank::new(balance);
        disks
    }

    /// Whether the participant runs from a stale backup.
    pub(crate) const fn runs_from_a_copy(&self) -> bool {
        self.newest.is_some()
    }

    pub(crate) fn copy(&mut self) {
        let mut copy = self.used.clone();
        copy.journal.crash(0);
        copy.bank.crash();
        self.copied = Some(copy);
    }

    /// Whether there is an old copy and the newest disk is in use.
    pub(crate) const fn can_fall_back(&self) -> bool {
        self.newest.is_none() && self.copied.is_some()
    }

    /// Restores the stale backup. False if there is none.
    pub(crate) fn fall_back(&mut self) -> bool {
        let Some(copy) = self.copied.take() else {
            return false;
        };
        self.newest = Some(std::mem::replace(&mut self.used, copy));
        self.count += 1;
        true
    }

    /// Restores the newest disk. False if that disk is already in use.
    pub(crate) fn restore_newest(&mut self) -> bool {
        let Some(newest) = self.newest.take() else {
            return false;
        };
        self.used = newest;
        true
    }

    /// Called once the cluster has registered the disk in use: that disk becomes the newest, and the previous
    /// one must not be restored.
    pub(crate) fn forget_newest(&mut self) {
        self.newest = None;
    }
}
