//! Ends the process if a batch or a flush hangs in sled.
//!
//! sled writes its buffers in the background. If such a write fails while a flush waits for it, sled stores
//! the error, but may not wake the flush, which then blocks every table of the process. So the watchdog wakes
//! a flush that still waits after an error, and the flush returns the error. If a call cannot be woken, such
//! as a batch inside sled or a flush whose thread has panicked, the watchdog ends the process (R10).

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Write as _};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::sled_table::handle::SledHandle;

/// The time limit of a call. It is long because disks of virtual machines stall for tens of seconds and
/// recover, and a large batch takes minutes on a slow disk.
const LIMIT: Duration = Duration::from_secs(300);

/// The time limit of a call after sled has stored an error. Until then the watchdog tries to wake the call.
const LIMIT_AFTER_ERROR: Duration = Duration::from_secs(10);

const TICK: Duration = Duration::from_secs(1);

/// The running batches and flushes of all tables. The list is global because sled has one thread pool and one
/// lock for the process.
static CALLS: Mutex<Calls> = Mutex::new(Calls {
    next: 0,
    pending: BTreeMap::new(),
});

struct Calls {
    next: u64,
    pending: BTreeMap<u64, Call>,
}

struct Call {
    operation: &'static str,
    database: SledHandle,
    since: Instant,
    /// When the watchdog first saw that sled had stored an error.
    failed_since: Option<Instant>,
}

/// Drop guard: the watchdog watches the call until the guard is dropped.
pub(crate) struct WatchedCall(u64);

pub(crate) fn watch(operation: &'static str, database: &SledHandle) -> WatchedCall {
    let call = Call {
        operation,
        database: database.clone(),
        since: Instant::now(),
        failed_since: None,
    };
    let mut calls = lock();
    let number = calls.next;
    calls.next += 1;
    calls.pending.insert(number, call);
    WatchedCall(number)
}

impl Drop for WatchedCall {
    fn drop(&mut self) {
        let call = lock().pending.remove(&self.0);
        // Dropped outside the lock, because it holds a handle of the database.
        drop(call);
    }
}

/// Starts the watchdog's thread, unless it is already running.
///
/// # Errors
///
/// The operating system refuses to start a thread.
pub(crate) fn start() -> io::Result<()> {
    static STARTED: Mutex<bool> = Mutex::new(false);
    let mut started = STARTED.lock();
    if !*started {
        let thread = thread::Builder::new().name("table-watchdog".to_owned());
        thread.spawn(run)?;
        *started = true;
    }
    Ok(())
}

fn run() {
    loop {
        thread::sleep(TICK);
        let failed = lock().check_pending(Instant::now());
        match failed {
            Ok(failed) => failed.into_iter().for_each(wake),
            Err(overdue) => end_process(&overdue),
        }
    }
}

/// Wakes a hanging flush with a second flush. Uses a separate thread, because a batch may block the second
/// flush.
fn wake(database: SledHandle) {
    let thread = thread::Builder::new().name("table-wake".to_owned());
    if let Err(error) = thread.spawn(move || database.wake()) {
        tracing::warn!(%error, "cannot start a thread to wake a blocked call of a failed table");
    }
}

/// A call that has exceeded its time limit.
#[derive(Debug, PartialEq, Eq)]
struct OverdueCall {
    table: &'static str,
    operation: &'static str,
    seconds: u64,
    error: Option<String>,
}

impl Calls {
    /// Returns the databases that have failed while a call waits, so that the caller wakes them. Returns an
    /// error if a call has exceeded its limit.
    fn check_pending(&mut self, now: Instant) -> Result<Vec<SledHandle>, OverdueCall> {
        let mut failed = Vec::new();
        for call in self.pending.values_mut() {
            let error = call.database.error();
            if error.is_some() {
                call.failed_since.get_or_insert(now);
                failed.push(call.database.clone());
            }
            let elapsed = now.saturating_duration_since(call.since);
            let since_error = call
                .failed_since
                .map(|since| now.saturating_duration_since(since));
            if elapsed >= LIMIT || since_error.is_some_and(|since_error| since_error >= LIMIT_AFTER_ERROR) {
                return Err(OverdueCall {
                    table: call.database.table(),
                    operation: call.operation,
                    seconds: elapsed.as_secs(),
                    error: error.map(|error| error.to_string()),
                });
            }
        }
        Ok(failed)
    }
}

impl fmt::Display for OverdueCall {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            table,
            operation,
            seconds,
            error,
        } = self;
        let error = error.as_deref().unwrap_or("no error is known");
        write!(
            formatter,
            "the {table} table hangs: sled has not returned from \"{operation}\" for {seconds} s ({error}); exiting: \
             check the disk, then restart"
        )
    }
}

fn end_process(overdue: &OverdueCall) -> ! {
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!("{overdue}");
    } else {
        // The result is ignored: standard error may be closed too.
        let _ = writeln!(io::stderr(), "{overdue}");
    }
    std::process::exit(1)
}

fn lock() -> MutexGuard<'static, Calls> {
    CALLS.lock()
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::process::Command;

    use super::*;

    const CHILD: &str = "TABLE_WATCHDOG_TEST_CHILD";

    #[test]
    fn only_a_call_that_outlasts_a_disk_stall_is_overdue() {
        let folder = tempfile::tempdir().unwrap();
        let config = sled::Config::new().path(folder.path());
        let begun = Instant::now();
        let call = |since| Call {
            operation: "flush",
            database: SledHandle::open("test", config.clone()).unwrap(),
            since,
            failed_since: None,
        };
        let mut calls = Calls {
            next: 1,
            pending: BTreeMap::from([(0, call(begun))]),
        };
        for after in [Duration::ZERO, Duration::from_secs(120)] {
            let looked = calls.check_pending(begun + after);
            assert!(looked.is_ok_and(|failed| failed.is_empty()), "{after:?}");
        }
        let overdue = calls.check_pending(begun + LIMIT).map(drop).unwrap_err();
        let expected = OverdueCall {
            table: "test",
            operation: "flush",
            seconds: LIMIT.as_secs(),
            error: None,
        };
        assert_eq!(overdue, expected);
    }

    #[test]
    fn a_call_that_cannot_be_woken_is_overdue_soon_after_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let config = sled::Config::new().path(folder.path());
        let database = SledHandle::open("test", config).unwrap();
        let begun = Instant::now();
        let mut calls = Calls {
            next: 1,
            pending: BTreeMap::from([(
                0,
                Call {
                    operation: "apply a batch",
                    database,
                    since: begun,
                    failed_since: Some(begun + TICK),
                },
            )]),
        };
        assert!(calls.check_pending(begun + LIMIT_AFTER_ERROR).is_ok());
        assert!(calls.check_pending(begun + TICK + LIMIT_AFTER_ERROR).is_err());
    }

    #[test]
    fn the_process_exits_with_the_reason() {
        if env::var_os(CHILD).is_some() {
            end_process(&OverdueCall {
                table: "test",
                operation: "flush",
                seconds: 300,
                error: Some("the disk is gone".to_owned()),
            });
        }
        let output = Command::new(env::current_exe().unwrap())
            .args([
                "--exact",
                "sled_table::watchdog::tests::the_process_exits_with_the_reason",
                "--nocapture",
            ])
            .env(CHILD, "1")
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(1));
        let said = String::from_utf8(output.stderr).unwrap();
        let parts = ["the test table", "flush", "300 s", "the disk is gone", "restart"];
        assert!(parts.iter().all(|part| said.contains(part)), "{said}");
    }
}
