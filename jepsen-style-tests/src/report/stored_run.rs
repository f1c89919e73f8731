//! Reads a finished run from its folder, and writes its report.

use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use thiserror::Error;

use super::first_invalid::FirstInvalid;
use super::format::join_lines;
use super::log_excerpt::LogExcerpt;
use super::operation::Operation;
use super::summary::Summary;
use super::{RunResult, sections};
use crate::checker::{self, Case};
use crate::cluster::Member;
use crate::evidence::Evidence;
use crate::history::{History, HistoryError};

/// A finished run, read from its folder.
pub struct StoredRun {
    folder: PathBuf,
    result: RunResult,
    history: History,
    evidence: Evidence,
}

/// The report cannot be read or written.
#[derive(Debug, Error)]
pub enum ReportError {
    /// The history cannot be read.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// A file cannot be read or written.
    #[error("cannot read or write {}: {source}", path.display())]
    File {
        /// The file that could not be accessed.
        path: PathBuf,
        /// The error that the operating system reported.
        source: io::Error,
    },
    /// A file is malformed.
    #[error("{} is malformed: {source}", path.display())]
    Content {
        /// The file that does not parse.
        path: PathBuf,
        /// The JSON parse error.
        source: serde_json::Error,
    },
}

impl StoredRun {
    /// Reads the history and evidence of a run, and takes `result` instead of reading `result.json`.
    pub fn new(folder: &Path, result: RunResult) -> Result<Self, ReportError> {
        Ok(Self {
            folder: folder.to_owned(),
            result,
            history: History::read(&folder.join("history.jsonl"))?,
            evidence: json(&folder.join("evidence.json"))?,
        })
    }

    /// Reads the files of a run.
    pub fn read(folder: &Path) -> Result<Self, ReportError> {
        Self::new(folder, json(&folder.join("result.json"))?)
    }

    /// Runs the checkers of this build on the stored history. `faults_missing` stays as the run recorded it.
    pub fn judge(&mut self) {
        let findings = checker::judge(&Case {
            history: &self.history,
            evidence: &self.evidence,
            faults: &self.result.faults,
        });
        self.result.verdict =
            RunResult::conclude(&findings, &self.result.faults_missing, &self.result.problems);
        self.result.findings = findings;
    }

    /// Writes `result.json` and `report.txt`.
    pub fn write(&self) -> Result<Summary, ReportError> {
        let json = serde_json::to_vec_pretty(&self.result).map_err(|source| ReportError::Content {
            path: self.folder.join("result.json"),
            source,
        })?;
        self.write_file("result.json", &json)?;
        let path = self.folder.join("report.txt");
        let operations = Operation::all_in(&self.history);
        let summary = Summary::of(
            &self.result,
            &operations,
            std::path::absolute(&path).unwrap_or(path),
        );
        self.write_file("report.txt", self.report(&summary, &operations).as_bytes())?;
        Ok(summary)
    }

    fn report(&self, summary: &Summary, operations: &[Operation<'_>]) -> String {
        let RunResult {
            findings,
            faults,
            layout,
            seconds,
            command,
            ..
        } = &self.result;
        let (nodes, participants) = (layout.coordinators, layout.participants);
        let mut lines = summary.overview();
        lines.push(format!(
            "  plan: {seconds} s, coordinators {nodes}, participants {participants}"
        ));
        lines.push(format!("  again: {command}"));
        let mut add_section = |title: &str, body: Vec<String>| {
            if !body.is_empty() {
                lines.extend([String::new(), format!("== {title} =="), String::new()]);
                lines.extend(body);
            }
        };
        if let Some(invalid) = FirstInvalid::find(operations, findings) {
            add_section(
                "First invalid operation",
                sections::first_invalid(&invalid, faults),
            );
        }
        add_section("Checkers", sections::checkers(findings));
        add_section("Faults", sections::faults(faults, operations));
        for member in self.members() {
            let file = format!("data/{member}.log");
            let excerpt = File::open(self.folder.join(&file))
                .and_then(|log| LogExcerpt::read(BufReader::new(log), self.evidence.began_unix_ms, faults));
            let body = match excerpt {
                Ok(excerpt) => sections::log(&excerpt, faults),
                Err(error) => vec![format!("The log cannot be read: {error}")],
            };
            add_section(&format!("From {file}"), body);
        }
        join_lines(&lines) + "\n"
    }

    /// All processes, including replaced ones.
    fn members(&self) -> impl Iterator<Item = Member> {
        let layout = self.evidence.layout.unwrap_or(self.result.layout);
        let last = layout.replaced.saturating_add(layout.coordinators);
        // Limited, because a damaged file may claim billions of processes.
        let nodes = (1..=last.min(1_000)).map(Member::Coordinator);
        nodes.chain((1..=layout.participants.min(1_000)).map(Member::Participant))
    }

    fn write_file(&self, name: &str, bytes: &[u8]) -> Result<(), ReportError> {
        let path = self.folder.join(name);
        std::fs::write(&path, bytes).map_err(|source| ReportError::File { path, source })
    }
}

fn json<T: DeserializeOwned>(path: &Path) -> Result<T, ReportError> {
    let unusable = |source| ReportError::File {
        path: path.to_owned(),
        source,
    };
    let file = File::open(path).map_err(unusable)?;
    serde_json::from_reader(BufReader::new(file)).map_err(|source| ReportError::Content {
        path: path.to_owned(),
        source,
    })
}
