//! Captures the log of this process.

use std::io;
use std::sync::{LazyLock, Mutex};
use std::time::Instant;

static TEXT: Mutex<Vec<u8>> = Mutex::new(Vec::new());

static LOGGING: LazyLock<()> = LazyLock::new(|| {
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(|| Log)
        .init();
});

struct Log;

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        TEXT.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts to capture the log.
pub(crate) fn start() {
    LazyLock::force(&LOGGING);
}

/// The number of lines that contain all of these texts.
pub(crate) fn lines(parts: &[&str]) -> usize {
    let text = TEXT.lock().unwrap();
    let text = String::from_utf8_lossy(&text);
    text.lines()
        .filter(|line| parts.iter().all(|part| line.contains(part)))
        .count()
}

/// Checks that lines with these texts exist, and at most ten for each ten seconds since `begun`.
#[allow(dead_code, reason = "several crates share this module")]
pub(crate) fn assert_rate_limited(parts: &[&str], begun: Instant) {
    let found = lines(parts) as u64;
    let windows = 1 + begun.elapsed().as_secs() / 10;
    assert!(
        (1..=10 * windows).contains(&found),
        "{found} lines with {parts:?}"
    );
}
