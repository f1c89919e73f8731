//! The progress of the load, for the terminal and for the fault schedule.

use std::fmt;
use std::io::{self, Write as _};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle};
use tokio::sync::watch;

/// Shows the progress on standard error if that is a terminal. Clones share the display.
#[derive(Clone)]
pub struct Progress {
    bar: ProgressBar,
    reached: watch::Sender<LoadProgress>,
}

/// How far the load is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadProgress {
    /// Transfers that have an outcome or have timed out.
    pub finished: usize,
    /// Whether the load has ended.
    pub over: bool,
    /// Whether the load has to end early.
    pub(crate) stop_requested: bool,
}

impl Progress {
    /// The progress of this many transfers, or of a load limited by time.
    pub fn new(transfers: Option<usize>) -> Self {
        // The bar is hidden if standard error is not a terminal.
        Self::drawn_on(ProgressDrawTarget::stderr(), transfers)
    }

    /// Tracks progress without displaying it.
    pub fn hidden(transfers: usize) -> Self {
        Self::drawn_on(ProgressDrawTarget::hidden(), Some(transfers))
    }

    fn drawn_on(target: ProgressDrawTarget, transfers: Option<usize>) -> Self {
        let bar = ProgressBar::with_draw_target(transfers.map(|transfers| transfers as u64), target);
        let style = match transfers {
            Some(_) => "{bar:40} {percent:>3} % {pos}/{len} transfers, {rate} a second, {elapsed} {msg}",
            None => "{spinner} {pos} transfers, {rate} a second, {elapsed} {msg}",
        };
        match ProgressStyle::with_template(style) {
            Ok(style) => bar.set_style(style.with_key("rate", write_rate)),
            Err(error) => unreachable!("the template is a constant: {error}"),
        }
        Self {
            bar,
            reached: watch::Sender::default(),
        }
    }

    pub(crate) fn count_finished(&self) {
        self.reached.send_modify(|reached| reached.finished += 1);
        self.bar.inc(1);
    }

    pub(crate) fn mark_ended(&self) {
        self.reached.send_modify(|reached| reached.over = true);
    }

    /// Prepares for another load, after one that has ended.
    pub fn begin_next_load(&self) {
        self.reached
            .send_modify(|reached| (reached.over, reached.stop_requested) = (false, false));
    }

    /// Ends the load early. Transfers in flight still finish.
    pub fn request_stop(&self) {
        self.reached.send_modify(|reached| reached.stop_requested = true);
    }

    /// How far the load is.
    pub fn now(&self) -> LoadProgress {
        *self.reached.borrow()
    }

    /// Follows the load.
    pub fn subscribe(&self) -> watch::Receiver<LoadProgress> {
        self.reached.subscribe()
    }

    /// Shows the current step beside the bar.
    pub(crate) fn show_step(&self, what: impl Into<String>) {
        self.bar.set_message(what.into());
        self.bar.enable_steady_tick(Duration::from_millis(100));
    }

    /// Prints an event after the number of transfers that have finished.
    pub fn print_step(&self, what: &str) {
        self.print_event(&format!("after {} transfers: {what}", self.now().finished));
    }

    /// Prints an event on a line of its own on standard error.
    pub fn print_event(&self, what: &str) {
        // A closed standard error is ignored.
        let _ = self.bar.suspend(|| writeln!(io::stderr(), "{what}"));
    }

    /// Removes the bar.
    pub fn clear(&self) {
        self.bar.finish_and_clear();
    }
}

/// Formats the rate without decimals.
fn write_rate(state: &ProgressState, text: &mut dyn fmt::Write) {
    // Writing to a string does not fail.
    let _ = write!(text, "{:.0}", state.per_sec());
}
