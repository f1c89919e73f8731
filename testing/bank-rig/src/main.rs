//! The `bank-transfer` command: see the README beside this crate.

use std::process::ExitCode;

// The code is in the library: async functions are compiled in each crate that awaits them, so awaiting them
// here would compile them twice.
fn main() -> ExitCode {
    bank_transfer::command::main()
}
