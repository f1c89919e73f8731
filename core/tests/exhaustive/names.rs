//! The times, ids and requests of a scope, by small numbers.

use std::time::Duration;

use unanimo_core::{Limits, Members, Operation, ParticipantId, Request, Timestamp, TransactionId};

use crate::driver::Member;

/// The number of participants.
pub(crate) const MEMBERS: usize = 2;

/// The time of all steps. Time matters only for steps that are late on purpose.
pub(crate) const NOW: Timestamp = Timestamp::from_unix_ms(1_000);

/// The voting deadline.
pub(crate) const DEADLINE: Timestamp = Timestamp::from_unix_ms(2_000);

/// The watermark once transactions are closed: all ids of a scope are below it.
pub(crate) const HORIZON: Timestamp = Timestamp::from_unix_ms(100_000);

/// The retention window. It ends as soon as a transaction is closed, because the model has no durations.
pub(crate) const WINDOW: Duration = Duration::ZERO;

/// The operation of the first request. Each later request has the next letter.
const FIRST_OPERATION: u8 = b'a';

/// The transactions and requests of a scope.
#[derive(Debug)]
pub(crate) struct Names {
    ids: Vec<TransactionId>,
    /// Each request with its transaction.
    requests: Vec<(u8, Request)>,
}

impl Names {
    /// One request for each entry: its transaction, and its members as bits.
    pub(crate) fn new(asked: &[(u8, u8)]) -> Self {
        let request = |(letter, &(transaction, bits)): (u8, &(u8, u8))| {
            let members = (1..=MEMBERS).filter(|number| bits & (1 << (number - 1)) != 0);
            let branches = members.map(|number| (Member(number).id().clone(), Operation::new(vec![letter])));
            (transaction, Request::new(branches, Limits::default()).unwrap())
        };
        let last = asked.iter().map(|(transaction, _)| *transaction).max().unwrap();
        Self {
            ids: (0..=last)
                .map(|number| TransactionId::new(NOW, number.into()))
                .collect(),
            requests: (FIRST_OPERATION..).zip(asked).map(request).collect(),
        }
    }

    pub(crate) fn participant(&self, index: u8) -> &ParticipantId {
        Member(usize::from(index) + 1).id()
    }

    pub(crate) fn members(&self) -> Members {
        (1..=MEMBERS).map(|number| Member(number).id().clone()).collect()
    }

    pub(crate) fn ids(&self) -> &[TransactionId] {
        &self.ids
    }

    pub(crate) fn id(&self, transaction: u8) -> TransactionId {
        self.ids[usize::from(transaction)]
    }

    /// None for an unknown transaction.
    pub(crate) fn transaction(&self, id: TransactionId) -> Option<u8> {
        let index = self.ids.iter().position(|known| *known == id);
        index.map(|index| index as u8)
    }

    pub(crate) fn requests(&self) -> impl Iterator<Item = u8> + use<> {
        0..self.requests.len() as u8
    }

    pub(crate) fn request(&self, number: u8) -> &Request {
        &self.requests[usize::from(number)].1
    }

    pub(crate) fn request_with(&self, operation: u8) -> &Request {
        self.request(operation - FIRST_OPERATION)
    }

    pub(crate) fn id_of_request(&self, number: u8) -> TransactionId {
        self.id(self.requests[usize::from(number)].0)
    }
}
