//! Resource usage of a process, from `/proc`.

use std::fs;
use std::io;

use thiserror::Error;
use unanimo_harness::children_of;

/// Clock ticks in a second (`USER_HZ`), 100 on all common Linux systems.
const TICKS_PER_SECOND: f64 = 100.0;

/// Resource usage of one process since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Usage {
    /// CPU time, user and system.
    pub(crate) cpu_seconds: f64,
    /// CPU time of child processes that have ended.
    ended_cpu_seconds: f64,
    /// Resident memory.
    pub(crate) resident_bytes: u64,
}

#[derive(Debug, Error)]
#[error("cannot read {file}: {problem}")]
pub(crate) struct UsageError {
    file: String,
    problem: String,
}

impl Usage {
    pub(crate) fn of(process: u32) -> Result<Self, UsageError> {
        let [own, ended] = read(process, "stat", cpu_ticks)?;
        Ok(Self {
            cpu_seconds: own as f64 / TICKS_PER_SECOND,
            ended_cpu_seconds: ended as f64 / TICKS_PER_SECOND,
            resident_bytes: read(process, "status", |text| number_after(text, "VmRSS:"))? * 1024,
        })
    }

    /// The usage of a database server with all its processes. They share most of their memory, so only the
    /// memory of the largest process counts.
    pub(crate) fn of_server(process: u32) -> Result<Self, UsageError> {
        let children = children_of(process).map_err(|error| UsageError {
            file: "/proc".to_owned(),
            problem: error.to_string(),
        })?;
        // Reads the children first: if one exits before it is read, its CPU time is in the server's counters,
        // which are read afterwards.
        let children: Vec<Self> = children
            .into_iter()
            .filter_map(|child| Self::of(child).ok())
            .collect();
        let mut all = Self::of(process)?;
        all.cpu_seconds += all.ended_cpu_seconds;
        for child in children {
            all.cpu_seconds += child.cpu_seconds;
            all.resident_bytes = all.resident_bytes.max(child.resident_bytes);
        }
        Ok(all)
    }
}

/// Reads a file about a process.
fn read<T>(process: u32, name: &str, parse: fn(&str) -> Option<T>) -> Result<T, UsageError> {
    let file = format!("/proc/{process}/{name}");
    let failed = |problem: String| UsageError {
        file: file.clone(),
        problem,
    };
    let text = fs::read_to_string(&file).map_err(|error: io::Error| failed(error.to_string()))?;
    parse(&text).ok_or_else(|| failed(format!("unexpected content {text:?}")))
}

/// Parses two CPU times (user plus system) from `/proc/PID/stat`: the process's own, and that of its exited
/// children. These fields follow the program's name, which is in parentheses and may itself contain spaces
/// and parentheses.
fn cpu_ticks(stat: &str) -> Option<[u64; 2]> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace().skip(11);
    let mut next = || fields.next()?.parse::<u64>().ok();
    Some([next()? + next()?, next()? + next()?])
}

/// The number in the line with this prefix.
fn number_after(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_read_after_a_name_with_spaces_and_parentheses() {
        let stat = "4242 (a) b (c)) S 1 4242 4242 0 -1 4194560 1234 0 5 0 731 69 11 22 20 0 8 0 99 1000 250";
        assert_eq!(cpu_ticks(stat), Some([800, 33]));
        assert_eq!(cpu_ticks("4242 (short) S 1"), None);
    }

    #[test]
    fn numbers_are_found_by_the_whole_name() {
        let io = "rchar: 1\nwchar: 2\nread_bytes: 3\nwrite_bytes: 4096\ncancelled_write_bytes: 5\n";
        assert_eq!(number_after(io, "write_bytes:"), Some(4096));
        assert_eq!(
            number_after("VmPeak:\t 9 kB\nVmRSS:\t  7 kB\n", "VmRSS:"),
            Some(7)
        );
        assert_eq!(number_after(io, "VmRSS:"), None);
    }

    #[test]
    fn the_usage_of_this_process_is_read() {
        let usage = Usage::of(std::process::id()).unwrap();
        assert!(usage.resident_bytes > 100_000, "{usage:?}");
        let error = Usage::of(u32::MAX).unwrap_err().to_string();
        assert!(error.contains("/proc/4294967295/"), "{error}");
    }
}
