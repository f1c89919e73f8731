//! Write errors of sled's background threads, which occur after the call that caused them has returned.
//!
//! Needs `strace`, and fails without it.

use std::env;
use std::process::Command;
use std::time::Duration;

use crate::fixture::{CHILD, options};
use unanimo_table::{Batch, SledTable, Table, TableError};

/// Timeout after which the table counts as hanging. The injected error surfaces within seconds.
const DEADLINE: Duration = Duration::from_secs(60);

/// sled does not report some of these errors to any caller, so `flush` would hang without the watchdog.
#[test]
fn a_checkpoint_returns_a_late_write_error() {
    if let Some(directory) = env::var_os(CHILD) {
        std::thread::spawn(|| {
            std::thread::sleep(DEADLINE);
            println!("\nthe table hangs");
            std::process::exit(1);
        });
        let error = work(SledTable::open(directory, options()));
        println!("\nsaid: {error}");
        return;
    }
    // Each of sled's threads fails once, at its n-th write, half a second late.
    for number in 1..=6 {
        let parent = tempfile::tempdir().unwrap();
        let injected = format!("inject=sync_file_range:error=EIO:delay_enter=500000:when={number}");
        let output = Command::new("strace")
            .args(["-f", "-o", "/dev/null", "-e", "trace=sync_file_range"])
            .args(["-e", &injected])
            .arg(env::current_exe().unwrap())
            .args(["--exact", "late_errors::a_checkpoint_returns_a_late_write_error"])
            .arg("--nocapture")
            .env(CHILD, parent.path().join("table"))
            .output()
            .expect("this test needs strace: apt-get install strace");
        let said = String::from_utf8_lossy(&output.stdout);
        let error = said.lines().find(|line| line.starts_with("said: "));
        let error = error.unwrap_or_else(|| panic!("write {number}: {said}"));
        assert!(error.contains("Input/output error"), "write {number}: {error}");
    }
}

/// Applies batches and writes checkpoints until there is an error.
fn work(opened: Result<unanimo_table::OpenedTable, TableError>) -> TableError {
    let table = match opened {
        Ok(opened) => opened.table,
        Err(error) => return error,
    };
    for number in 0_u64.. {
        let mut batch = Batch::new();
        batch.put(number.to_be_bytes(), vec![1; 100]);
        if let Err(error) = table.apply(batch).and_then(|()| table.checkpoint()) {
            return error;
        }
    }
    unreachable!("no write failed")
}
