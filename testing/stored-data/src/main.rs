//! Writes the stored data of a release; the tests open that of earlier releases. See the readme.

#![allow(clippy::unwrap_used)]

mod facts;
mod servers;
mod service;
#[cfg(test)]
mod tests;
mod write;

use std::path::PathBuf;
use std::process::ExitCode;

fn main() -> ExitCode {
    let Some(folder) = std::env::args_os().nth(1).map(PathBuf::from) else {
        eprintln!("usage: stored-data FOLDER");
        return ExitCode::from(2);
    };
    if let Err(error) = std::fs::create_dir(&folder) {
        eprintln!("cannot create {}: {error}", folder.display());
        return ExitCode::FAILURE;
    }
    write::write(&folder);
    ExitCode::SUCCESS
}
