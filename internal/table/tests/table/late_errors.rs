//! Disk errors that sled does not return from the call that caused them: those of its background threads, and
//! those of its drop.
//!
//! Needs `strace`, and fails without it.

use std::env;
use std::process::Command;
use std::time::Duration;

use crate::fixture::{CHILD, open_with, options};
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
        let error = write_until_error(SledTable::open(directory, options()));
        println!("\nsaid: {error}");
        return;
    }
    // Each of sled's threads fails once, at its n-th write, half a second late.
    for number in 1..=6 {
        let fault = format!("error=EIO:delay_enter=500000:when={number}");
        let error = run_child(
            "a_checkpoint_returns_a_late_write_error",
            "sync_file_range",
            &fault,
        );
        assert!(error.contains("Input/output error"), "write {number}: {error}");
    }
}

/// sled panics if a sync fails while its database is being dropped, and a failed `open` drops the database.
#[test]
fn open_returns_the_error_of_any_fsync() {
    if let Some(directory) = env::var_os(CHILD) {
        let open = || open_with(directory.as_ref(), &options()).map(drop);
        match open().and_then(|()| open()) {
            Ok(()) => println!("\nsaid: created and reopened"),
            Err(error) => println!("\nsaid: {error}"),
        }
        return;
    }
    // All syncs from the n-th one fail.
    let failures = (1..)
        .map(|number| format!("error=EIO:when={number}+"))
        .map(|fault| run_child("open_returns_the_error_of_any_fsync", "fsync", &fault))
        .take_while(|said| said != "created and reopened")
        .inspect(|error| assert!(error.contains("Input/output error"), "{error}"));
    assert!(failures.count() > 2);
}

/// Runs a test of this module in a child process, injects the fault into a system call, and returns the
/// child's result.
fn run_child(test: &str, call: &str, fault: &str) -> String {
    let parent = tempfile::tempdir().unwrap();
    let output = Command::new("strace")
        .args(["-f", "-o", "/dev/null", "-e", &format!("trace={call}")])
        .args(["-e", &format!("inject={call}:{fault}")])
        .arg(env::current_exe().unwrap())
        .args(["--exact", &format!("late_errors::{test}"), "--nocapture"])
        .env(CHILD, parent.path().join("table"))
        .output()
        .expect("this test needs strace: apt-get install strace");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let said = stdout.lines().find_map(|line| line.strip_prefix("said: "));
    let stderr = String::from_utf8_lossy(&output.stderr);
    said.unwrap_or_else(|| panic!("{call}:{fault}: {stdout}{stderr}"))
        .to_owned()
}

/// Applies batches and writes checkpoints until there is an error.
fn write_until_error(opened: Result<unanimo_table::OpenedTable, TableError>) -> TableError {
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
