//! Read errors while a table is being opened.
//!
//! Needs `strace`, and fails without it.

use std::env;
use std::path::Path;
use std::process::Command;

use crate::fixture::{CHILD, contents, open, open_with, options, put};
use unanimo_table::Table;

const ENTRIES: usize = 1000;

/// sled treats a read error as the end of its log, and overwrites the rest of the log.
#[test]
fn open_reports_a_read_error_and_changes_nothing() {
    if let Some(directory) = env::var_os(CHILD) {
        match open_with(directory.as_ref(), &options()) {
            Ok(opened) => println!("\nopened, {:?} set aside", opened.set_aside),
            Err(error) => println!("\nrefused: {error}"),
        }
        return;
    }
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("table");
    let table = open(&directory).table;
    for number in 0..ENTRIES {
        put(&table, number.to_be_bytes(), vec![number as u8; 1000]);
    }
    table.checkpoint().unwrap();
    drop(table);
    let database = directory.join("db");
    for failing in 1..=4 {
        let said = open_with_read_error(&directory, failing);
        let refused = format!("refused: cannot read {}: Input/output error", database.display());
        assert!(said.contains(&refused), "read {failing}: {said}");
    }
    let opened = open(&directory);
    assert_eq!((opened.set_aside, contents(&opened.table).len()), (None, ENTRIES));
}

/// Opens the table in a process in which only the n-th read of the database fails.
fn open_with_read_error(directory: &Path, number: u32) -> String {
    let injected = format!("inject=pread64:error=EIO:when={number}");
    let output = Command::new("strace")
        .args(["-f", "-o", "/dev/null", "-e", "trace=pread64", "-e", &injected])
        .arg("-P")
        .arg(directory.join("db"))
        .arg(env::current_exe().unwrap())
        .args([
            "--exact",
            "unreadable::open_reports_a_read_error_and_changes_nothing",
        ])
        .arg("--nocapture")
        .env(CHILD, directory)
        .output()
        .expect("this test needs strace: apt-get install strace");
    let said = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&said).into_owned()
}
