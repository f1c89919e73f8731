//! End-to-end tests of the program, with real processes and databases.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

mod end_to_end;
mod formats;
mod on_databases;
mod repeated_kills;
mod tls_changes;

use std::process::{Command, Output, Stdio};

use parking_lot::{Mutex, MutexGuard};

/// A run keeps two processors busy. Beside several others, its nodes would miss their heartbeats.
static SERIAL: Mutex<()> = Mutex::new(());

thread_local! {
    /// The test's turn, from its first use of the program until its thread ends.
    static TURN: MutexGuard<'static, ()> = SERIAL.lock();
}

fn program() -> Command {
    TURN.with(|_| ());
    let mut command = Command::new(env!("CARGO_BIN_EXE_bank-transfer"));
    command.stdin(Stdio::null());
    command
}

fn run(arguments: &[&str]) -> Output {
    program().args(arguments).output().unwrap()
}

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}
