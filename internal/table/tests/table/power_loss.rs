//! Power losses on a real file system: all unsynced data is lost, including the new length of a file.
//!
//! Needs root, to mount file systems in files, and fails without it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::fixture::{MountedDisk, contents, open, run};
use unanimo_table::{Batch, Table};

const DISK_BYTES: u64 = 512 * 1024 * 1024;

/// An ext4 file system in a file.
struct Disk {
    image: PathBuf,
    mounted: MountedDisk,
}

impl Disk {
    fn new(folder: &Path) -> Self {
        let image = folder.join("disk");
        File::create(&image).unwrap().set_len(DISK_BYTES).unwrap();
        run(Command::new("mkfs.ext4").arg("-q").arg(&image));
        Self::mount(image)
    }

    /// A copy of the disk as a power loss at this moment would leave it.
    fn after_power_loss(&self) -> Self {
        let image = self.image.with_extension("lost");
        // Preserves the holes of the sparse file.
        let copy = [self.image.as_path(), image.as_path()];
        run(Command::new("cp").arg("--sparse=always").args(copy));
        Self::mount(image)
    }

    fn mount(image: PathBuf) -> Self {
        // Postpones ext4's periodic commit, which by default makes the lengths of files durable every five
        // seconds.
        let options = "loop,commit=3600";
        let mounted = MountedDisk::new(&["-t", "ext4", "-o", options, image.to_str().unwrap()]);
        Self { image, mounted }
    }

    fn table(&self) -> PathBuf {
        self.mounted.path().join("table")
    }
}

/// A workload: the size of its values and the order of its keys.
struct Load {
    name: &'static str,
    keys: u64,
    value_bytes: usize,
    in_batch: u64,
    /// Whether keys are in order.
    in_order: bool,
}

const LOADS: [Load; 4] = [
    Load {
        name: "many small changes of old entries",
        keys: 30_000,
        value_bytes: 100,
        in_batch: 50,
        in_order: false,
    },
    Load {
        name: "one change per batch",
        keys: 3000,
        value_bytes: 2000,
        in_batch: 1,
        in_order: false,
    },
    Load {
        name: "new blocks",
        keys: u64::MAX,
        value_bytes: 4096,
        in_batch: 40,
        in_order: true,
    },
    Load {
        name: "values at their limit",
        keys: 300,
        value_bytes: 64 * 1024,
        in_batch: 3,
        in_order: false,
    },
];

const LAST: &[u8] = b"last";

/// Without a checkpoint for each segment the table would be damaged, because sled reuses space as if all its
/// writes were durable.
#[test]
fn a_checkpoint_survives_a_power_loss_many_segments_later() {
    for load in LOADS {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::new(folder.path());
        let table = open(&disk.table()).table;
        let (mut number, mut applied_bytes) = (0_u64, 0_usize);
        let mut apply_until = |bytes: usize| {
            while applied_bytes < bytes {
                let mut batch = Batch::new();
                for _ in 0..load.in_batch {
                    number += 1;
                    let key = if load.in_order {
                        number
                    } else {
                        number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % load.keys
                    };
                    batch.put(key.to_be_bytes(), vec![number as u8; load.value_bytes]);
                }
                batch.put(LAST, number.to_be_bytes());
                applied_bytes += batch.bytes();
                table.apply(batch).unwrap();
            }
            number
        };
        let checkpoint = apply_until(3 << 20);
        table.checkpoint().unwrap();
        for mebibytes in [9, 19, 40] {
            apply_until(mebibytes << 20);
            let lost = disk.after_power_loss();
            let opened = open(&lost.table());
            let (name, aside) = (load.name, opened.set_aside);
            assert_eq!(aside, None, "{name}: lost after {mebibytes} MiB");
            let last = contents(&opened.table)[LAST].clone();
            let last = u64::from_be_bytes(last.try_into().unwrap());
            assert!(last >= checkpoint, "{name}: {last} is older than {checkpoint}");
        }
    }
}
