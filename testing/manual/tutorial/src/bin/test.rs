//! The tutorial's `tests/transfer.rs`, as a program.

// A test of the page that `main` does not call is an error.
#![deny(dead_code)]

include!(concat!(env!("OUT_DIR"), "/tests-transfer.rs"));

fn main() -> Result<(), unanimo::BoxError> {
    a_refused_transfer_moves_nothing()
}
