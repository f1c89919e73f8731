//! Schedules as files, for regression tests.

use std::fmt;
use std::rc::Rc;

use crate::observer::BrokenInvariant;
use crate::runner::run::{TranscriptFormat, run};
use crate::schedule::Schedule;

/// A malformed script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptError(String);

impl fmt::Display for ScriptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ScriptError {}

/// Separates the script from the transcript in a file. The parser ignores the transcript.
const SEPARATOR: &str = "\n---\n";

/// Runs a script. Returns the violated rule, if any, and the transcript.
///
/// # Errors
///
/// [`ScriptError`] for a malformed script.
pub fn replay(text: &str) -> Result<(Option<BrokenInvariant>, String), ScriptError> {
    let schedule = read(text)?;
    let outcome = run(&Rc::new(schedule), TranscriptFormat::Text);
    Ok((outcome.broken, outcome.transcript))
}

pub(crate) fn read(text: &str) -> Result<Schedule, ScriptError> {
    let script = text.split_once(SEPARATOR).map_or(text, |(script, _)| script);
    Schedule::from_text(script).map_err(ScriptError)
}

/// Formats a schedule, preceded by the violated rule, if any, and followed by the transcript.
pub(crate) fn write(schedule: &Schedule, broken: Option<&BrokenInvariant>, transcript: &str) -> String {
    let broken = broken.map_or(String::new(), |broken| format!("# {broken}\n"));
    format!("{broken}{}---\n{transcript}", schedule.to_text())
}
