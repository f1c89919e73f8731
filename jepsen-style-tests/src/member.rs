//! The processes of a run: coordinator nodes, participants and their services.

use std::fmt;

/// One of the processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Member {
    /// A coordinator node, by its id.
    Coordinator(u64),
    /// A participant, by its number.
    Participant(u64),
    /// The second process of a participant without a data folder.
    Second(u64),
    /// The service of a participant whose processes are agents.
    Service(u64),
}

impl Member {
    /// The node or participant on whose host the process runs.
    #[must_use]
    pub fn host(self) -> Self {
        match self {
            Self::Coordinator(_) => self,
            Self::Participant(number) | Self::Second(number) | Self::Service(number) => {
                Self::Participant(number)
            }
        }
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(node) => write!(f, "c{node}"),
            Self::Participant(number) => write!(f, "p{number}"),
            Self::Second(number) => write!(f, "p{number}-second"),
            Self::Service(number) => write!(f, "p{number}-service"),
        }
    }
}
