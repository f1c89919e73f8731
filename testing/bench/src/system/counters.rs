//! Resource usage of the processes, since their start or over an interval.

use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct ResourceUsage {
    pub(crate) cpu_seconds: f64,
    /// Number of forced writes.
    pub(crate) syncs: u64,
    /// Resident memory at the end of the interval.
    pub(crate) resident_bytes: u64,
}

/// Resource usage of all processes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Counters {
    /// Entries in Raft's log.
    pub(crate) raft_entries: u64,
    /// Bytes written to the disk, by any process. None if the system does not report them.
    pub(crate) written_bytes: Option<u64>,
    /// The usage of each process, by its name.
    pub(crate) processes: BTreeMap<String, ResourceUsage>,
}

impl Counters {
    /// The usage between `before` and these counters.
    pub(crate) fn since(&self, before: &Self) -> Self {
        let used = |(name, now): (&String, &ResourceUsage)| {
            let before = before.processes.get(name).copied().unwrap_or_default();
            let used = ResourceUsage {
                cpu_seconds: now.cpu_seconds - before.cpu_seconds,
                syncs: now.syncs - before.syncs,
                resident_bytes: now.resident_bytes,
            };
            (name.clone(), used)
        };
        Self {
            raft_entries: self.raft_entries - before.raft_entries,
            written_bytes: self
                .written_bytes
                .zip(before.written_bytes)
                .map(|(now, before)| now - before),
            processes: self.processes.iter().map(used).collect(),
        }
    }

    /// Adds the usage of a later interval.
    pub(crate) fn add(&mut self, later: &Self) {
        self.raft_entries += later.raft_entries;
        let written = self.written_bytes.zip(later.written_bytes);
        self.written_bytes = written.map(|(sum, later)| sum + later);
        for (name, later) in &later.processes {
            let sum = self.processes.entry(name.clone()).or_default();
            sum.cpu_seconds += later.cpu_seconds;
            sum.syncs += later.syncs;
            sum.resident_bytes = later.resident_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counters(raft_entries: u64, syncs: u64, resident_bytes: u64) -> Counters {
        let used = ResourceUsage {
            cpu_seconds: syncs as f64 / 4.0,
            syncs,
            resident_bytes,
        };
        Counters {
            raft_entries,
            written_bytes: Some(syncs * 4096),
            processes: BTreeMap::from([("bank-00".to_owned(), used)]),
        }
    }

    #[test]
    fn deltas_are_summed_and_memory_is_a_gauge() {
        let mut sum = counters(15, 8, 500).since(&counters(10, 5, 900));
        assert_eq!(sum, counters(5, 3, 500));
        sum.add(&counters(1, 1, 700));
        assert_eq!(sum, counters(6, 4, 700));
    }
}
