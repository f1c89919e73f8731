//! Injects the scheduled faults, and ends them.

use std::collections::BTreeMap;

use super::crash::ScheduledCrash;
use super::queue::Repair;
use super::{ScheduledEvent, World};
use crate::event::Event;
use crate::node::Node;
use crate::schedule::{FaultKind, MS};

/// Decrements a count of overlapping cuts or isolations.
pub(super) fn decrement<K: Ord>(counts: &mut BTreeMap<K, u32>, key: K) {
    if let Some(count) = counts.get_mut(&key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&key);
        }
    }
}

impl World {
    fn exists(&self, node: Node) -> bool {
        match node {
            Node::Coordinator(_) | Node::Participant(_) => self.hosts.contains_key(&node),
            Node::Initiator(index) => usize::from(index) < self.initiators.len(),
        }
    }

    /// Coordinators and participants.
    pub(super) fn nodes(&self) -> Vec<Node> {
        self.hosts.keys().copied().collect()
    }

    pub(super) fn inject_fault(&mut self, index: usize) {
        let fault_kind = self.schedule.faults[index].fault_kind.clone();
        let nodes_exist = match &fault_kind {
            FaultKind::CrashAll { .. } => true,
            FaultKind::Cut { from, to, .. } => self.exists(*from) && self.exists(*to),
            FaultKind::Crash { node, .. }
            | FaultKind::FailSync { node, .. }
            | FaultKind::Isolate { node, .. }
            | FaultKind::Slow { node, .. }
            | FaultKind::Replay { node, .. }
            | FaultKind::Jump { node, .. }
            | FaultKind::Copy { node }
            | FaultKind::FallBack { node, .. }
            | FaultKind::Restart { node, .. }
            | FaultKind::Elect { node } => self.exists(*node),
        };
        if !self.is_faulty || !nodes_exist {
            return;
        }
        if self.has_immediate_effect(&fault_kind) {
            self.observer.fault(fault_kind.kind());
        }
        self.observer.record_event(&Event::FaultInjected(&fault_kind));
        match fault_kind {
            FaultKind::Crash {
                node,
                after,
                down_ms,
                keep,
            } => self.arm(node, ScheduledCrash { after, down_ms, keep }),
            FaultKind::CrashAll { down_ms } => {
                for node in self.nodes() {
                    self.crash(node, down_ms, 0);
                }
            }
            FaultKind::FailSync { node, down_ms } => {
                if let Some(host) = self.hosts.get_mut(&node) {
                    host.next_sync_fails = Some(down_ms);
                }
            }
            FaultKind::Cut { from, to, for_ms } => {
                self.cut(from, to);
                self.end_fault_after(for_ms, Repair::Cut { from, to });
            }
            FaultKind::Isolate { node, for_ms } => {
                *self.isolated.entry(node).or_default() += 1;
                self.end_fault_after(for_ms, Repair::Isolation(node));
            }
            FaultKind::Slow { node, times, for_ms } => {
                self.slow.push((node, times));
                self.end_fault_after(for_ms, Repair::Slowness { node, times });
            }
            FaultKind::Replay { node, for_ms } => {
                self.replayed.insert(node, self.now + for_ms * MS);
            }
            FaultKind::Jump { node, by_ms } => {
                if let Some(host) = self.hosts.get_mut(&node) {
                    host.clock.jump(by_ms);
                }
            }
            FaultKind::Copy { node } => {
                if let Node::Participant(index) = node {
                    self.participants[usize::from(index)].disks.copy();
                }
            }
            FaultKind::FallBack { node, down_ms } => {
                if let Node::Participant(index) = node {
                    self.fall_back(usize::from(index), down_ms);
                }
            }
            FaultKind::Restart { node, down_ms } => self.crash(node, down_ms, 1000),
            FaultKind::Elect { node } => {
                if let Node::Coordinator(index) = node {
                    self.start_election(usize::from(index));
                }
            }
        }
    }

    /// Whether the fault has an immediate effect. A crash scheduled for a later step and a failed sync are
    /// counted later, when they occur.
    fn has_immediate_effect(&self, fault_kind: &FaultKind) -> bool {
        let is_up = |node: &Node| self.incarnation(*node).1;
        match fault_kind {
            FaultKind::Crash { node, after, .. } => *after == 0 && is_up(node),
            FaultKind::CrashAll { .. } => self.nodes().iter().any(is_up),
            FaultKind::Restart { node, .. } => is_up(node),
            FaultKind::FailSync { .. } => false,
            FaultKind::FallBack { node, .. } => match node {
                Node::Participant(index) => self.participants[usize::from(*index)].disks.can_fall_back(),
                Node::Coordinator(_) | Node::Initiator(_) => false,
            },
            FaultKind::Elect { node } => match node {
                Node::Coordinator(index) => is_up(node) && !self.leads(usize::from(*index)),
                Node::Participant(_) | Node::Initiator(_) => false,
            },
            FaultKind::Cut { .. }
            | FaultKind::Isolate { .. }
            | FaultKind::Slow { .. }
            | FaultKind::Replay { .. }
            | FaultKind::Jump { .. }
            | FaultKind::Copy { .. } => true,
        }
    }

    fn end_fault_after(&mut self, for_ms: u64, repair: Repair) {
        let at = self.now + for_ms * MS;
        self.queue.put(at, ScheduledEvent::FaultEnded { repair });
    }

    pub(super) fn end_fault(&mut self, repair: Repair) {
        let node = match repair {
            Repair::Cut { from, to } => {
                self.uncut(from, to);
                from
            }
            Repair::Isolation(node) => {
                decrement(&mut self.isolated, node);
                node
            }
            Repair::Slowness { node, times } => {
                if let Some(index) = self.slow.iter().position(|fault| *fault == (node, times)) {
                    self.slow.remove(index);
                }
                node
            }
        };
        self.observer.record_event(&Event::FaultEnded(node));
    }

    /// Ends all faults, and restarts nodes that are down.
    pub(super) fn stop_faults(&mut self) {
        self.observer.record_event(&Event::FaultsStopped);
        self.is_faulty = false;
        self.cuts.clear();
        self.isolated.clear();
        self.slow.clear();
        // Only some runs correct the clocks: transactions must finish even if the clocks stay wrong (R8).
        let corrects_clocks = self.knobs.clocks_put_right != 0;
        for host in self.hosts.values_mut() {
            host.armed = None;
            host.next_sync_fails = None;
            if corrects_clocks {
                host.clock.correct();
            }
        }
        for node in self.nodes() {
            self.start_node(node, self.incarnation(node).0);
        }
        self.begin_healing();
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::observer::Transcript;
    use crate::runner::run::read_script;

    fn faults_of(script: &str) -> BTreeMap<&'static str, u64> {
        let schedule = read_script(script).unwrap();
        let mut world = World::new(Rc::new(schedule), Transcript::Nothing);
        world.run();
        assert_eq!(world.observer.broken, None);
        let mut faults = world.observer.faults.list();
        faults.retain(|_, count| *count > 0);
        faults
    }

    #[test]
    fn a_slowdown_lasts_although_an_overlapping_one_ends() {
        let script = "seed 1
fault 1000 slow p1 times=3 for=5000
fault 2000 slow p1 times=9 for=1000
";
        let mut world = World::new(Rc::new(read_script(script).unwrap()), Transcript::Nothing);
        let node = Node::Participant(0);
        world.inject_fault(0);
        world.inject_fault(1);
        assert_eq!(world.slowness(node), 9);
        world.end_fault(Repair::Slowness { node, times: 9 });
        assert_eq!(world.slowness(node), 3);
        world.end_fault(Repair::Slowness { node, times: 3 });
        assert_eq!(world.slowness(node), 1);
    }

    #[test]
    fn only_faults_that_take_effect_are_counted() {
        // `p1` and `c1` are down, there is no copy of a disk, and `p2` is idle.
        let tried = "seed 1
fault 2000 crash p1 after=0 down=2500 keep=0
fault 2000 crash c1 after=0 down=2500 keep=0
fault 3000 restart p1 down=1
fault 3000 elect c1
fault 3000 fall-back p2 down=1
fault 3000 crash p2 after=1000000 down=1 keep=0
fault 3000 fail-sync p2 down=1
";
        assert_eq!(faults_of(tried), [("crash", 2), ("crashes", 2)].into());
        let happen = "seed 1
fault 2000 copy p1
fault 2500 fall-back p1 down=1
fault 3000 restart p2 down=1
fault 3000 fail-sync p2 down=1
fault 3500 crash p2 after=1 down=1 keep=0
work 3600 t1 c1 3000 submit p1=-1 p2=+1
";
        let faults = faults_of(happen);
        for name in [
            "disk_copied",
            "old_disk",
            "restart_by_operator",
            "failed_sync",
            "crash_at_a_step",
        ] {
            assert_eq!(faults.get(name), Some(&1), "{name}: {faults:?}");
        }
    }
}
