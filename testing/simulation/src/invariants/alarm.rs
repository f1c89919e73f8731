//! No network fault makes a node treat a message as a violation, as long as every node follows the rules.

use super::{History, Invariant, Verdict};
use crate::event::Event;
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(super) struct Alarm;

impl Invariant for Alarm {
    const NAME: &'static str = "R9 no alarm";

    fn observe(&mut self, history: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::Alarm { node, what, .. } if !history.runs_from_a_copy(*node) => Err(what.clone()),
            _ => Ok(()),
        }
    }
}
