//! Measures the disk and memory that a coordinator's table takes for the transactions that it retains. It
//! writes entries of the same sizes and in the same order as a node does at a thousand transactions a second.
//!
//! `cargo run --release -p unanimo-table --example disk_per_key -- none|packed|unpacked|upgraded [transactions]`
//!
//! With `none` the transactions have no idempotency keys. A node leaves its keys `unpacked`. With `upgraded`
//! the first half of them is packed.

use std::error::Error;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use unanimo_table::{Batch, PackedTable, SledOptions, SledTable, Table};

/// The transactions between two write-backs of a node's memtable.
const PER_BATCH: u64 = 500;
/// The size of a decision record with two members and no results.
const RECORD_BYTES: usize = 60;
/// The size of a key's binding without an owner.
const BINDING_BYTES: usize = 52;

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let keys = arguments.next().unwrap_or_default();
    let transactions: u64 = arguments.next().map_or(Ok(1_000_000), |count| count.parse())?;
    let packed_until = match keys.as_str() {
        "none" | "unpacked" => 0,
        "upgraded" => transactions / 2,
        "packed" => transactions,
        _ => return Err("the first argument has to be none, packed, unpacked or upgraded".into()),
    };
    let folder = tempfile::tempdir()?;
    let directory = folder.path().join("table");
    let sled: Arc<dyn Table> = Arc::new(SledTable::open(&directory, SledOptions::new("decision"))?.table);
    let (packed, unpacked) = (
        PackedTable::new(sled.clone()),
        PackedTable::new(sled).except(b"k"),
    );
    let mut elapsed = Duration::ZERO;
    for first in (0..transactions).step_by(PER_BATCH as usize) {
        let table = if first < packed_until { &packed } else { &unpacked };
        let (batch, begun) = (batch(first, keys != "none"), Instant::now());
        table.apply(batch)?;
        elapsed += begun.elapsed();
        let written = first + PER_BATCH;
        if written * 10 / transactions > first * 10 / transactions {
            table.checkpoint()?;
            let disk = std::fs::metadata(directory.join("db"))?.len() / 1_000_000;
            let memory = peak_memory().unwrap_or_default();
            println!("{written} transactions: {disk} MB of disk, at most {memory} of memory, {elapsed:.1?}");
        }
    }
    Ok(())
}

fn batch(first: u64, has_keys: bool) -> Batch {
    let mut batch = Batch::new();
    for number in first..first + PER_BATCH {
        let transaction = u128::from(number).to_be_bytes();
        batch.put([b"d", &transaction[..]].concat(), vec![1; RECORD_BYTES]);
        if has_keys {
            let key = random_key(number);
            batch.put([b"k", key.as_bytes()].concat(), vec![2; BINDING_BYTES]);
            batch.put([b"t", &transaction[..], key.as_bytes()].concat(), []);
        }
    }
    batch
        .put("h", first.to_be_bytes())
        .put("m/applied", first.to_be_bytes());
    batch
}

/// As long as a UUID.
fn random_key(number: u64) -> String {
    let mut hasher = DefaultHasher::new();
    number.hash(&mut hasher);
    format!("{:016x}{number:020}", hasher.finish())
}

/// The largest resident size of this process so far; known only on Linux.
fn peak_memory() -> Option<String> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(size.trim().to_owned())
}
