//! Tickets: work that a service has prepared in its database, and an agent finishes.
//!
//! A service in another language has no journal and no listener. It runs a call in an SQL transaction, and
//! ends that with a prepare instead of a commit. The prepared transaction's name is a [`Ticket`]. The reply
//! carries it to the initiator, whose `Commit` gives each agent the tickets that it has to hold: a [`Claim`].
//!
//! A ticket is not a promise. The service may have died before it replied, or a proxy may have repeated the
//! call, and then no `Commit` names the ticket. So two things can happen to it:
//!
//! - At the `Prepare` an agent *claims* it. The claim is committed with the record of the promise (R3).
//! - A sweep *voids* it, and then rolls it back, once its transaction is decided or its time has passed.
//!
//! Both insert a row with the ticket as its primary key, so the database lets one of them win. A void is
//! therefore safe at any time, and clocks only choose that time (R8). Its row stays until the transaction's id
//! is closed (R7).
//!
//! A restored backup may have a ticket without the claim that came later, although the transaction has
//! committed elsewhere. So nothing is voided until the cluster has confirmed the generation (R11).

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::mutants::{self, Mutant};
use crate::{Cause, Operation, Reason, TransactionId, Vote};

/// The longest time for which a ticket keeps its locks without a claim, whatever its call has asked for.
pub const MAX_LIFETIME: Duration = Duration::from_secs(300);

/// The limit of an XA id's global part.
const MAX_BYTES: usize = 64;

/// The name of a prepared call: `transaction.serial.remaining_ms`. It has only digits, lowercase letters, `-`
/// and `.`, so it needs no quoting.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Ticket {
    transaction: TransactionId,
    name: TicketName,
    lifetime: Duration,
}

/// The text of a ticket, or of an [unclaimable](Listed::Unclaimable) one. It needs no quoting.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TicketName(String);

/// A name that the database lists as prepared, under the prefix of an agent's participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listed {
    /// It ends with its claim or its void.
    Ticket(Ticket),
    /// It has the form of a ticket, but its id is none that a transaction can have. No [`Claim`] can name it,
    /// in any copy of the data, so a sweep rolls it back without a void.
    Unclaimable(TicketName),
    /// Something else has prepared it, and may still commit it. A sweep only reports it.
    Unreadable,
}

/// A text that is no [`Ticket`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a ticket is TRANSACTION.SERIAL.REMAINING_MS, in at most {MAX_BYTES} lowercase characters")]
pub struct TicketError;

/// The operation of an agent: `{"claim": [ticket, …]}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Claim {
    /// The tickets that the initiator has seen.
    #[serde(rename = "claim")]
    pub tickets: BTreeSet<Ticket>,
}

/// What an agent has found for one ticket of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimReading {
    /// Whether its own insert of the ticket's row has succeeded.
    pub has_row: bool,
    /// Whether the server listed the ticket as prepared after that insert.
    pub is_prepared: bool,
}

/// The row of a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TicketRow {
    /// The ticket belongs to a promise, and ends with its decision.
    Claimed,
    /// The ticket can never be claimed.
    Void,
}

impl Ticket {
    /// The transaction of the call.
    pub fn transaction(&self) -> TransactionId {
        self.transaction
    }

    /// Its text.
    pub fn name(&self) -> &TicketName {
        &self.name
    }

    /// What tells it from other tickets of the transaction. On PostgreSQL, the id of the SQL transaction.
    pub fn serial(&self) -> &str {
        self.name.0.split('.').nth(1).unwrap_or_default()
    }

    /// Whether a sweep tries to void the ticket, `age` after it was prepared.
    pub fn is_due(&self, age: Duration, is_decided: bool) -> bool {
        is_decided || age >= self.lifetime
    }
}

impl Listed {
    /// Reads the part of a name after the participant's prefix.
    pub fn read(name: &str) -> Self {
        if let Ok(ticket) = name.parse() {
            return Self::Ticket(ticket);
        }
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
        let is_impossible = |id: &str| {
            id.len() == 36
                && id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
                && !id
                    .parse()
                    .is_ok_and(|parsed: TransactionId| parsed.to_string() == id)
        };
        match name.split('.').collect::<Vec<_>>()[..] {
            [id, _, _] if is_impossible(id) && name.bytes().all(is_plain) => {
                Self::Unclaimable(TicketName(name.to_owned()))
            }
            _ => Self::Unreadable,
        }
    }
}

/// Whether a sweep may insert the row of a void.
pub fn may_void(is_generation_confirmed: bool) -> bool {
    is_generation_confirmed || mutants::is_on(Mutant::M55)
}

/// Whether a sweep may roll a ticket back. `row` is committed, and was read after the sweep's own insert.
pub fn may_roll_back(row: Option<TicketRow>) -> bool {
    row == Some(TicketRow::Void) || mutants::is_on(Mutant::M54)
}

impl Claim {
    /// The operation for the `Prepare`. Equal claims have equal bytes, so a repeated `Commit` is the same
    /// request (R12).
    pub fn to_operation(&self) -> Operation {
        let json =
            serde_json::to_vec(self).unwrap_or_else(|error| unreachable!("tickets are texts: {error}"));
        Operation::new(json)
    }

    /// The vote on this claim for a transaction.
    pub fn vote(&self, transaction: TransactionId, read: impl Fn(&Ticket) -> ClaimReading) -> Vote {
        for ticket in &self.tickets {
            if ticket.transaction != transaction {
                return Reason::failed(format!("the ticket {ticket} belongs to another transaction")).into();
            }
            let ClaimReading { has_row, is_prepared } = read(ticket);
            if !(has_row || mutants::is_on(Mutant::M53)) || !(is_prepared || mutants::is_on(Mutant::M56)) {
                let text = format!(
                    "the ticket {ticket} is not prepared in the agent's database: it has expired or was rolled back, or the \
                     service uses another database"
                );
                return Reason::new(Cause::WorkLost, text).into();
            }
        }
        Vote::Yes
    }
}

impl FromStr for Ticket {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Self, TicketError> {
        let is_plain = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'z' | b'-' | b'.');
        if text.len() > MAX_BYTES || !text.bytes().all(is_plain) {
            return Err(TicketError);
        }
        let [id, _, remaining] = text.split('.').collect::<Vec<_>>()[..] else {
            return Err(TicketError);
        };
        let transaction: TransactionId = id.parse().map_err(|_| TicketError)?;
        let remaining = Duration::from_millis(remaining.parse().map_err(|_| TicketError)?);
        // Databases find the tickets of a transaction by this prefix.
        if transaction.to_string() != id {
            return Err(TicketError);
        }
        Ok(Self {
            transaction,
            name: TicketName(text.to_owned()),
            lifetime: remaining.min(MAX_LIFETIME),
        })
    }
}

impl TryFrom<String> for Ticket {
    type Error = TicketError;

    fn try_from(text: String) -> Result<Self, TicketError> {
        text.parse()
    }
}

impl From<Ticket> for String {
    fn from(ticket: Ticket) -> Self {
        ticket.name.0
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

impl fmt::Display for TicketName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "019aa5e2-3c00-7000-8000-000000000007";

    #[test]
    fn a_ticket_needs_no_quoting_and_its_lifetime_has_a_limit() {
        for rest in [
            "",
            ".7",
            ".7.x",
            ".7.1.1",
            ".'.1",
            ".A.1",
            ".0123456789012345678901234567.1",
        ] {
            assert_eq!(
                format!("{ID}{rest}").parse::<Ticket>(),
                Err(TicketError),
                "{rest}"
            );
        }
        for (remaining, lifetime) in [(500, Duration::from_millis(500)), (9_000_000, MAX_LIFETIME)] {
            let ticket: Ticket = format!("{ID}.7.{remaining}").parse().unwrap();
            assert!(ticket.is_due(lifetime, false) && ticket.is_due(Duration::ZERO, true));
            assert!(!ticket.is_due(lifetime - Duration::from_millis(1), false));
        }
    }

    #[test]
    fn only_a_ticket_with_an_impossible_id_is_unclaimable() {
        let own = format!("{ID}.7.1");
        assert_eq!(Listed::read(&own), Listed::Ticket(own.parse().unwrap()));
        let version_4 = own.replace("-7000-", "-4000-");
        for name in [
            version_4.clone(),
            own.replace("-8000-", "-0000-"),
            own.replacen('-', "0", 1),
            own.to_uppercase(),
        ] {
            assert_eq!(Listed::read(&name), Listed::Unclaimable(TicketName(name)));
        }
        for name in [
            "",
            "by-hand.7.1",
            ID,
            &format!("{ID}.7.x"),
            &format!("{version_4}'"),
        ] {
            assert_eq!(Listed::read(name), Listed::Unreadable, "{name}");
        }
    }

    #[test]
    fn a_ticket_is_claimed_only_for_its_own_transaction() {
        let claim: Claim = serde_json::from_str(&format!(r#"{{"claim": ["{ID}.7.1"]}}"#)).unwrap();
        let (has_row, is_prepared) = (true, true);
        let vote = |id: &str| claim.vote(id.parse().unwrap(), |_| ClaimReading { has_row, is_prepared });
        assert_eq!(vote(ID), Vote::Yes);
        assert!(!vote(&ID.replace("07", "08")).is_yes());
    }
}
