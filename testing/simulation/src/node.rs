//! The simulated processes and their names.

use std::fmt;
use std::str::FromStr;

use unanimo_core::ParticipantId;

/// A process that sends and receives messages; counted from 0, printed from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Node {
    /// `c1`: a coordinator node.
    Coordinator(u8),
    /// `p1`: a participant.
    Participant(u8),
    /// `i1`: an initiator. Each executes one [`Work`](crate::schedule::Work).
    Initiator(u16),
}

/// The sender of a call. It includes the incarnation, so that a restarted process does not receive the reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub(crate) node: Node,
    pub(crate) incarnation: u32,
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(index) => write!(f, "c{}", u32::from(*index) + 1),
            Self::Participant(index) => write!(f, "p{}", u32::from(*index) + 1),
            Self::Initiator(index) => write!(f, "i{}", u32::from(*index) + 1),
        }
    }
}

impl FromStr for Node {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = || format!("invalid node {text:?}: use c1, p1 or i1");
        let (kind, number) = text.split_at_checked(1).ok_or_else(bad)?;
        let number: u16 = number.parse().map_err(|_| bad())?;
        let index = number.checked_sub(1).ok_or_else(bad)?;
        let small = || u8::try_from(index).map_err(|_| bad());
        match kind {
            "c" => small().map(Self::Coordinator),
            "p" => small().map(Self::Participant),
            "i" => Ok(Self::Initiator(index)),
            _ => Err(bad()),
        }
    }
}

/// The participant's name in the protocol.
pub(crate) fn participant_id(index: usize) -> ParticipantId {
    match ParticipantId::new(&format!("p{}", index + 1)) {
        Ok(id) => id,
        Err(error) => unreachable!("generated participant name is invalid: {error}"),
    }
}

/// The index of the participant with this name.
pub(crate) fn participant_index(id: &ParticipantId) -> usize {
    usize::from(id.as_str().as_bytes()[1] - b'1')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_numbers_print_without_overflow() {
        assert_eq!(Node::Coordinator(u8::MAX).to_string(), "c256");
        assert_eq!(Node::Participant(u8::MAX).to_string(), "p256");
        assert_eq!(Node::Initiator(u16::MAX).to_string(), "i65536");
    }
}
