//! Executes one run, from a schedule or from a script. A script is a schedule in a file, such as a regression
//! test.

use std::fmt;
use std::rc::Rc;

use crate::counters::{Counters, FaultCounter, Sometimes};
use crate::observer::{BrokenInvariant, Hash, Transcript};
use crate::schedule::{Fate, MessageKey, Schedule};
use crate::world::World;

/// The result of a run.
#[derive(Debug)]
pub(crate) struct RunResult {
    pub(crate) broken: Option<BrokenInvariant>,
    pub(crate) counters: Counters<Sometimes>,
    pub(crate) faults: Counters<FaultCounter>,
    pub(crate) simulated_us: u64,
    /// Number of decided transactions.
    pub(crate) transactions: u64,
    pub(crate) events: u64,
    pub(crate) fates: Vec<(MessageKey, Fate)>,
    pub(crate) transcript: String,
    pub(crate) hash: u64,
}

/// How a run records its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TranscriptFormat {
    Nothing,
    Hash,
    Text,
}

pub(crate) fn run(schedule: &Rc<Schedule>, format: TranscriptFormat) -> RunResult {
    let transcript = match format {
        TranscriptFormat::Nothing => Transcript::Nothing,
        TranscriptFormat::Hash => Transcript::Hash(Hash::default()),
        TranscriptFormat::Text => Transcript::Text(String::new()),
    };
    let mut world = World::new(Rc::clone(schedule), transcript);
    world.run();
    let (transcript, hash) = match std::mem::replace(&mut world.observer.transcript, Transcript::Nothing) {
        Transcript::Nothing => (String::new(), 0),
        Transcript::Hash(hash) => (String::new(), hash.0),
        Transcript::Text(text) => (text, 0),
    };
    RunResult {
        broken: world.observer.broken,
        counters: world.observer.counters,
        faults: world.observer.faults,
        simulated_us: world.now,
        transactions: world.observer.history.decided.len() as u64,
        events: world.events,
        fates: world.fates,
        transcript,
        hash,
    }
}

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
    let schedule = read_script(text)?;
    let outcome = run(&Rc::new(schedule), TranscriptFormat::Text);
    Ok((outcome.broken, outcome.transcript))
}

pub(crate) fn read_script(text: &str) -> Result<Schedule, ScriptError> {
    let script = text.split_once(SEPARATOR).map_or(text, |(script, _)| script);
    Schedule::from_text(script).map_err(ScriptError)
}

/// Formats a schedule, preceded by the violated rule, if any, and followed by the transcript.
pub(crate) fn write_script(
    schedule: &Schedule,
    broken: Option<&BrokenInvariant>,
    transcript: &str,
) -> String {
    let broken = broken.map_or(String::new(), |broken| format!("# {broken}\n"));
    format!("{broken}{}---\n{transcript}", schedule.to_text())
}
