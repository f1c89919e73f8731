//! Captures the log, so that a test can check what an operator would read.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use tracing::Dispatch;
use tracing::dispatcher::{self, DefaultGuard};

use crate::wait_until;

/// The captured lines of the log, from the level `INFO` up.
#[derive(Debug)]
pub struct Log {
    buffer: Buffer,
    /// Ends the capture of a thread's log.
    _guard: Option<DefaultGuard>,
}

impl Log {
    /// Captures the log of this thread until the value is dropped. A test on a runtime with one thread so
    /// sees the lines of its own tasks, and none of other tests.
    pub fn of_thread() -> Self {
        // While only one subscriber exists, `tracing` lets the first thread that reaches a log statement
        // decide whether that statement is ever logged, and that thread may have no subscriber. A second
        // subscriber, which no thread uses, makes it ask each time.
        static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Buffer::default().subscriber());
        LazyLock::force(&SECOND);
        let buffer = Buffer::default();
        let _guard = Some(dispatcher::set_default(&buffer.subscriber()));
        Self { buffer, _guard }
    }

    /// The log of all threads since the first call. It has the lines of all tests of the program, so a test
    /// looks for a name that only it uses.
    ///
    /// # Panics
    ///
    /// If the process has another global subscriber.
    pub fn of_process() -> &'static Self {
        static LOG: LazyLock<Log> = LazyLock::new(|| {
            use tracing_subscriber::util::SubscriberInitExt as _;

            let buffer = Buffer::default();
            buffer.subscriber().init();
            Log { buffer, _guard: None }
        });
        &LOG
    }

    /// Everything that was logged so far.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.buffer.bytes()).into_owned()
    }

    /// The lines that contain all of these texts.
    pub fn lines(&self, parts: &[&str]) -> Vec<String> {
        let has_all = |line: &&str| parts.iter().all(|part| line.contains(part));
        self.text().lines().filter(has_all).map(str::to_owned).collect()
    }

    /// The number of lines that contain all of these texts.
    pub fn count(&self, parts: &[&str]) -> usize {
        self.lines(parts).len()
    }

    /// Waits for a line that contains all of these texts.
    pub async fn wait_for(&self, parts: &[&str]) {
        let what = format!("a line of the log with {parts:?}");
        wait_until(&what, || std::future::ready(self.count(parts) > 0)).await;
    }

    /// Checks that lines with these texts exist, and at most ten for each ten seconds since `begun`.
    #[track_caller]
    pub fn assert_rate_limited(&self, parts: &[&str], begun: Instant) {
        let found = self.count(parts) as u64;
        let windows = 1 + begun.elapsed().as_secs() / 10;
        assert!(
            (1..=10 * windows).contains(&found),
            "{found} lines with {parts:?}"
        );
    }
}

#[derive(Clone, Debug, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl Buffer {
    fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock()
    }

    fn subscriber(&self) -> Dispatch {
        let buffer = self.clone();
        let lines = tracing_subscriber::fmt().with_ansi(false);
        Dispatch::new(lines.with_writer(move || buffer.clone()).finish())
    }
}

impl io::Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_of_a_thread_lacks_the_lines_of_other_threads() {
        let warn = |thread: &str| tracing::warn!(thread, "disk is full");
        let log = Log::of_thread();
        std::thread::spawn(move || warn("other")).join().unwrap();
        warn("own");
        assert_eq!(log.count(&["disk is full"]), 1);
        assert_eq!(log.count(&["WARN", "own"]), 1);
    }

    #[tokio::test]
    async fn the_log_of_the_process_has_the_lines_of_all_threads() {
        Log::of_process();
        std::thread::spawn(|| tracing::info!("from another thread"));
        Log::of_process().wait_for(&["from another thread"]).await;
    }
}
