//! R14: no process exceeds its limits.

use super::{History, Invariant, Verdict};
use crate::event::Event;
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(super) struct Bounds;

impl Invariant for Bounds {
    const NAME: &'static str = "R14 bounded everything";

    fn observe(&mut self, _: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::Load { count, limit, .. } if count > limit => {
                Err(format!("a load of {count} exceeds the limit of {limit}"))
            }
            _ => Ok(()),
        }
    }
}
