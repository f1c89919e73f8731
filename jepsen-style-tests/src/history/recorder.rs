//! Records a history during a run, and reads it afterwards.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use thiserror::Error;

use super::{Answer, Call, Event, FinalAnswer, Kind, Process};

/// Writes a history to a file during the run. A clone is another handle.
#[derive(Clone)]
pub struct Recorder {
    started: Instant,
    state: Arc<Mutex<RecorderState>>,
}

struct RecorderState {
    events: Vec<Event>,
    file: BufWriter<File>,
    failed: Option<io::Error>,
    next_process: u32,
    /// Time of the last commit that a client received.
    committed_ns: Option<u64>,
}

/// An operation without a completion.
#[derive(Debug)]
#[must_use = "an operation without a completion has an unknown outcome"]
pub struct PendingCall {
    process: Process,
    call: Call,
    final_answer: Option<FinalAnswer>,
}

/// A whole history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The events, in order.
    pub events: Vec<Event>,
}

/// The history cannot be read or written.
#[derive(Debug, Error)]
pub enum HistoryError {
    /// The file cannot be read or written.
    #[error("cannot read or write the history {}: {source}", path.display())]
    File {
        /// The history file.
        path: PathBuf,
        /// The error that the operating system reported.
        source: io::Error,
    },
    /// A line is malformed.
    #[error("malformed event in line {line} of {}: {source}", path.display())]
    Line {
        /// The history file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// The parse error.
        source: serde_json::Error,
    },
}

impl Recorder {
    /// Starts a history in this file.
    pub fn create(path: &Path) -> Result<Self, HistoryError> {
        let file = File::create(path).map_err(|source| HistoryError::File {
            path: path.to_owned(),
            source,
        })?;
        let state = RecorderState {
            events: Vec::new(),
            file: BufWriter::new(file),
            failed: None,
            next_process: 0,
            committed_ns: None,
        };
        Ok(Self {
            started: Instant::now(),
            state: Arc::new(Mutex::new(state)),
        })
    }

    /// The start of the history. The times of faults are also measured from this instant.
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Time of the last commit that a client received, in nanoseconds since the start of the history.
    pub fn committed_ns(&self) -> Option<u64> {
        self.lock().committed_ns
    }

    /// A new process number.
    pub fn new_process(&self) -> Process {
        let mut state = self.lock();
        state.next_process += 1;
        Process(state.next_process - 1)
    }

    /// Records an invocation. Call this before sending the request.
    pub fn invoke(&self, process: Process, call: Call) -> PendingCall {
        let pending = PendingCall {
            process,
            call: call.clone(),
            final_answer: None,
        };
        self.push(&pending, Kind::Invoke, call, None, None);
        pending
    }

    /// Records success, with the values read and the answer.
    pub fn ok(&self, pending: PendingCall, call: Call, answer: Answer) {
        self.push(&pending, Kind::Ok, call, Some(answer), None);
    }

    /// Records a definite failure.
    pub fn fail(&self, pending: PendingCall, call: Call, answer: Option<Answer>, error: String) {
        self.push(&pending, Kind::Fail, call, answer, Some(error));
    }

    /// Records an unknown outcome. Returns the client's new logical process.
    pub fn info(&self, pending: PendingCall, call: Call, error: String) -> Process {
        self.push(&pending, Kind::Info, call, None, Some(error));
        self.new_process()
    }

    /// The recorded history, if every line was written.
    pub fn finish(&self, path: &Path) -> Result<History, HistoryError> {
        let mut state = self.lock();
        let flushed = match state.failed.take() {
            Some(error) => Err(error),
            None => state.file.flush(),
        };
        flushed.map_err(|source| HistoryError::File {
            path: path.to_owned(),
            source,
        })?;
        Ok(History {
            events: state.events.clone(),
        })
    }

    fn push(
        &self,
        pending: &PendingCall,
        kind: Kind,
        call: Call,
        answer: Option<Answer>,
        error: Option<String>,
    ) {
        let mut state = self.lock();
        // Reads the clock under the lock, so that the lines are in timestamp order.
        let event = Event {
            index: state.events.len() as u64,
            time_ns: u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX),
            process: pending.process,
            kind,
            call,
            answer,
            error,
            final_answer: pending.final_answer.clone(),
        };
        let written = serde_json::to_writer(&mut state.file, &event)
            .map_err(io::Error::from)
            .and_then(|()| state.file.write_all(b"\n"));
        if let Err(error) = written {
            state.failed.get_or_insert(error);
        }
        if event.kind == Kind::Ok && matches!(event.call, Call::Transact { .. }) {
            state.committed_ns = Some(event.time_ns);
        }
        state.events.push(event);
    }

    fn lock(&self) -> MutexGuard<'_, RecorderState> {
        self.state.lock()
    }
}

impl PendingCall {
    /// Adds the final answer of a key to the completion.
    pub fn set_final_answer(&mut self, final_answer: FinalAnswer) {
        self.final_answer = Some(final_answer);
    }

    /// The invoked operation.
    pub fn call(&self) -> &Call {
        &self.call
    }
}

impl History {
    /// Reads a history from its file.
    pub fn read(path: &Path) -> Result<Self, HistoryError> {
        let unusable = |source| HistoryError::File {
            path: path.to_owned(),
            source,
        };
        let mut events = Vec::new();
        for (number, line) in BufReader::new(File::open(path).map_err(unusable)?)
            .lines()
            .enumerate()
        {
            let line = line.map_err(unusable)?;
            let event = serde_json::from_str(&line).map_err(|source| HistoryError::Line {
                path: path.to_owned(),
                line: number + 1,
                source,
            })?;
            events.push(event);
        }
        Ok(Self { events })
    }

    /// Pairs each invocation with its completion, if there is one. Sorted by invocation.
    pub fn operations(&self) -> Vec<(&Event, Option<&Event>)> {
        let mut open = std::collections::BTreeMap::new();
        let mut operations: Vec<(&Event, Option<&Event>)> = Vec::new();
        for event in &self.events {
            match event.kind {
                Kind::Invoke => {
                    open.insert(event.process, operations.len());
                    operations.push((event, None));
                }
                Kind::Ok | Kind::Fail | Kind::Info => {
                    if let Some(position) = open.remove(&event.process) {
                        operations[position].1 = Some(event);
                    }
                }
            }
        }
        operations
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Tx;

    #[test]
    fn a_recorded_history_can_be_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("history.jsonl");
        let recorder = Recorder::create(&path).unwrap();
        let (first, second) = (recorder.new_process(), recorder.new_process());
        let query = |node| Call::Query {
            transaction: Tx("018f3b7e-0000-7000-8000-000000000001".parse().unwrap()),
            node,
        };
        let a = recorder.invoke(first, query(1));
        let b = recorder.invoke(second, query(2));
        recorder.ok(b, query(2), Answer::Committed);
        let next = recorder.info(a, query(1), "no answer".to_owned());
        assert_eq!(next, Process(2));
        let c = recorder.invoke(next, query(3));
        recorder.fail(c, query(3), None, "refused".to_owned());
        drop(recorder.invoke(second, query(4)));
        let history = recorder.finish(&path).unwrap();
        assert_eq!(History::read(&path).unwrap(), history);
        let kinds: Vec<_> = history
            .operations()
            .iter()
            .map(|(_, completion)| completion.map(|event| event.kind))
            .collect();
        assert_eq!(kinds, [Some(Kind::Info), Some(Kind::Ok), Some(Kind::Fail), None]);
    }
}
