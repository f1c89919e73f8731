//! The rules as invariants, one file each. They read all events in order, and check the world after every
//! step.

mod alarm;
mod atomicity;
mod history;
mod one_decision;
mod presumed_abort;
mod promise;
mod repetition;
mod takeover;
mod tombstone;
mod write_ahead_decision;

use crate::world::{Event, World};

pub(crate) use history::History;

trait Invariant {
    /// The name of the rule in `docs/internals/protocol.md`.
    fn name(&self) -> &'static str;

    /// Checks one event. `history` already includes that event.
    fn observe(&mut self, history: &History, event: &Event) -> Result<(), String>;

    /// Checks the world after a step.
    fn inspect(&mut self, _history: &History, _world: &World) -> Result<(), String> {
        Ok(())
    }
}

/// All invariants, and the history that they read.
pub(crate) struct Checker {
    history: History,
    seen: usize,
    invariants: Vec<Box<dyn Invariant>>,
}

impl Checker {
    pub(crate) fn new() -> Self {
        Self {
            history: History::default(),
            seen: 0,
            invariants: vec![
                Box::new(one_decision::OneDecision::default()),
                Box::new(write_ahead_decision::WriteAheadDecision),
                Box::new(promise::Promise),
                Box::new(tombstone::Tombstone::default()),
                Box::new(presumed_abort::PresumedAbort),
                Box::new(takeover::Takeover::default()),
                Box::new(repetition::Idempotence::default()),
                Box::new(atomicity::Atomicity),
                Box::new(alarm::Alarm),
            ],
        }
    }

    /// Checks the events since the last call, and names every rule that the first bad step breaks.
    pub(crate) fn check(&mut self, world: &World) -> Result<(), String> {
        for event in &world.events()[self.seen..] {
            self.history.add(event);
            let found = self.invariants.iter_mut().filter_map(|invariant| {
                let what = invariant.observe(&self.history, event).err()?;
                Some(format!(
                    "{} is broken by {:?}: {what}",
                    invariant.name(),
                    event.line(world.names())
                ))
            });
            fail_if_any(found.collect())?;
        }
        self.seen = world.events().len();
        let found = self.invariants.iter_mut().filter_map(|invariant| {
            let what = invariant.inspect(&self.history, world).err()?;
            Some(format!("{} is broken: {what}", invariant.name()))
        });
        fail_if_any(found.collect())
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }
}

fn fail_if_any(broken: Vec<String>) -> Result<(), String> {
    if broken.is_empty() {
        Ok(())
    } else {
        Err(broken.join("; "))
    }
}
