//! How a participant proves to its cluster that it has lost no promise (R11).
//!
//! A participant may be started from a backup, from an empty folder, or on a standby that missed the last
//! writes. Its journal then looks sound, but lacks promises and commits that the cluster relies on. The
//! participant cannot notice that by itself, so the cluster remembers how far the journal has reached.
//!
//! # R11: identity checks and fencing
//!
//! Each start begins a new [`Generation`](crate::Generation), and each record has a [`Position`] in the
//! journal. The pair is a [`Witness`]. A Yes and the acknowledgement of a commit carry one, and the [decision
//! table](crate::table) keeps the highest for each participant. Three checks follow.
//!
//! 1. At each start the participant *registers* its addresses, its new generation, and [the end of its
//!    journal](crate::RegistrationPosition). The table refuses a lower generation or a lower position than it
//!    has seen, because such a journal lacks records.
//! 2. The table does not know the position of a promise whose transaction is undecided, so a copy that lacks
//!    only that promise is registered. Therefore a vote counts only [in the registered
//!    generation](crate::coordinator::other_generation), and the table refuses a Commit if a voter has
//!    registered again since its Yes. The leader asks for that vote again, and the copy answers No.
//! 3. A cluster can lose its data, too, and form again under its old name. So each cluster has a random
//!    [identity](crate::table::ClusterIdentity), which a participant stores before its first promise. It
//!    refuses coordinators with another one.
//!
//! A copy with a complete journal passes these checks. [`succession`](crate::succession) keeps it from
//! displacing a participant that is still running.
//!
//! # What a refusal proves
//!
//! A running participant renews its registration, and one of its own votes may overtake that call and raise
//! the position in the table. So a refused call either comes from an old copy, or is merely late. Only the
//! participant's journal can tell the two apart. This module has the leader's [`RegistrationReply`], and the
//! [verdict](RegistrationReply::verdict) that the participant reaches by comparing it with its journal.

use std::cmp::Ordering;

use crate::Position;
use crate::table::{CommandResult, RegistryEntry, Witness};

/// Why a participant registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistrationPurpose {
    /// The generation needs the cluster's confirmation, so no vote can overtake the call.
    Start,
    /// The generation is confirmed.
    Renewal,
}

/// The leader's reply to a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistrationReply {
    /// The table has the registration.
    Accepted,
    /// The table's entry matches the renewal, except that it has this later position.
    LaterPosition(Position),
    /// The table has refused the registration.
    Outdated,
}

/// The conclusion from a reply about the participant's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistrationVerdict {
    /// The cluster has the generation and the addresses, and the journal has every position that the cluster
    /// has seen.
    Confirmed,
    /// The journal has advanced since the refused call, so a retry may succeed.
    Overtaken,
    /// A shared journal has changed its generation or reports a lower position, so the reply does not
    /// describe it.
    Inconclusive,
    /// The cluster has refused the current witness: it knows another generation or another copy of the data.
    Refused,
    /// The journal lacks this position of its own generation. The participant must not retry, because new
    /// records would hide the gap.
    MissingPosition(Position),
}

impl RegistrationReply {
    /// The reply for the table's result.
    pub fn of(purpose: RegistrationPurpose, offered: &RegistryEntry, result: &CommandResult) -> Self {
        match result {
            CommandResult::Registered => Self::Accepted,
            CommandResult::Outdated { known }
                if purpose == RegistrationPurpose::Renewal
                    && offered.addresses == known.addresses
                    && offered.witness.generation == known.witness.generation
                    && offered.witness.position < known.witness.position =>
            {
                Self::LaterPosition(known.witness.position)
            }
            _ => Self::Outdated,
        }
    }

    /// Interprets the reply. `current` is the witness that the participant would offer next. The caller must
    /// read it after the reply has arrived.
    pub fn verdict(self, offered: Witness, current: Witness) -> RegistrationVerdict {
        match self {
            Self::LaterPosition(_) if current.generation != offered.generation => {
                RegistrationVerdict::Inconclusive
            }
            Self::LaterPosition(seen) if seen > current.position => {
                RegistrationVerdict::MissingPosition(seen)
            }
            Self::Accepted | Self::LaterPosition(_) => RegistrationVerdict::Confirmed,
            Self::Outdated => match current.cmp(&offered) {
                Ordering::Greater => RegistrationVerdict::Overtaken,
                // Votes carry only durable positions, so none can have overtaken the call.
                Ordering::Equal => RegistrationVerdict::Refused,
                Ordering::Less => RegistrationVerdict::Inconclusive,
            },
        }
    }
}

/// Interprets the reply [`Outdated`](RegistrationReply::Outdated) for a process that shares its journal.
/// `current` and `is_confirmed` describe the journal after the reply has arrived.
pub fn shared_refusal_verdict(offered: Witness, current: Witness, is_confirmed: bool) -> RegistrationVerdict {
    match RegistrationReply::Outdated.verdict(offered, current) {
        // Only a confirmed generation has votes that can overtake the call.
        RegistrationVerdict::Overtaken if is_confirmed => RegistrationVerdict::Overtaken,
        // The cluster has refused the position at which the generation began. If the witness differs, another
        // process has begun a new generation.
        RegistrationVerdict::Refused if !is_confirmed => RegistrationVerdict::Refused,
        _ => RegistrationVerdict::Inconclusive,
    }
}

#[cfg(test)]
mod tests {
    use super::RegistrationReply::{Accepted, LaterPosition, Outdated};
    use super::RegistrationVerdict::{Confirmed, Inconclusive, MissingPosition, Overtaken, Refused};
    use super::*;
    use crate::Generation;

    fn witness(generation: u64, position: u64) -> Witness {
        Witness {
            generation: Generation(generation),
            position: Position(position),
        }
    }

    #[test]
    fn a_refusal_of_a_shared_journal_is_final_only_before_the_confirmation() {
        let offered = witness(2, 5);
        for (current, is_confirmed, expected) in [
            (offered, false, Refused),
            (offered, true, Inconclusive),
            (witness(2, 6), true, Overtaken),
            (witness(3, 5), false, Inconclusive),
            (witness(2, 4), true, Inconclusive),
            (witness(2, 4), false, Inconclusive),
        ] {
            let found = shared_refusal_verdict(offered, current, is_confirmed);
            assert_eq!(found, expected, "{current:?}, confirmed: {is_confirmed}");
        }
    }

    #[test]
    fn a_verdict_depends_on_the_journal_after_the_reply() {
        let (offered, seen) = (witness(2, 5), Position(7));
        for (reply, current, expected) in [
            (Accepted, offered, Confirmed),
            (LaterPosition(seen), witness(2, 6), MissingPosition(seen)),
            (LaterPosition(seen), witness(2, 7), Confirmed),
            (LaterPosition(seen), witness(3, 6), Inconclusive),
            (LaterPosition(seen), witness(3, 7), Inconclusive),
            (Outdated, witness(2, 4), Inconclusive),
            (Outdated, offered, Refused),
            (Outdated, witness(2, 6), Overtaken),
        ] {
            assert_eq!(
                reply.verdict(offered, current),
                expected,
                "{reply:?} at {current:?}"
            );
        }
    }
}
