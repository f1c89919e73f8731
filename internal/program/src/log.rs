//! The log of a process: its format and filter, and its writer.
//!
//! The log goes to standard error through the bounded queue and the thread of `tracing-appender`.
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
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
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

/// The log of this process. `main` holds it until exit, because dropping it flushes the queue (for a second
/// at most).
#[derive(Debug)]
pub struct LogOutput {
    lines: LogLines,
    worker: Option<WorkerGuard>,
    last_line: Arc<OnceLock<String>>,
    /// Disconnected when the writer has ended.
    ended: mpsc::Receiver<()>,
}

/// The writer for a subscriber. Its writes always succeed and never block.
#[derive(Clone, Debug)]
pub struct LogLines(NonBlocking);

impl LogOutput {
    /// Starts the writer, and installs a panic hook that logs through it.
    pub fn open() -> Self {
        let log = Self::writing_to(standard_error());
        let lines = log.lines();
        panic::set_hook(Box::new(move |panic| {
            _ = lines.clone().write_all(describe(panic).as_bytes());
        }));
        log
    }

    fn writing_to(output: impl Write + Send + 'static) -> Self {
        let (dropped, last_line) = (Arc::new(OnceLock::new()), Arc::new(OnceLock::new()));
        let (alive, ended) = mpsc::channel();
        let (lines, worker) = NonBlockingBuilder::default()
            .buffered_lines_limit(QUEUED_LINES)
            .thread_name("log")
            .finish(Destination {
                output,
                dropped: Arc::clone(&dropped),
                reported: 0,
                last_line: Arc::clone(&last_line),
                _alive: alive,
            });
        dropped.get_or_init(|| lines.error_counter());
        Self {
            lines: LogLines(lines),
            worker: Some(worker),
            last_line,
            ended,
        }
    }

    /// The writer for a subscriber.
    pub fn lines(&self) -> LogLines {
        self.lines.clone()
    }

    /// Writes the reason why the process ends, as the last line of the log. Threads of libraries may still
    /// log until the process has ended; their lines are discarded.
    pub fn end_with(self, reason: impl Display) {
        self.last_line.get_or_init(|| reason.to_string());
    }
}

impl Drop for LogOutput {
    fn drop(&mut self) {
        // If the queue is full, the guard prints to standard output, which may be the same blocked pipe.
        let worker = self.worker.take();
        _ = thread::Builder::new().spawn(move || drop(worker));
        _ = self.ended.recv_timeout(FLUSH_TIMEOUT);
    }
}

impl Write for LogLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if mutants::is_on(Mutant::M33) {
            let written = io::stderr().write_all(line);
            assert!(written.is_ok(), "failed printing to stderr: {written:?}");
            return Ok(line.len());
        }
        self.0.write(line)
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

/// What the writer's thread owns. It reports dropped lines, and writes the last line when the thread ends.
struct Destination<W: Write> {
    output: W,
    dropped: Arc<OnceLock<ErrorCounter>>,
    reported: usize,
    last_line: Arc<OnceLock<String>>,
    _alive: mpsc::Sender<()>,
}

impl<W: Write> Write for Destination<W> {
    /// Ignores errors: there is nowhere to report them, and the next write may succeed.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        _ = self.output.write_all(line);
        let dropped = self.dropped.get().map_or(0, ErrorCounter::dropped_lines);
        let new = dropped - std::mem::replace(&mut self.reported, dropped);
        if new > 0 {
            let report = format!("{new} log lines dropped: standard error was not read fast enough\n");
            _ = self.output.write_all(report.as_bytes());
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<W: Write> Drop for Destination<W> {
    fn drop(&mut self) {
        if let Some(line) = self.last_line.get() {
            _ = self.output.write_all(format!("{line}\n").as_bytes());
        }
    }
}

/// Standard error without the lock of [`io::stderr`], which a blocked write to a full pipe would hold.
fn standard_error() -> Box<dyn Write + Send> {
    match io::stderr().as_fd().try_clone_to_owned() {
        Ok(descriptor) => Box::new(File::from(descriptor)),
        Err(_) => Box::new(io::stderr()),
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
    use super::*;

    /// Blocks in each write until the test gives its result.
    struct BlockingWriter {
        results: mpsc::Receiver<io::Result<()>>,
        written: mpsc::Sender<String>,
    }

    impl Write for BlockingWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            // Succeeds once the test has dropped the sender.
            self.results.recv().unwrap_or(Ok(()))?;
            self.written.send(String::from_utf8_lossy(bytes).into()).unwrap();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_that_cannot_be_written_is_dropped_without_blocking() {
        let ((finish, results), (written, output)) = (mpsc::channel(), mpsc::channel());
        let log = LogOutput::writing_to(BlockingWriter { results, written });
        finish.send(Err(io::ErrorKind::BrokenPipe.into())).unwrap();
        // The first write fails, the second one blocks, and the last lines exceed the queue.
        for number in 0..QUEUED_LINES + 10 {
            log.lines().write_all(format!("{number}\n").as_bytes()).unwrap();
        }
        drop(finish);
        drop(log);
        let written: String = output.iter().collect();
        assert!(!written.starts_with("0\n") && !written.contains("\n0\n"));
        assert!(written.contains("\n100\n"));
        assert!(written.lines().count() < QUEUED_LINES + 9);
        assert!(written.contains("log lines dropped"));
    }

    #[test]
    fn the_exit_reason_is_the_last_line() {
        let (results, (written, output)) = (mpsc::channel().1, mpsc::channel());
        let log = LogOutput::writing_to(BlockingWriter { results, written });
        let mut library = log.lines();
        library.write_all(b"before\n").unwrap();
        log.end_with("reason");
        library.write_all(b"after\n").unwrap();
        drop(library);
        let written: String = output.iter().collect();
        assert!(written.starts_with("before\n") && written.ends_with("\nreason\n"));
    }
}
