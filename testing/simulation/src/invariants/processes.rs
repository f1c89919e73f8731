//! Invariants that hold for every kind of process: it stops after a disk error, raises no false alarm, stays
//! within its limits, and finishes its work.

use std::collections::BTreeSet;

use super::{History, Invariant, Verdict};
use crate::event::Event;
use crate::node::Node;
use crate::schedule::Time;

/// R10: after a failed sync, the process sends nothing.
#[derive(Debug, Default)]
pub(super) struct FailStop {
    failed: BTreeSet<Node>,
}

impl Invariant for FailStop {
    const NAME: &'static str = "R10 fail stop";

    fn observe(&mut self, _: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::SyncFailed { node } => {
                self.failed.insert(*node);
                Ok(())
            }
            Event::Started { node, .. } => {
                self.failed.remove(node);
                Ok(())
            }
            Event::Sent { from, .. } if self.failed.contains(from) => {
                Err("the process continues after a failed sync".to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// No network fault makes a node treat a message as a violation, as long as every node follows the rules.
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

/// R14: no process exceeds its limits.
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

/// After the faults have stopped, every transaction finishes within a bound.
#[derive(Debug, Default)]
pub(super) struct Progress;

impl Invariant for Progress {
    const NAME: &'static str = "progress";

    fn observe(&mut self, _: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::Stuck { what } => Err(what.clone()),
            _ => Ok(()),
        }
    }
}
