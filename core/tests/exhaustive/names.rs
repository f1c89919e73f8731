//! Small numbers for the ids of a scope, so that states are small and ordered.

use std::time::Duration;

use unanimo_core::{
    ClusterId, Limits, Members, Operation, ParticipantId, Request, RequestHash, Timestamp, TransactionId,
};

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

/// The participants and requests of a scope.
#[derive(Debug)]
pub(crate) struct Names {
    cluster: ClusterId,
    participants: Vec<ParticipantId>,
    transactions: Vec<TransactionId>,
    requests: Vec<ScopeRequest>,
}

#[derive(Debug)]
struct ScopeRequest {
    transaction: u8,
    request: Request,
}

impl Names {
    /// One request for each entry: its transaction, and its members as bits.
    pub(crate) fn new(asked: &[(u8, u8)]) -> Self {
        let participants: Vec<ParticipantId> = (1..=MEMBERS)
            .map(|number| ParticipantId::new(&format!("p{number}")).unwrap())
            .collect();
        let transactions = 1 + asked.iter().map(|(transaction, _)| *transaction).max().unwrap();
        let request = |(index, (transaction, members)): (usize, &(u8, u8))| {
            let operation = Operation::new(vec![index as u8]);
            let branches = participants.iter().enumerate();
            let branches = branches.filter(|(number, _)| members & (1 << number) != 0);
            let branches = branches.map(|(_, participant)| (participant.clone(), operation.clone()));
            ScopeRequest {
                transaction: *transaction,
                request: Request::new(branches, Limits::default()).unwrap(),
            }
        };
        Self {
            cluster: ClusterId::new("c").unwrap(),
            transactions: (0..transactions)
                .map(|number| TransactionId::new(NOW, number.into()))
                .collect(),
            requests: asked.iter().enumerate().map(request).collect(),
            participants,
        }
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.cluster.clone()
    }

    pub(crate) fn participant(&self, number: u8) -> &ParticipantId {
        &self.participants[usize::from(number)]
    }

    pub(crate) fn number_of(&self, participant: &ParticipantId) -> u8 {
        let index = self.participants.iter().position(|known| known == participant);
        index.expect("all participants are known") as u8
    }

    pub(crate) fn transactions(&self) -> impl Iterator<Item = u8> + use<> {
        0..self.transactions.len() as u8
    }

    pub(crate) fn id(&self, transaction: u8) -> TransactionId {
        self.transactions[usize::from(transaction)]
    }

    /// None for an unknown transaction.
    pub(crate) fn transaction(&self, id: TransactionId) -> Option<u8> {
        let index = self.transactions.iter().position(|known| *known == id);
        index.map(|index| index as u8)
    }

    pub(crate) fn requests(&self) -> impl Iterator<Item = u8> + use<> {
        0..self.requests.len() as u8
    }

    pub(crate) fn request(&self, number: u8) -> &Request {
        &self.requests[usize::from(number)].request
    }

    pub(crate) fn transaction_of(&self, request: u8) -> u8 {
        self.requests[usize::from(request)].transaction
    }

    /// None for an abort without a known request.
    pub(crate) fn number_of_request(&self, hash: RequestHash) -> Option<u8> {
        let index = self
            .requests
            .iter()
            .position(|asked| asked.request.hash() == hash);
        index.map(|index| index as u8)
    }

    pub(crate) fn hash(&self, request: Option<u8>) -> RequestHash {
        request.map_or(RequestHash::NONE, |number| self.request(number).hash())
    }

    pub(crate) fn members(&self, bits: u8) -> Members {
        let numbers = (0..MEMBERS as u8).filter(|number| bits & (1 << number) != 0);
        numbers.map(|number| self.participant(number).clone()).collect()
    }

    pub(crate) fn bits(&self, members: &Members) -> u8 {
        members
            .iter()
            .fold(0, |bits, member| bits | 1 << self.number_of(member))
    }

    /// The request number that is encoded in an operation or in redo data.
    pub(crate) fn request_in(&self, bytes: &[u8]) -> u8 {
        bytes[0]
    }
}
