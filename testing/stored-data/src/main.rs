//! Internal to Unanimo: checks that today's code opens what earlier releases have stored.
//!
//! [`service`] is a small service that uses every library which stores something. As a program, this crate
//! runs that service until it has work in every state, kills it, and saves its databases and folders
//! ([`mod@write`]). That is done once for each release. The tests load the saved data of each release, start
//! the same service with today's libraries, and check that it finishes the work, with each effect once. The
//! README says how to add a release.

#![allow(clippy::unwrap_used)]

mod facts;
mod servers;
mod service;
#[cfg(test)]
mod tests;
mod write;

use std::path::PathBuf;
use std::process::ExitCode;

use unanimo_harness::Flavor;

fn main() -> ExitCode {
    let Some(folder) = std::env::args_os().nth(1).map(PathBuf::from) else {
        eprintln!("usage: stored-data FOLDER");
        return ExitCode::from(2);
    };
    if let Err(error) = std::fs::create_dir(&folder) {
        eprintln!("cannot create {}: {error}", folder.display());
        return ExitCode::FAILURE;
    }
    for flavor in [Flavor::MariaDb, Flavor::MySql] {
        write::write(&folder.join(servers::name_of(flavor)), flavor);
    }
    ExitCode::SUCCESS
}
