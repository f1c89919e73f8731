//! Builds programs of this workspace with different flags from those of the tests.

use std::path::PathBuf;
use std::process::Command;

/// The command that builds a program in release mode and runs it. Arguments after `--` go to the program.
pub(crate) fn run(package: &str) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .args(["run", "--release", "--locked", "--quiet", "--package", package]);
    command
}

/// Cargo's target folder.
pub(crate) fn target() -> PathBuf {
    let usual = concat!(env!("CARGO_MANIFEST_DIR"), "/../target");
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| usual.into(), PathBuf::from)
}
