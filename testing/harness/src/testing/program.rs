//! The running test program: its folders, and a second run of one of its tests.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// A path that does not exist yet, for a [`Server`](crate::Server), which creates and removes the folder. It
/// is directly below the system's temporary folder, where a server that runs as another user can reach it.
pub fn fresh_folder() -> PathBuf {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        let (process, number) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let folder = std::env::temp_dir().join(format!("unanimo-{process}-{number}"));
        // A killed process with the same id may have left its folder behind.
        if !folder.exists() {
            return folder;
        }
    }
}

/// The folder `target/tmp` of the build that this executable belongs to, where tests install programs once.
/// Cargo tells it to integration tests as `CARGO_TARGET_TMPDIR`, but not to programs and examples.
pub fn target_tmp() -> io::Result<PathBuf> {
    let executable = std::env::current_exe()?;
    let folder = target_of(&executable)
        .ok_or_else(|| io::Error::other(format!("{} is not in a build folder", executable.display())))?
        .join("tmp");
    std::fs::create_dir_all(&folder)?;
    Ok(folder)
}

/// Cargo puts programs in `target/PROFILE`, and tests and examples in folders below that.
fn target_of(executable: &Path) -> Option<&Path> {
    let folder = executable.parent()?;
    match folder.ends_with("deps") || folder.ends_with("examples") {
        true => folder.parent()?.parent(),
        false => folder.parent(),
    }
}

/// Runs the one test of this executable whose name contains `name`, with these variables. A child process
/// runs it, because the variables would affect the other tests.
///
/// # Errors
///
/// The test has not passed. The error contains its output.
pub fn rerun_test(name: &str, variables: &[(&str, &str)]) -> io::Result<()> {
    let output = Command::new(std::env::current_exe()?)
        .arg(name)
        .envs(variables.iter().copied())
        .output()?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    match stdout.contains("ok. 1 passed") {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "with {variables:?}, {}: {stdout}{stderr}",
            output.status
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_tests_and_examples_find_the_same_target() {
        for executable in ["/t/debug/a", "/t/debug/deps/a-1", "/t/release/examples/a"] {
            assert_eq!(target_of(Path::new(executable)), Some(Path::new("/t")));
        }
    }
}
