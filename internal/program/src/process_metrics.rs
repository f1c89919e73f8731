//! Metrics of the process, under the names that Prometheus' own libraries use.

use std::fs;
use std::time::{Duration, SystemTime};

use metrics::{Unit, gauge};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeVal;
use unanimo_transport::descriptor_limit;

/// A gauge, because counters of the `metrics` crate are whole numbers.
const CPU: &str = "process_cpu_seconds_total";
const MEMORY: &str = "process_resident_memory_bytes";
const THREADS: &str = "process_threads";
const OPEN_FILES: &str = "process_open_fds";
const MAX_OPEN_FILES: &str = "process_max_fds";
const STARTED: &str = "process_start_time_seconds";

/// The name, unit and meaning of each metric.
pub const PROCESS_METRICS: [(&str, Unit, &str); 6] = [
    (CPU, Unit::Seconds, "User and system CPU time of the process."),
    (MEMORY, Unit::Bytes, "Resident memory of the process."),
    (THREADS, Unit::Count, "Threads of the process."),
    (OPEN_FILES, Unit::Count, "Open files and connections."),
    (
        MAX_OPEN_FILES,
        Unit::Count,
        "Limit of open files and connections.",
    ),
    (
        STARTED,
        Unit::Seconds,
        "Start time of the process, since the Unix epoch.",
    ),
];

/// Called when the exporter starts; that time stands for the start of the process.
pub(crate) fn describe_process() {
    for (name, unit, meaning) in PROCESS_METRICS {
        metrics::describe_gauge!(name, unit, meaning);
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    gauge!(STARTED).set(now.unwrap_or_default().as_secs_f64());
}

/// Updates the gauges. If the system does not provide a value, its gauge keeps the last one.
#[allow(
    clippy::cast_precision_loss,
    reason = "a gauge is a float, and these numbers stay far below 2^53"
)]
pub(crate) fn update_process() {
    if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
        let taken = duration(usage.user_time()) + duration(usage.system_time());
        gauge!(CPU).set(taken.as_secs_f64());
    }
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    if let Some(kibibytes) = status_field(&status, "VmRSS:") {
        gauge!(MEMORY).set((kibibytes * 1024) as f64);
    }
    if let Some(threads) = status_field(&status, "Threads:") {
        gauge!(THREADS).set(threads as f64);
    }
    if let Ok(files) = fs::read_dir("/proc/self/fd") {
        // Excludes the descriptor that is open for this listing.
        gauge!(OPEN_FILES).set(files.count().saturating_sub(1) as f64);
    }
    gauge!(MAX_OPEN_FILES).set(descriptor_limit() as f64);
}

fn duration(time: TimeVal) -> Duration {
    let seconds = u64::try_from(time.tv_sec()).unwrap_or_default();
    let microseconds = u64::try_from(time.tv_usec()).unwrap_or_default();
    Duration::from_secs(seconds) + Duration::from_micros(microseconds)
}

/// The number in the line of the status that begins with `name`.
fn status_field(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}
