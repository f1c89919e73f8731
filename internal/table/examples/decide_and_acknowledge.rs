//! Measures how fast a table alone can apply decisions. Each transaction has two members; it is decided and,
//! some transactions later, acknowledged, with the same reads and changes as in the coordinator.
//!
//! `cargo run --release -p unanimo-table --example decide_and_acknowledge -- [transactions] [per batch]`

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use unanimo_table::{Batch, SledOptions, SledTable, Table, TableError, WriteBackTable};

/// How many transactions are decided before the first of them is acknowledged.
const IN_FLIGHT: u64 = 64;

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1).map(|argument| argument.parse::<u64>());
    let transactions = arguments.next().transpose()?.unwrap_or(50_000);
    let per_batch = arguments.next().transpose()?.unwrap_or(1).max(1);
    let folder = tempfile::tempdir()?;
    let open = |name| SledTable::open(folder.path().join(name), SledOptions::new("decision"));
    measure("sled", &open("direct")?.table, transactions, per_batch)?;
    let (table, writer) = WriteBackTable::new(Arc::new(open("base")?.table));
    let writer = writer.spawn()?;
    measure("written back", &table, transactions, per_batch)?;
    drop(table);
    writer.join().map_err(|_| "the writer panicked")?;
    Ok(())
}

fn measure(name: &str, table: &dyn Table, transactions: u64, per_batch: u64) -> Result<(), TableError> {
    let mut times = Vec::new();
    let begun = Instant::now();
    for first in (0..transactions + IN_FLIGHT).step_by(per_batch as usize) {
        let begun = Instant::now();
        let mut batch = Batch::new();
        for number in first..first + per_batch {
            if number < transactions {
                decide(table, &mut batch, number)?;
            }
            if number >= IN_FLIGHT {
                acknowledge(table, &mut batch, number - IN_FLIGHT)?;
            }
        }
        batch.put("m/applied", vec![1; 60]);
        table.apply(batch)?;
        times.push(begun.elapsed());
    }
    let applied = begun.elapsed();
    table.checkpoint()?;
    let all = begun.elapsed();
    times.sort_unstable();
    let at = |share: f64| times.get((times.len() as f64 * share) as usize).copied();
    println!(
        "{name:>12}: {:.0} transactions/s, {:.0} with the checkpoint at the end; a batch takes {:?}, 99.9 %: {:?}, \
         longest {:?}",
        transactions as f64 / applied.as_secs_f64(),
        transactions as f64 / all.as_secs_f64(),
        at(0.5).unwrap_or(Duration::ZERO),
        at(0.999).unwrap_or(Duration::ZERO),
        times.last(),
    );
    Ok(())
}

fn decide(table: &dyn Table, batch: &mut Batch, number: u64) -> Result<(), TableError> {
    table.get(&key("d", number))?;
    table.get(b"h")?;
    batch.put(key("d", number), vec![number as u8; 150]);
    batch.put(key("u", number), "");
    register(table, batch, number)
}

fn acknowledge(table: &dyn Table, batch: &mut Batch, number: u64) -> Result<(), TableError> {
    table.get(&key("d", number))?;
    batch.put(key("d", number), vec![number as u8; 130]);
    batch.remove(key("u", number));
    register(table, batch, number)
}

/// Updates the registrations of both members.
fn register(table: &dyn Table, batch: &mut Batch, number: u64) -> Result<(), TableError> {
    for member in ["rbank-1", "rbank-2"] {
        table.get(member.as_bytes())?;
        batch.put(member, [number.to_be_bytes(); 8].concat());
    }
    Ok(())
}

/// The number as a transaction id: sixteen bytes that grow with time.
fn key(kind: &str, number: u64) -> Vec<u8> {
    [kind.as_bytes(), &number.to_be_bytes(), &[7; 8]].concat()
}
