//! No network fault causes a protocol violation, as long as every node follows the rules.

use super::{History, Invariant};
use crate::world::Event;

pub(super) struct Alarm;

impl Invariant for Alarm {
    fn name(&self) -> &'static str {
        "R9 no alarm"
    }

    fn observe(&mut self, _: &History, event: &Event) -> Result<(), String> {
        match event {
            Event::BranchRefused { .. } | Event::TransactionAlarmed { .. } => {
                Err("an alarm was raised although no rule was broken".to_owned())
            }
            _ => Ok(()),
        }
    }
}
