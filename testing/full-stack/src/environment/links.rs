//! Links of the simulated network, with faults that may overlap.

use std::collections::BTreeMap;

use turmoil::Sim;

/// A fault of the link between two hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkFault {
    /// Messages from the first host are lost.
    DropFromFirst,
    /// Messages from the second host are lost.
    DropFromSecond,
    /// Messages are delayed until the end of the fault.
    Held,
    /// All messages are lost.
    Cut,
}

/// All links with their active faults.
#[derive(Default)]
pub(crate) struct Links {
    /// The active faults, by sorted pair of hosts and by fault number.
    wanted: BTreeMap<(String, String), BTreeMap<u64, LinkFault>>,
    applied: BTreeMap<(String, String), LinkFault>,
}

impl Links {
    /// Injects a fault into the link between two hosts.
    pub(crate) fn inject(&mut self, sim: &Sim<'_>, fault: u64, from: &str, to: &str, link_fault: LinkFault) {
        let (pair, link_fault) = sort_pair(from, to, link_fault);
        self.wanted
            .entry(pair.clone())
            .or_default()
            .insert(fault, link_fault);
        self.apply_worst_fault(sim, &pair);
    }

    pub(crate) fn end(&mut self, sim: &Sim<'_>, fault: u64) {
        let pairs: Vec<_> = self.wanted.keys().cloned().collect();
        for pair in pairs {
            let ended = self
                .wanted
                .get_mut(&pair)
                .and_then(|faults| faults.remove(&fault));
            if ended.is_some() {
                self.apply_worst_fault(sim, &pair);
            }
        }
    }

    /// Applies the worst active fault of a link. The network supports one fault per link, so this first
    /// removes the previous fault.
    fn apply_worst_fault(&mut self, sim: &Sim<'_>, pair: &(String, String)) {
        let wanted = self.wanted.get(pair).and_then(worst_fault);
        let applied = self.applied.get(pair).copied();
        if wanted == applied {
            return;
        }
        let (first, second) = (pair.0.as_str(), pair.1.as_str());
        match applied {
            None => {}
            Some(LinkFault::DropFromFirst) => sim.repair_oneway(first, second),
            Some(LinkFault::DropFromSecond) => sim.repair_oneway(second, first),
            Some(LinkFault::Held) => sim.release(first, second),
            Some(LinkFault::Cut) => sim.repair(first, second),
        }
        match wanted {
            None => {}
            Some(LinkFault::DropFromFirst) => sim.partition_oneway(first, second),
            Some(LinkFault::DropFromSecond) => sim.partition_oneway(second, first),
            Some(LinkFault::Held) => sim.hold(first, second),
            Some(LinkFault::Cut) => sim.partition(first, second),
        }
        match wanted {
            None => self.applied.remove(pair),
            Some(link_fault) => self.applied.insert(pair.clone(), link_fault),
        };
    }
}

fn worst_fault(faults: &BTreeMap<u64, LinkFault>) -> Option<LinkFault> {
    let has = |wanted: LinkFault| faults.values().any(|fault| *fault == wanted);
    if has(LinkFault::DropFromFirst) && has(LinkFault::DropFromSecond) {
        return Some(LinkFault::Cut);
    }
    faults.values().max().copied()
}

fn sort_pair(from: &str, to: &str, link_fault: LinkFault) -> ((String, String), LinkFault) {
    if from < to {
        return ((from.to_owned(), to.to_owned()), link_fault);
    }
    let link_fault = match link_fault {
        LinkFault::DropFromFirst => LinkFault::DropFromSecond,
        LinkFault::DropFromSecond => LinkFault::DropFromFirst,
        LinkFault::Held | LinkFault::Cut => link_fault,
    };
    ((to.to_owned(), from.to_owned()), link_fault)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_direction_is_independent_of_the_order_of_names() {
        let muted = |from, to| sort_pair(from, to, LinkFault::DropFromFirst);
        assert_eq!(
            muted("a", "b"),
            (("a".into(), "b".into()), LinkFault::DropFromFirst)
        );
        assert_eq!(
            muted("b", "a"),
            (("a".into(), "b".into()), LinkFault::DropFromSecond)
        );
    }

    #[test]
    fn opposite_one_way_faults_cut_the_link_while_they_overlap() {
        let mut faults = BTreeMap::from([(1, LinkFault::DropFromFirst), (2, LinkFault::DropFromSecond)]);
        assert_eq!(worst_fault(&faults), Some(LinkFault::Cut));
        faults.remove(&2);
        assert_eq!(worst_fault(&faults), Some(LinkFault::DropFromFirst));
    }
}
