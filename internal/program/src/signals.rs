//! Signals that end the process, or make it reload its settings.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::select_all;
use tokio::signal::unix::{SignalKind, signal};

/// For commands that run in a terminal: completes at the first SIGTERM, SIGINT (Ctrl-C) or SIGHUP (the
/// terminal is closed), to start a graceful shutdown. A second signal kills the process. The handlers are
/// installed by the call, not by the first poll.
///
/// An ignored SIGHUP, as under `nohup`, stays ignored.
///
/// # Errors
///
/// The system refuses to install a handler.
pub fn until_terminated() -> io::Result<impl Future<Output = ()> + Send + 'static> {
    let mut kinds = vec![SignalKind::terminate(), SignalKind::interrupt()];
    if !is_hangup_ignored() {
        kinds.push(SignalKind::hangup());
    }
    until_any(kinds)
}

/// For servers: as [`until_terminated`], but SIGHUP requests a reload, as `systemctl reload` and logrotate
/// expect.
///
/// # Errors
///
/// The system refuses to install a handler.
pub fn server_signals() -> io::Result<(impl Future<Output = ()> + Send + 'static, ReloadSignal)> {
    let reload = ReloadSignal::default();
    signal_hook::flag::register(SignalKind::hangup().as_raw_value(), Arc::clone(&reload.0))?;
    let terminated = until_any(vec![SignalKind::terminate(), SignalKind::interrupt()])?;
    Ok((terminated, reload))
}

/// Whether a reload has been requested. The default value never requests one.
#[derive(Debug, Default)]
pub struct ReloadSignal(Arc<AtomicBool>);

impl ReloadSignal {
    /// Whether the signal has arrived since the last call.
    pub fn take(&self) -> bool {
        self.0.swap(false, Ordering::SeqCst)
    }
}

fn until_any(kinds: Vec<SignalKind>) -> io::Result<impl Future<Output = ()> + Send + 'static> {
    let is_stopping = Arc::new(AtomicBool::new(false));
    let mut signals = Vec::with_capacity(kinds.len());
    for kind in kinds {
        // The signal handler itself kills the process at the second signal, which works even while all
        // workers are blocked.
        signal_hook::flag::register_conditional_default(kind.as_raw_value(), Arc::clone(&is_stopping))?;
        signals.push(signal(kind)?);
    }
    Ok(async move {
        // Cancel safe: a stream keeps the signals that arrive.
        select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
        is_stopping.store(true, Ordering::SeqCst);
        tracing::info!("stopping on a signal; a second signal kills the process");
    })
}

/// Whether this process was started with SIGHUP ignored. Installing a handler would override that. Also true
/// if the signal mask cannot be read.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    // Bit 0 is signal 1, SIGHUP.
    ignored.is_none_or(|mask| mask & 1 == 1)
}
