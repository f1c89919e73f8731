//! Programs from PyPI, for servers and clients that the system's packages lack.
//!
//! The coordinator's tests include this file by path instead of depending on this crate, which itself depends on the coordinator.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The interpreter of a virtual environment with these packages, such as `grpcio==1.86.0`. The first call installs them below `folder`,
/// such as a test's `CARGO_TARGET_TMPDIR`, and later calls reuse them.
pub(crate) fn python_with(packages: &[&str], folder: &Path) -> io::Result<PathBuf> {
    let name = packages.join("-").replace("==", "-");
    fs::create_dir_all(folder)?;
    // Another test program may be installing the same packages.
    let lock = File::create(folder.join(format!("{name}.lock")))?;
    lock.lock()?;
    let folder = folder.join(name);
    let (python, complete) = (folder.join("bin/python"), folder.join("complete"));
    if complete.exists() {
        return Ok(python);
    }
    let run = |command: &mut Command| {
        let output = command.output();
        if output.as_ref().is_ok_and(|output| output.status.success()) {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "this needs Python 3 with venv (Debian: apt-get install python3-venv) and {packages:?}; to install them by hand: \
             python3 -m venv {0} && {1} -m pip install {2} && touch {3}\n{output:?}",
            folder.display(),
            python.display(),
            packages.join(" "),
            complete.display()
        )))
    };
    run(Command::new("python3")
        .args(["-m", "venv", "--clear"])
        .arg(&folder))?;
    run(Command::new(&python)
        .args(["-m", "pip", "install", "--quiet", "--no-compile"])
        .args(packages))?;
    fs::write(complete, "")?;
    Ok(python)
}
