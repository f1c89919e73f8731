//! Compares the outcomes that travellers received with the services' ledgers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use unanimo::TransactionId;

use crate::ServiceKind;
use crate::inventory::{CARD_LIMIT_CENTS, price_cents};
use crate::journey::Outcome;
use crate::wire::Claim;

/// Committed claims of each service.
pub type Ledgers = BTreeMap<ServiceKind, BTreeMap<TransactionId, Claim>>;

/// An inconsistency in the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// Booked at some services only.
    HalfBooked {
        /// The transaction that some ledgers lack.
        transaction: TransactionId,
        /// The services whose ledgers have the transaction.
        at: Vec<ServiceKind>,
    },
    /// The journey was reported as booked, but no ledger has it.
    Lost(TransactionId),
    /// The journey was reported as refused or failed, but a ledger has it.
    Unwanted(TransactionId),
    /// A ledger has a transaction that no traveller started.
    Unknown(TransactionId),
    /// A seat or room was sold twice, or a card was charged over its limit.
    Oversold {
        /// The seat or room that was sold twice, or the overcharged card.
        item: String,
    },
    /// The payment differs from the price.
    WrongPrice(TransactionId),
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HalfBooked { transaction, at } => {
                let at: Vec<&str> = at.iter().map(|service_kind| service_kind.as_str()).collect();
                write!(f, "half_booked {transaction}: only at {}", at.join(" and "))
            }
            Self::Lost(transaction) => {
                write!(f, "lost {transaction}: reported as booked, but no service has it")
            }
            Self::Unwanted(transaction) => write!(
                f,
                "unwanted {transaction}: reported as not booked, but the services have it"
            ),
            Self::Unknown(transaction) => write!(f, "unknown {transaction}: no traveller started it"),
            Self::Oversold { item } => write!(f, "oversold {item}"),
            Self::WrongPrice(transaction) => write!(f, "wrong_price {transaction}"),
        }
    }
}

/// Finds all violations.
pub fn audit(outcomes: &[Outcome], ledgers: &Ledgers) -> Vec<Violation> {
    let mut found = Vec::new();
    let in_ledgers: BTreeSet<TransactionId> = ledgers
        .values()
        .flat_map(|ledger| ledger.keys().copied())
        .collect();
    let at = |transaction: &TransactionId| -> Vec<ServiceKind> {
        let has = |service_kind: &ServiceKind| {
            ledgers
                .get(service_kind)
                .is_some_and(|ledger| ledger.contains_key(transaction))
        };
        ServiceKind::ALL.into_iter().filter(has).collect()
    };
    let mut begun = BTreeSet::new();
    for outcome in outcomes {
        match outcome {
            Outcome::Booked(transaction) => {
                begun.insert(*transaction);
                if at(transaction).is_empty() {
                    found.push(Violation::Lost(*transaction));
                }
            }
            Outcome::Refused(transaction, _) | Outcome::Failed(transaction, _) => {
                begun.insert(*transaction);
                if !at(transaction).is_empty() {
                    found.push(Violation::Unwanted(*transaction));
                }
            }
            // Any one attempt of this traveller may have committed.
            Outcome::Unknown { traveller, .. } => {
                let mut claims = ledgers.values().flatten();
                let own = claims.find(|(_, claim)| claim.traveller == *traveller);
                begun.extend(own.map(|(transaction, _)| *transaction));
            }
        }
    }
    for transaction in &in_ledgers {
        if !begun.contains(transaction) {
            found.push(Violation::Unknown(*transaction));
        }
        let at = at(transaction);
        if at.len() < ServiceKind::ALL.len() {
            let transaction = *transaction;
            found.push(Violation::HalfBooked { transaction, at });
        } else if price(ledgers, transaction) != ledgers[&ServiceKind::Payment][transaction].amount {
            found.push(Violation::WrongPrice(*transaction));
        }
    }
    found.extend(oversold(ledgers));
    found
}

fn price(ledgers: &Ledgers, transaction: &TransactionId) -> u64 {
    let of = |service_kind| price_cents(&ledgers[&service_kind][transaction].item);
    of(ServiceKind::Seats) + of(ServiceKind::Hotel)
}

fn oversold(ledgers: &Ledgers) -> Vec<Violation> {
    let mut found = Vec::new();
    for (service_kind, ledger) in ledgers {
        let mut taken: BTreeMap<&str, u64> = BTreeMap::new();
        for claim in ledger.values() {
            *taken.entry(&claim.item).or_default() += claim.amount;
        }
        let limit = match service_kind {
            ServiceKind::Seats | ServiceKind::Hotel => 1,
            ServiceKind::Payment => CARD_LIMIT_CENTS,
        };
        let over = taken.into_iter().filter(|(_, amount)| *amount > limit);
        found.extend(over.map(|(item, _)| Violation::Oversold {
            item: item.to_owned(),
        }));
    }
    found
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;

    fn tx(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(number), 0)
    }

    fn claim(number: u64, item: &str, amount: u64) -> Claim {
        Claim {
            traveller: format!("traveller-{number}"),
            item: item.to_owned(),
            amount,
        }
    }

    fn consistent_journeys() -> (Vec<Outcome>, Ledgers) {
        let mut ledgers = Ledgers::new();
        for number in [1, 2] {
            let (seat, room) = (format!("seat-{number}"), format!("room-{number}"));
            let paid = claim(number, "card-1", price_cents(&seat) + price_cents(&room));
            let claims = [
                (ServiceKind::Seats, claim(number, &seat, 1)),
                (ServiceKind::Hotel, claim(number, &room, 1)),
                (ServiceKind::Payment, paid),
            ];
            for (service_kind, claim) in claims {
                ledgers.entry(service_kind).or_default().insert(tx(number), claim);
            }
        }
        let outcomes = vec![
            Outcome::Booked(tx(1)),
            Outcome::Unknown {
                traveller: "traveller-2".to_owned(),
                error: "?".to_owned(),
            },
            Outcome::Refused(tx(3), ServiceKind::Payment),
            Outcome::Failed(tx(4), "busy".to_owned()),
        ];
        (outcomes, ledgers)
    }

    #[test]
    fn consistent_journeys_pass() {
        let (outcomes, ledgers) = consistent_journeys();
        assert_eq!(audit(&outcomes, &ledgers), []);
    }

    #[test]
    fn every_kind_of_violation_is_found() {
        type Change = fn(&mut Vec<Outcome>, &mut Ledgers);
        let cases: [(Change, Violation); 6] = [
            (
                |_, ledgers| drop(ledgers.get_mut(&ServiceKind::Hotel).unwrap().remove(&tx(2))),
                Violation::HalfBooked {
                    transaction: tx(2),
                    at: vec![ServiceKind::Seats, ServiceKind::Payment],
                },
            ),
            (
                |_, ledgers| {
                    ledgers
                        .values_mut()
                        .for_each(|ledger| drop(ledger.remove(&tx(1))))
                },
                Violation::Lost(tx(1)),
            ),
            (
                |outcomes, _| outcomes[0] = Outcome::Refused(tx(1), ServiceKind::Hotel),
                Violation::Unwanted(tx(1)),
            ),
            (|outcomes, _| drop(outcomes.remove(1)), Violation::Unknown(tx(2))),
            (
                |_, ledgers| {
                    ledgers
                        .get_mut(&ServiceKind::Seats)
                        .unwrap()
                        .get_mut(&tx(1))
                        .unwrap()
                        .amount = 2
                },
                Violation::Oversold {
                    item: "seat-1".to_owned(),
                },
            ),
            (
                |_, ledgers| {
                    ledgers
                        .get_mut(&ServiceKind::Payment)
                        .unwrap()
                        .get_mut(&tx(1))
                        .unwrap()
                        .amount -= 1
                },
                Violation::WrongPrice(tx(1)),
            ),
        ];
        for (change, expected) in cases {
            let (mut outcomes, mut ledgers) = consistent_journeys();
            change(&mut outcomes, &mut ledgers);
            assert_eq!(audit(&outcomes, &ledgers), [expected]);
        }
    }
}
