//! The log of a process: its format and filter, and its writer.
//!
//! The log goes to standard error through a bounded queue and a thread of its own.
//!
//! Logging neither fails nor blocks, even if standard error is on a full disk, a closed pipe, or a full pipe
//! that is not read: lines that cannot be written are dropped, and lines that overflow the queue are dropped
//! and counted. `eprintln!` would panic or block.
//!
//! Queued lines are lost if the process is killed.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::os::fd::AsFd as _;
use std::panic::{self, PanicHookInfo};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use unanimo_core::mutants::{self, Mutant};

/// The default filter. openraft repeats its warnings dozens of times a second; the coordinator logs the
/// relevant ones itself, once.
pub const LOG_FILTER: &str = "info,openraft=error";

/// The capacity of the queue. Further lines are dropped.
const QUEUED_LINES: usize = 8192;
/// How long an exiting process waits for the queue to drain.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Retry interval of the flush while the queue is full.
const FLUSH_INTERVAL: Duration = Duration::from_millis(10);

/// The log of this process. `main` holds it until exit, because dropping it flushes the queue (for a second
/// at most).
///
/// ```no_run
/// let log = unanimo_coordinator::LogOutput::open();
/// tracing_subscriber::fmt().with_writer(log.lines()).log_internal_errors(false).init();
/// ```
#[derive(Debug)]
pub struct LogOutput {
    lines: LogLines,
}

/// The writer for a subscriber. Its writes always succeed and never block.
#[derive(Clone, Debug)]
pub struct LogLines {
    queue: SyncSender<QueueEntry>,
    lost: Arc<AtomicU64>,
}

#[derive(Debug)]
enum QueueEntry {
    Line(Vec<u8>),
    /// A line after which the writer discards all others.
    LastLine(Vec<u8>),
    /// Acknowledged when everything before it is written.
    Flush(SyncSender<()>),
}

impl LogOutput {
    /// Starts the writer, and installs a panic hook that logs through it.
    pub fn open() -> Self {
        let (log, _) = Self::writing_to(standard_error());
        let lines = log.lines();
        panic::set_hook(Box::new(move |panic| lines.push(describe(panic).into_bytes())));
        log
    }

    /// The log, and its writer thread, which ends when the last handle is dropped.
    fn writing_to(output: impl Write + Send + 'static) -> (Self, io::Result<JoinHandle<()>>) {
        let (queue, entries) = sync_channel(QUEUED_LINES);
        let lost = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&lost);
        // If the thread cannot start, the receiver is dropped and all lines are lost.
        let writer = thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || write_all(&entries, &counter, output));
        let lines = LogLines { queue, lost };
        (Self { lines }, writer)
    }

    /// The writer for a subscriber.
    pub fn lines(&self) -> LogLines {
        self.lines.clone()
    }

    /// Writes the reason why the process ends, as the last line of the log. Threads of libraries may still
    /// log until the process has ended; their lines are discarded.
    pub fn end_with(self, reason: impl Display) {
        let line = QueueEntry::LastLine(format!("{reason}\n").into_bytes());
        self.enqueue(line, Instant::now() + FLUSH_TIMEOUT);
    }

    /// Waits for room, and drops the entry if the queue is still full at the deadline.
    fn enqueue(&self, mut entry: QueueEntry, deadline: Instant) {
        while let Err(TrySendError::Full(rejected)) = self.lines.queue.try_send(entry)
            && Instant::now() < deadline
        {
            entry = rejected;
            thread::sleep(FLUSH_INTERVAL);
        }
    }
}

impl Drop for LogOutput {
    fn drop(&mut self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let (done, written) = sync_channel(1);
        self.enqueue(QueueEntry::Flush(done), deadline);
        // After the timeout the last lines are lost.
        let _ = written.recv_timeout(deadline.saturating_duration_since(Instant::now()));
    }
}

impl LogLines {
    fn push(&self, line: Vec<u8>) {
        if mutants::is_on(Mutant::M33) {
            let written = io::stderr().write_all(&line);
            return assert!(written.is_ok(), "failed printing to stderr: {written:?}");
        }
        if self.queue.try_send(QueueEntry::Line(line)).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Write for LogLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LogLines {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

/// Standard error without the lock of [`io::stderr`], which a blocked write to a full pipe would hold.
fn standard_error() -> Box<dyn Write + Send> {
    match io::stderr().as_fd().try_clone_to_owned() {
        Ok(descriptor) => Box::new(File::from(descriptor)),
        Err(_) => Box::new(io::stderr()),
    }
}

/// Runs until all handles are dropped.
fn write_all(entries: &Receiver<QueueEntry>, lost: &AtomicU64, mut output: impl Write) {
    let mut has_ended = false;
    for entry in entries {
        match entry {
            QueueEntry::Line(_) | QueueEntry::LastLine(_) if has_ended => {}
            // Ignores a write error: there is nowhere to report it, and the next write may succeed.
            QueueEntry::Line(line) => _ = output.write_all(&line),
            QueueEntry::LastLine(line) => {
                let _ = output.write_all(&line);
                has_ended = true;
            }
            QueueEntry::Flush(done) => {
                let _ = done.send(());
            }
        }
        let lost = lost.swap(0, Ordering::Relaxed);
        if lost > 0 && !has_ended {
            let _ = writeln!(
                output,
                "{lost} log lines dropped: standard error was not read fast enough"
            );
        }
    }
}

/// The text that the standard library would print.
fn describe(panic: &PanicHookInfo<'_>) -> String {
    let thread = thread::current();
    let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &backtrace.to_string();
    }
    text
}

/// The format of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Installs the log subscriber (possible only once per process). `writer` has to write to standard error.
///
/// The filter is `RUST_LOG`, or `default` if that is empty or missing. Only terminals get colours, and
/// `NO_COLOR` turns them off.
pub fn log_to<W>(writer: W, format: LogFormat, default: &str)
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    log_to_boxed(BoxMakeWriter::new(writer), format, default);
}

/// [`log_to`] without type parameters: the subscriber is compiled here, and not again in each program.
fn log_to_boxed(writer: BoxMakeWriter, format: LogFormat, default: &str) {
    let (filter, unusable) = filter(std::env::var("RUST_LOG").unwrap_or_default().trim(), default);
    let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(!plain && std::io::stderr().is_terminal())
        .log_internal_errors(false)
        .with_writer(writer);
    match format {
        LogFormat::Text => lines.init(),
        LogFormat::Json => lines.json().flatten_event(true).init(),
    }
    if let Some(error) = unusable {
        tracing::warn!(%error, filter = default, "RUST_LOG cannot be used; using the default filter");
    }
}

fn filter(configured: &str, default: &str) -> (EnvFilter, Option<tracing_subscriber::filter::ParseError>) {
    if configured.is_empty() {
        return (EnvFilter::new(default), None);
    }
    match EnvFilter::try_new(configured) {
        Ok(filter) => (filter, None),
        Err(error) => (EnvFilter::new(default), Some(error)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::mpsc;

    use super::*;

    /// Blocks in each write until the test gives its result.
    struct BlockingWriter {
        results: mpsc::Receiver<io::Result<()>>,
        written: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for BlockingWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            // Succeeds once the test has dropped the sender.
            self.results.recv().unwrap_or(Ok(()))?;
            self.written.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_that_cannot_be_written_is_dropped_without_blocking() {
        let (finish, results) = mpsc::channel();
        let written = Arc::new(Mutex::new(Vec::new()));
        let (log, writer) = LogOutput::writing_to(BlockingWriter {
            results,
            written: Arc::clone(&written),
        });
        finish.send(Err(io::ErrorKind::BrokenPipe.into())).unwrap();
        // The first write fails, the second one blocks, and the last lines exceed the queue.
        for number in 0..QUEUED_LINES + 10 {
            log.lines().write_all(format!("{number}\n").as_bytes()).unwrap();
        }
        drop(finish);
        drop(log);
        writer.unwrap().join().unwrap();
        let written = String::from_utf8(written.lock().unwrap().clone()).unwrap();
        assert!(!written.starts_with("0\n") && !written.contains("\n0\n"));
        assert!(written.contains("\n100\n"));
        assert!(!written.contains(&format!("\n{}\n", QUEUED_LINES + 9)));
        assert!(written.contains("log lines dropped"));
    }

    #[test]
    fn the_exit_reason_is_the_last_line() {
        let written = Arc::new(Mutex::new(Vec::new()));
        let (log, writer) = LogOutput::writing_to(BlockingWriter {
            results: mpsc::channel().1,
            written: Arc::clone(&written),
        });
        let mut library = log.lines();
        library.write_all(b"before\n").unwrap();
        log.end_with("reason");
        library.write_all(b"after\n").unwrap();
        drop(library);
        writer.unwrap().join().unwrap();
        assert_eq!(*written.lock().unwrap(), b"before\nreason\n");
    }
}
