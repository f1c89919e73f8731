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

    /// Derives the response from a fault's description, because results written by earlier versions store
    /// only the description.
    pub(super) fn from_description(fault: &str, description: &str) -> Option<Self> {
        let phrases: &[(&str, Self)] = match fault {
            "bit-flip" | "truncate" => &[
                (
                    " refused to start, but does not name the file",
                    Self::RefusedWithoutFile,
                ),
                (" refused to start: ", Self::Refused),
                (" served", Self::Served),
            ],
            "old-copy-participant" | "old-copy-coordinator" | "wiped-participant" | "wiped-coordinator" => {
                &[("accepted: ", Self::Accepted), (" was refused: ", Self::Refused)]
            }
            "fsync-error" => &[
                ("; accepted: ", Self::Accepted),
                (" ended by itself", Self::Exited),
                (" exited on its own", Self::Exited),
            ],
            "database-rollback" => &[
                (" has accepted ", Self::Accepted),
                (" had set ", Self::Settled),
                (" refuses ", Self::NotSettled),
            ],
            _ => &[],
        };
        // The first phrase is the fault's own; later ones may be part of a quoted log line.
        let found = phrases
            .iter()
            .filter_map(|&(phrase, response)| Some((description.find(phrase)?, response)));
        found.min_by_key(|&(at, _)| at).map(|(_, response)| response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptions_of_earlier_versions_are_classified_by_their_first_phrase() {
        use Response::*;
        for (fault, description, response) in [
            (
                "bit-flip",
                "c1 refused to start: no request was served",
                Some(Refused),
            ),
            (
                "bit-flip",
                "c1 refused to start, but does not name the file: bad",
                Some(RefusedWithoutFile),
            ),
            (
                "truncate",
                "p1 served, and has what the others have",
                Some(Served),
            ),
            (
                "wiped-participant",
                "p1 was refused: not accepted: empty",
                Some(Refused),
            ),
            (
                "old-copy-coordinator",
                "entry 7 of term 2; accepted: c1 served",
                Some(Accepted),
            ),
            (
                "fsync-error",
                "1 calls; process 7 ended by itself, as it must",
                Some(Exited),
            ),
            (
                "fsync-error",
                "1 calls; accepted: process 7 of c1 went on",
                Some(Accepted),
            ),
            (
                "database-rollback",
                "p1 refuses to settle the lost 7",
                Some(NotSettled),
            ),
            ("bit-flip", "a bit was flipped", None),
            ("memory", "c1 was refused: memory", None),
        ] {
            assert_eq!(
                Response::from_description(fault, description),
                response,
                "{description}"
            );
        }
    }
}
