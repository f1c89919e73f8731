//! Reads a finished run from its folder, and writes its report.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use thiserror::Error;

use super::plots::RunView;
use super::summary::Summary;
use super::{RunResult, context, edn, lines, markup, page, plots};
use crate::checker::{self, Case};
use crate::cluster::Member;
use crate::evidence::Evidence;
use crate::history::{History, HistoryError};
use crate::nemesis::InjectedFault;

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
        let mut result: RunResult = json(&folder.join("result.json"))?;
        result.faults.iter_mut().for_each(InjectedFault::migrate);
        Self::new(folder, result)
    }

    /// Runs the checkers of this build on the stored history. `faults_missing` stays as the run recorded it.
    pub fn judge(&mut self) {
        let findings = checker::judge(&self.case());
        self.result.verdict =
            RunResult::conclude(&findings, &self.result.faults_missing, &self.result.problems);
        self.result.findings = findings;
    }

    /// Writes the derived files: `result.json`, `history.edn`, the plots and the page.
    pub fn write(&self) -> Result<Summary, ReportError> {
        let path = self.folder.join("report.html");
        let report = std::path::absolute(&path).unwrap_or(path);
        let summary = Summary::of(&self.result, &self.history, &report);
        let text = serde_json::to_vec_pretty(&self.result).map_err(|source| ReportError::Content {
            path: self.folder.join("result.json"),
            source,
        })?;
        self.write_file("result.json", &text)?;
        let edn = edn::history(&self.history, &self.result.faults);
        self.write_file("history.edn", edn.as_bytes())?;
        let view = RunView::new(self.case());
        let mut drawings = plots::all(&view);
        let bad = context::first_bad(&view, &self.result.findings);
        drawings.extend(bad.as_ref().map(|bad| bad.drawing(&view)));
        for drawing in &drawings {
            let file = markup::standalone(&drawing.wide);
            self.write_file(&format!("{}.svg", drawing.name), file.as_bytes())?;
        }
        let logs = lines::read(
            &self.folder.join("data"),
            self.members(),
            self.evidence.began_unix_ms,
            &self.result.faults,
        );
        let page = page::Page {
            result: &self.result,
            summary: &summary,
            view: &view,
            drawings: &drawings,
            bad: bad.as_ref(),
            logs: &logs,
        };
        self.write_file("report.html", page.write().as_bytes())?;
        Ok(summary)
    }

    /// All processes, including replaced ones.
    fn members(&self) -> impl Iterator<Item = Member> {
        let layout = self.evidence.layout.unwrap_or(self.result.layout);
        let last = layout.replaced.saturating_add(layout.coordinators);
        // Limited, because a damaged file may claim billions of processes.
        let nodes = (1..=last.min(1_000)).map(Member::Coordinator);
        nodes.chain((1..=layout.participants.min(1_000)).map(Member::Participant))
    }

    fn case(&self) -> Case<'_> {
        Case {
            history: &self.history,
            evidence: &self.evidence,
            faults: &self.result.faults,
        }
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
    serde_json::from_reader(io::BufReader::new(file)).map_err(|source| ReportError::Content {
        path: path.to_owned(),
        source,
    })
}
