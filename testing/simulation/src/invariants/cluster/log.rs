//! Checks that the model of the log keeps the Raft guarantees on which the protocol relies: one leader in
//! each term, a new leader has all committed entries, all replicas apply the same entries, and committed
//! entries are on the disks of a quorum.

use std::collections::BTreeMap;

use crate::event::Event;
use crate::invariants::{History, Invariant, Verdict};
use crate::log_message::Entry;
use crate::node::Node;
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(crate) struct Log {
    leaders: BTreeMap<u64, Node>,
    /// The memory addresses of the committed entries, by index. An address identifies an entry, because all
    /// replicas share one allocation.
    committed: Vec<usize>,
}

impl Invariant for Log {
    const NAME: &'static str = "R1, R2: the log";

    fn observe(&mut self, _: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::Elected {
                node, term, complete, ..
            } => {
                if self.leaders.insert(*term, *node).is_some() {
                    return Err("two leaders in one term".to_owned());
                }
                if !complete {
                    return Err("elected leader lacks committed entries".to_owned());
                }
                Ok(())
            }
            Event::Applied {
                index,
                entry,
                first,
                safe,
                ..
            } => self.check_applied_entry(*index, entry, *first, *safe),
            Event::Truncated { committed: true, .. } => Err("a committed entry is dropped".to_owned()),
            Event::TableDiverged { .. } => Err("replicas diverge after applying the same entries".to_owned()),
            _ => Ok(()),
        }
    }
}

impl Log {
    fn check_applied_entry(&mut self, index: u64, entry: &Entry, first: bool, safe: bool) -> Verdict {
        let address = std::ptr::from_ref(entry).addr();
        if !first {
            let known = self.committed.get(index as usize - 1);
            return match known {
                Some(known) if *known == address => Ok(()),
                _ => Err("different entries applied at the same log index".to_owned()),
            };
        }
        assert_eq!(
            index as usize,
            self.committed.len() + 1,
            "entry applied out of order"
        );
        self.committed.push(address);
        if safe {
            Ok(())
        } else {
            Err("the entry counts as committed, but is not on a quorum's disks".to_owned())
        }
    }
}
