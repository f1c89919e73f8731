//! The history: the clients' operations and their answers. It is the only record of which outcomes clients
//! received.
//!
//! Each operation has one line for its invocation and one for its completion. `ok`: it took effect, with this
//! answer. `fail`: it had no effect and never will. `info`: the outcome is unknown, as for an operation
//! without a completion. Times are from the rig's monotonic clock, so an operation that completed before
//! another was invoked precedes it.

mod event;
mod recorder;

pub use event::{Action, Answer, Call, Event, FinalAnswer, Kind, Process, Step, Style, Tx};
pub(crate) use event::{CLIENT_CANCELLED, REFUSED_LATER};
pub use recorder::{History, HistoryError, PendingCall, Recorder};
