//! End-to-end tests of the program, with real processes and databases.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

mod end_to_end;
mod formats;
mod on_databases;
mod repeated_kills;
mod tls_changes;

use std::process::{Command, Output, Stdio};

use parking_lot::{Condvar, Mutex};

/// A run can keep two processors busy, and also waits much. Beside several others, its nodes would miss their
/// heartbeats.
const CONCURRENT_RUNS: usize = 2;

static RUNS: Mutex<usize> = Mutex::new(0);
static RUN_ENDED: Condvar = Condvar::new();

thread_local! {
    /// The test's turn, from its first use of the program until its thread ends.
    static TURN: Turn = Turn::wait();
}

struct Turn;

impl Turn {
    fn wait() -> Self {
        let mut runs = RUNS.lock();
        RUN_ENDED.wait_while(&mut runs, |runs| *runs == CONCURRENT_RUNS);
        *runs += 1;
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *RUNS.lock() -= 1;
        RUN_ENDED.notify_one();
    }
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
