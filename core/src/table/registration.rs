//! Registrations of participants: their addresses and witnesses (R11).

use std::collections::BTreeSet;
use std::fmt;

use super::{Level, Witness};
use crate::{Generation, Position};

/// Higher than any witness that a participant can report.
const LAST: Witness = Witness {
    generation: Generation(u64::MAX),
    position: Position(u64::MAX),
};

/// The registration of a participant, as the decision table stores it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RegistryEntry {
    /// The addresses at which coordinators call the participant.
    pub addresses: Addresses,
    /// The last known generation and journal position.
    pub witness: Witness,
}

/// The addresses of a participant, each as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Addresses {
    /// The participant was removed.
    None,
    /// The address of the process with the participant's journal.
    One(String),
    /// The addresses of equivalent processes that share the participant's journal, for example in a database.
    /// From [`Level::SHARED_JOURNAL`] on.
    ///
    /// The generation and the positions belong to the journal, not to a process. So all processes register
    /// the same generation, and any of them registers the whole set when it changes. Each change of the set
    /// advances the journal position, as a promise does. So the table refuses a registration that the network
    /// has delayed. A process that registers a stale set corrects it after its next heartbeat.
    Shared(BTreeSet<String>),
}

impl RegistryEntry {
    /// The final registration, which marks a participant's data as lost. It voids all earlier promises, and
    /// keeps any copy of the data from registering (R11). So the participant needs no decision, and a commit
    /// need not be kept for it (R7).
    pub fn of_lost() -> Self {
        Self {
            addresses: Addresses::None,
            witness: LAST,
        }
    }

    /// Whether the participant's data is lost.
    pub fn is_lost(&self) -> bool {
        self.witness == LAST
    }

    /// Whether the participant was removed. Its witness is kept.
    pub fn is_removed(&self) -> bool {
        self.addresses == Addresses::None
    }

    /// Whether the generation or the addresses differ from an earlier entry. The position is ignored, because
    /// decisions advance it without a registration.
    pub fn has_registered_since(&self, earlier: &Self) -> bool {
        self.witness.generation != earlier.witness.generation || self.addresses != earlier.addresses
    }
}

impl Addresses {
    /// Maximum number of processes that share one journal (R14).
    pub const LIMIT: usize = 64;
    /// Maximum length of each address.
    pub const MAX_BYTES: usize = 256;

    /// The lowest level that supports this variant. Leaders propose it only from that level on.
    pub fn level(&self) -> Level {
        match self {
            Self::None | Self::One(_) => Level::FIRST,
            Self::Shared(_) => Level::SHARED_JOURNAL,
        }
    }

    /// Whether a later registration of the same generation may replace `known` with these addresses.
    pub(super) fn may_replace(&self, known: &Self) -> bool {
        match (self, known) {
            (_, Self::None) | (Self::Shared(_), Self::Shared(_)) => true,
            (Self::None | Self::One(_) | Self::Shared(_), _) => self == known,
        }
    }

    /// The addresses, in a fixed order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        let (one, shared) = match self {
            Self::None => (None, None),
            Self::One(address) => (Some(address), None),
            Self::Shared(addresses) => (None, Some(addresses)),
        };
        one.into_iter()
            .chain(shared.into_iter().flatten())
            .map(String::as_str)
    }
}

impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, address) in self.iter().enumerate() {
            let separator = if number == 0 { "" } else { ", " };
            write!(f, "{separator}{address}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::table::{Command, CommandResult, DecisionTable, Proposal, View as _};
    use crate::{Decision, Members, ParticipantId, RequestHash, Timestamp, TransactionId};

    #[test]
    fn a_later_position_alone_is_no_new_registration() {
        let entry = |address: &str, generation, position| RegistryEntry {
            addresses: Addresses::One(address.to_owned()),
            witness: Witness {
                generation: Generation(generation),
                position: Position(position),
            },
        };
        let earlier = entry("a:7200", 2, 5);
        for (current, expected) in [
            (entry("a:7200", 2, 5), false),
            (entry("a:7200", 2, 6), false),
            (entry("a:7200", 3, 5), true),
            (entry("b:7200", 2, 5), true),
        ] {
            assert_eq!(current.has_registered_since(&earlier), expected, "{current:?}");
        }
    }

    #[test]
    fn a_participant_with_lost_data_is_fenced_permanently() {
        let bank: ParticipantId = "bank".parse().unwrap();
        let register = |table: &mut DecisionTable, registration| {
            let participant = bank.clone();
            table.apply(&Command::Register {
                participant,
                registration,
            })
        };
        let start = |start, position| RegistryEntry {
            addresses: Addresses::One("bank:7200".to_owned()),
            witness: Witness {
                generation: Generation::of_start(start, 7),
                position: Position(position),
            },
        };
        let mut table = DecisionTable::new();
        assert_eq!(register(&mut table, start(3, 100)), CommandResult::Registered);
        for _ in 0..2 {
            // The command is idempotent.
            assert_eq!(
                register(&mut table, RegistryEntry::of_lost()),
                CommandResult::Registered
            );
        }
        let members = Members::from([bank.clone()]);
        let committed = table.apply(&Command::Decide(Proposal {
            transaction: TransactionId::new(Timestamp::from_unix_ms(1), 1),
            decision: Decision::Commit,
            request_hash: RequestHash::from_bytes([1; 32]),
            members: members.clone(),
            unacknowledged: members.clone(),
            witnesses: BTreeMap::from([(bank.clone(), start(3, 100).witness)]),
            decided_at: Timestamp::from_unix_ms(1),
            results: Default::default(),
        }));
        assert_eq!(
            committed,
            CommandResult::Superseded {
                participants: members
            }
        );
        for copy in [start(3, 100), start(4, 200), start(u32::MAX, u64::MAX)] {
            let refused = register(&mut table, copy);
            assert!(matches!(refused, CommandResult::Outdated { known } if known.is_lost()));
        }
        let Ok(known) = table.registration(&bank);
        assert!(known.is_some_and(|known| known.is_removed()));
    }
}
