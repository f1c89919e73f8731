//! CPU steal: time that a virtual machine's CPUs waited for the host.

use std::fs;

/// CPU time since boot, in clock ticks.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct CpuTime {
    /// Time in which the CPUs ran processes, the kernel or interrupt handlers.
    used: u64,
    /// Steal time: a virtual CPU was runnable, but the host ran another guest.
    stolen: u64,
}

impl CpuTime {
    /// The counters since boot. None if the system does not report them.
    pub(crate) fn now() -> Option<Self> {
        Self::parse(&fs::read_to_string("/proc/stat").ok()?)
    }

    /// Parses the first line of `/proc/stat`: user, nice, system, idle, iowait, irq, softirq, steal.
    fn parse(stat: &str) -> Option<Self> {
        let times = stat.strip_prefix("cpu ")?.lines().next()?;
        let times: Result<Vec<u64>, _> = times.split_ascii_whitespace().map(str::parse).collect();
        let &[user, nice, system, _idle, _iowait, irq, softirq, stolen, ..] = times.ok()?.as_slice() else {
            return None;
        };
        Some(Self {
            used: user + nice + system + irq + softirq,
            stolen,
        })
    }

    /// Steal since `before`, as a share of the CPU time that was demanded.
    pub(crate) fn stolen_since(self, before: Self) -> f64 {
        let stolen = self.stolen.saturating_sub(before.stolen) as f64;
        let demanded = stolen + self.used.saturating_sub(before.used) as f64;
        if demanded > 0.0 { stolen / demanded } else { 0.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_is_a_share_of_the_demanded_time() {
        let before = CpuTime::parse("cpu  100 10 50 9000 7 0 40 5 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n").unwrap();
        let after = CpuTime::parse("cpu  130 10 70 9900 99 0 60 35 0 0\n").unwrap();
        assert_eq!(after.stolen_since(before), 0.3);
        assert_eq!(after.stolen_since(after), 0.0);
        assert_eq!(CpuTime::parse("cpu  1 2 3\n"), None);
        assert_eq!(CpuTime::parse("intr 1 2 3\n"), None);
    }
}
