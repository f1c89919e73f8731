//! Memory usage of a table.

use std::env;
use std::fs;

use crate::fixture::{CHILD, open, second_process};
use unanimo_table::{Batch, Table};

const ENTRIES: u32 = 40_000;
const VALUE_BYTES: usize = 4096;

/// Peak memory allowed to a process that reads most of a table of 160 MB with a cache of 1 MiB.
const MAX_PEAK_MIB: u64 = 130;

#[test]
fn reading_a_whole_table_keeps_the_cache_within_its_bound() {
    if let Some(directory) = env::var_os(CHILD) {
        let table = open(directory.as_ref()).table;
        for number in 0..ENTRIES {
            let key = number.wrapping_mul(0x9E37_79B1) % ENTRIES;
            assert!(table.get(&key.to_be_bytes()).unwrap().is_some());
        }
        println!("\npeak {}", peak_mib());
        return;
    }
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("table");
    let table = open(&directory).table;
    for first in (0..ENTRIES).step_by(500) {
        let mut batch = Batch::new();
        for number in first..first + 500 {
            batch.put(number.to_be_bytes(), vec![1; VALUE_BYTES]);
        }
        table.apply(batch).unwrap();
    }
    drop(table);
    let child = second_process(
        "memory::reading_a_whole_table_keeps_the_cache_within_its_bound",
        &directory,
    );
    let said = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
    let peak = said.lines().find_map(|line| line.strip_prefix("peak "));
    let peak: u64 = peak.unwrap_or_else(|| panic!("{said}")).parse().unwrap();
    assert!(peak <= MAX_PEAK_MIB, "{peak} MiB");
}

fn peak_mib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
}
