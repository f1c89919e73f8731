//! Programs from PyPI, for servers and clients that the system's packages lack.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The interpreter of a virtual environment with these packages, such as `grpcio==1.86.1`. The first call
/// installs them below `folder`, such as a test's `CARGO_TARGET_TMPDIR`, and later calls reuse them.
pub fn python_with(packages: &[&str], folder: &Path) -> io::Result<PathBuf> {
    let name = packages.join("-").replace("==", "-");
    let installed = environment(folder, &name, |target| {
        // All environments share one pip, because installing it takes longer than installing most packages.
        let pip = environment(folder, "pip", |target| run(venv().arg(target)))?;
        run(venv().arg("--without-pip").arg(target))?;
        run(Command::new(pip)
            .args(["-m", "pip", "--python"])
            .arg(target)
            .args(["install", "--quiet", "--no-compile"])
            .args(packages))
    });
    installed.map_err(|error| {
        io::Error::other(format!(
            "this needs Python 3 with venv and pip 22.3 or later (Debian: apt-get install python3-venv) and {packages:?}; to install \
             them by hand: python3 -m venv {0} && {0}/bin/pip install {1} && touch {0}/complete\n{error}",
            folder.join(name).display(),
            packages.join(" "),
        ))
    })
}

/// The interpreter of the environment with this name, which `create` installs once.
fn environment(
    folder: &Path,
    name: &str,
    create: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<PathBuf> {
    Ok(install_once(folder, name, create)?.join("bin/python"))
}

/// The folder of the installation with this name, below `folder`. Calls `create` with it, unless an earlier
/// call has succeeded.
pub(crate) fn install_once(
    folder: &Path,
    name: &str,
    create: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<PathBuf> {
    fs::create_dir_all(folder)?;
    // Another test program may be creating the same installation.
    let lock = File::create(folder.join(format!("{name}.lock")))?;
    lock.lock()?;
    let folder = folder.join(name);
    let complete = folder.join("complete");
    if !complete.exists() {
        create(&folder)?;
        fs::write(complete, "")?;
    }
    Ok(folder)
}

fn venv() -> Command {
    let mut command = Command::new("python3");
    command.args(["-m", "venv", "--clear"]);
    command
}

fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!("{output:?}"))),
    }
}
