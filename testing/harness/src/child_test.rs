//! Reruns a test in a child process, for environment variables that would affect the other tests.

use std::io;
use std::process::Command;

/// Runs the one test of this executable whose name contains `name`, with these variables.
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
