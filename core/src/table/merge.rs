//! Merges acknowledgements into one command.

use super::Command;

/// Maximum number of transactions in one command. The command rewrites their records, up to 32 KiB each, and
/// the table applies all changes of a log entry in one batch.
const MAX_TRANSACTIONS: usize = 32;

impl Command {
    /// Merges the following command `next` into this one. Returns false, and changes nothing, if the commands
    /// cannot be merged.
    ///
    /// Only acknowledgements by the same members in the same generations can be merged. They are frequent:
    /// every committed transaction has one.
    pub fn merge(&mut self, next: &Self) -> bool {
        let (
            Self::Acknowledge {
                transactions,
                participants,
                witnesses,
            },
            Self::Acknowledge {
                transactions: more,
                participants: same,
                witnesses: later,
            },
        ) = (self, next)
        else {
            return false;
        };
        let generations = witnesses
            .iter()
            .map(|(member, witness)| (member, witness.generation));
        let later_generations = later.iter().map(|(member, witness)| (member, witness.generation));
        let fits = transactions.len() + more.len() <= MAX_TRANSACTIONS;
        if participants != same || !generations.eq(later_generations) || !fits {
            return false;
        }
        transactions.extend_from_slice(more);
        for (witness, later) in witnesses.values_mut().zip(later.values()) {
            *witness = witness.highest(*later);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::table::{Addresses, DecisionTable, Proposal, RegistryEntry, Witness};
    use crate::{
        Decision, Generation, Members, ParticipantId, Position, RequestHash, Timestamp, TransactionId,
    };

    fn transaction(number: u128) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(1), number)
    }

    fn members(names: &[&str]) -> Members {
        names
            .iter()
            .map(|name| ParticipantId::new(name).unwrap())
            .collect()
    }

    fn witness(generation: u64, position: u64) -> Witness {
        Witness {
            generation: Generation(generation),
            position: Position(position),
        }
    }

    /// A command with the acknowledgements and witnesses of both members.
    fn acknowledge(number: u128, reached: [Witness; 2]) -> Command {
        let participants = members(&["a", "b"]);
        Command::Acknowledge {
            transactions: vec![transaction(number)],
            witnesses: participants.iter().cloned().zip(reached).collect(),
            participants,
        }
    }

    fn table_with_decisions() -> DecisionTable {
        let mut table = DecisionTable::new();
        for participant in members(&["a", "b"]) {
            table.apply(&Command::Register {
                participant,
                registration: RegistryEntry {
                    addresses: Addresses::One("h:1".to_owned()),
                    witness: witness(2, 1),
                },
            });
        }
        for number in 1..=3 {
            table.apply(&Command::Decide(Proposal {
                transaction: transaction(number),
                decision: Decision::Commit,
                request_hash: RequestHash::from_bytes([1; 32]),
                members: members(&["a", "b"]),
                unacknowledged: members(&["a", "b"]),
                witnesses: BTreeMap::new(),
                decided_at: Timestamp::from_unix_ms(1),
                results: Default::default(),
            }));
        }
        table
    }

    #[test]
    fn a_merged_command_ends_in_the_same_table() {
        for generation in [1, 2] {
            let first = acknowledge(1, [witness(generation, 9), witness(2, 5)]);
            let second = acknowledge(3, [witness(generation, 7), witness(2, 6)]);
            let mut one_by_one = table_with_decisions();
            one_by_one.apply(&first);
            one_by_one.apply(&second);
            let mut merged = first;
            assert!(merged.merge(&second));
            let mut batched = table_with_decisions();
            batched.apply(&merged);
            assert_eq!(batched, one_by_one);
            assert_ne!(batched, table_with_decisions(), "the command has an effect");
        }
    }

    #[test]
    fn commands_of_other_members_or_generations_are_not_merged() {
        let reached = [witness(2, 9), witness(2, 5)];
        let mut first = acknowledge(1, reached);
        let before = first.clone();
        let of_one = Command::Acknowledge {
            transactions: vec![transaction(2)],
            participants: members(&["a"]),
            witnesses: BTreeMap::new(),
        };
        let of_another_generation = acknowledge(2, [witness(3, 9), witness(2, 5)]);
        let forget = Command::Forget {
            transactions: vec![transaction(2)],
        };
        for other in [of_one, of_another_generation, forget] {
            assert!(!first.merge(&other), "{other:?}");
            assert_eq!(first, before);
        }
    }

    #[test]
    fn merged_commands_have_a_size_limit() {
        let reached = [witness(2, 9), witness(2, 5)];
        let mut first = acknowledge(0, reached);
        let taken = (1..).take_while(|number| first.merge(&acknowledge(*number, reached)));
        assert_eq!(taken.count(), MAX_TRANSACTIONS - 1);
    }
}
