//! The evidence that a fault took effect.
//!
//! Checkers judge the typed [`Response`], because a description may quote any log line of a process.

use serde::{Deserialize, Serialize};

/// Marker that a fault's description puts before each quoted log line of an expected panic.
pub(crate) const EXPECTED_PANIC: &str = "; expected panic: ";

/// The effect of a fault: a description for the report, and a typed response for the checkers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultEffect {
    /// The observation, for the report.
    pub description: String,
    /// None for a fault that requires no particular response.
    pub response: Option<Response>,
}

/// How a process responded to bad data, a disk error or a lost promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// The process continued although it had to stop or refuse.
    Accepted,
    /// The process refused to start.
    Refused,
    /// The process refused to start, but its error does not name the damaged file.
    RefusedWithoutFile,
    /// The process served with a damaged file, which is correct if it has rebuilt the file or never reads the
    /// damage.
    Served,
    /// The process exited after a disk error.
    Exited,
    /// The participant set a lost promise aside, and acknowledged the Commit after an operator had settled
    /// the branch.
    Settled,
    /// The participant refused to settle a lost promise, or refused the Commit afterwards.
    NotSettled,
}

impl From<String> for FaultEffect {
    fn from(description: String) -> Self {
        Self {
            description,
            response: None,
        }
    }
}

impl Response {
    pub(super) fn described_as(self, description: String) -> FaultEffect {
        FaultEffect {
            description,
            response: Some(self),
        }
    }
}
