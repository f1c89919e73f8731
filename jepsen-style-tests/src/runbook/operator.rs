//! Runs `unanimo` as an operator does.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::Value;
use tokio::process::Command;

pub(super) struct Operator {
    program: PathBuf,
    /// The folder with the operator's certificate.
    certificates: PathBuf,
}

/// The result of a command.
pub(super) struct CommandOutput {
    command: String,
    code: Option<i32>,
    output: String,
    error: String,
}

impl Operator {
    pub(super) fn new(program: PathBuf, certificates: PathBuf) -> Self {
        Self {
            program,
            certificates,
        }
    }

    /// Runs a command that calls a node.
    pub(super) async fn run_remote(&self, arguments: &[&str]) -> Result<CommandOutput, String> {
        let certificates = self.certificates.display().to_string();
        let identity: [&str; 2] = ["--certificates", &certificates];
        run(&self.program, &[identity.as_slice(), arguments].concat()).await
    }

    /// Runs a command that works on local files.
    pub(super) async fn run_local(&self, arguments: &[&str]) -> Result<CommandOutput, String> {
        run(&self.program, arguments).await
    }

    /// The output of `unanimo status --json` for these nodes.
    pub(super) async fn status(&self, nodes: &[String]) -> Result<Value, String> {
        let nodes = nodes.iter().map(String::as_str);
        let arguments: Vec<&str> = ["status", "--json"].into_iter().chain(nodes).collect();
        let answer = self.run_remote(&arguments).await?;
        serde_json::from_str(&answer.output).map_err(|_| answer.describe())
    }
}

/// Runs a program until it exits.
pub(super) async fn run(program: &Path, arguments: &[&str]) -> Result<CommandOutput, String> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let ended = command.output().await;
    let ended = ended.map_err(|error| format!("cannot run {}: {error}", program.display()))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(CommandOutput {
        command: arguments.join(" "),
        code: ended.status.code(),
        output: text(&ended.stdout),
        error: text(&ended.stderr),
    })
}

impl CommandOutput {
    /// The output, if the command ended with this code and printed all these texts.
    pub(super) fn check(self, code: i32, says: &[&str]) -> Result<String, String> {
        let is_printed = |text: &&str| self.output.contains(*text) || self.error.contains(*text);
        if self.code == Some(code) && says.iter().all(is_printed) {
            return Ok(self.output);
        }
        Err(format!(
            "expected exit code {code} and the texts {says:?}: {}",
            self.describe()
        ))
    }

    pub(super) fn describe(&self) -> String {
        let Self {
            command,
            code,
            output,
            error,
        } = self;
        let code = code.map_or("a signal".to_owned(), |code| format!("code {code}"));
        format!("`unanimo {command}` ended with {code}:\n{output}{error}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn check_requires_the_exit_code_and_every_text() {
        let answer = async || {
            let script = "echo healthy; echo slow >&2; exit 3";
            run(Path::new("/bin/sh"), &["-c", script]).await.unwrap()
        };
        assert_eq!(
            answer().await.check(3, &["healthy", "slow"]).unwrap(),
            "healthy\n"
        );
        for (code, says) in [(0, "healthy"), (3, "degraded")] {
            let error = answer().await.check(code, &[says]).unwrap_err();
            assert!(error.contains("ended with code 3:\nhealthy\nslow\n"), "{error}");
        }
        assert!(run(Path::new("/no/such/program"), &[]).await.is_err());
    }
}
