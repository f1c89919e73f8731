//! One-shot requests: members with their operations, which are opaque to the protocol.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use thiserror::Error;

use crate::{Members, ParticipantId, RequestHash};

/// The operation of one participant. Opaque to the protocol; its resource manager interprets it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Operation(Bytes);

impl Operation {
    /// Wraps a payload without parsing it.
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    /// The operation of this name, as JSON: `{"debit": arguments}`. That is also how serde writes a variant of
    /// an enum, so a service may read its operations as one.
    ///
    /// # Errors
    ///
    /// The arguments have no JSON form.
    pub fn named(name: &str, arguments: impl serde::Serialize) -> Result<Self, serde_json::Error> {
        serde_json::to_vec(&BTreeMap::from([(name, arguments)])).map(Self::new)
    }

    /// The payload, which only the participant interprets.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The bytes, without a copy.
    pub fn to_shared(&self) -> Bytes {
        self.0.clone()
    }
}

impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The members of an interactive transaction that get an operation with their `Prepare`, instead of joining.
pub type Operations = BTreeMap<ParticipantId, Operation>;

/// Size limits of requests (R14), which should be equal at all nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of members. Each costs a message and an fsync in both phases, and adds its name to the
    /// decision record, which must stay below 16 KiB.
    pub members: usize,
    /// Maximum size of an operation in bytes. Its participant writes it to disk and keeps it in memory until
    /// the decision.
    pub operation_bytes: usize,
}

impl Limits {
    pub(crate) fn check_members(self, count: usize) -> Result<(), RequestError> {
        let limit = self.members;
        if count > limit {
            return Err(RequestError::TooManyBranches { limit });
        }
        Ok(())
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            members: 64,
            operation_bytes: 48 * 1024,
        }
    }
}

/// A valid one-shot request: one to [`Limits::members`] members, each with one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    branches: BTreeMap<ParticipantId, Operation>,
    members: Members,
    hash: RequestHash,
}

impl Request {
    /// Validates the branches. Their order does not affect the request or its hash.
    pub fn new(
        branches: impl IntoIterator<Item = (ParticipantId, Operation)>,
        limits: Limits,
    ) -> Result<Self, RequestError> {
        let mut checked = BTreeMap::new();
        for (participant, operation) in branches {
            check_operation(&participant, &operation, limits)?;
            if checked.insert(participant.clone(), operation).is_some() {
                return Err(RequestError::RepeatedParticipant { participant });
            }
            // Checked in the loop, so that a request with a million branches is not collected first.
            limits.check_members(checked.len())?;
        }
        if checked.is_empty() {
            return Err(RequestError::NoBranches);
        }
        let hash = RequestHash::of_branches(&checked);
        Ok(Self {
            members: checked.keys().cloned().collect(),
            branches: checked,
            hash,
        })
    }

    /// Interns the list of members: `known` must return an equal list, which other requests may share.
    #[must_use]
    pub fn share_members(mut self, known: impl FnOnce(Members) -> Members) -> Self {
        self.members = known(self.members);
        debug_assert!(self.members.iter().eq(self.branches.keys()), "{:?}", self.members);
        self
    }

    /// Checks the request against other limits, which may be lower.
    pub fn check(&self, limits: Limits) -> Result<(), RequestError> {
        limits.check_members(self.branches.len())?;
        self.branches
            .iter()
            .try_for_each(|(participant, operation)| check_operation(participant, operation, limits))
    }

    /// The total size of the operations in bytes.
    pub fn operation_bytes(&self) -> usize {
        let bytes = |operation: &Operation| operation.as_bytes().len();
        self.branches.values().map(bytes).sum()
    }

    /// The members with their operations.
    pub fn branches(&self) -> &BTreeMap<ParticipantId, Operation> {
        &self.branches
    }

    /// The participants that must vote.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The hash of the request.
    pub fn hash(&self) -> RequestHash {
        self.hash
    }
}

pub(crate) fn check_operation(
    participant: &ParticipantId,
    operation: &Operation,
    limits: Limits,
) -> Result<(), RequestError> {
    let (bytes, limit) = (operation.as_bytes().len(), limits.operation_bytes);
    if bytes <= limit {
        return Ok(());
    }
    Err(RequestError::OperationTooLarge {
        participant: participant.clone(),
        bytes,
        limit,
    })
}

/// An invalid request. Definite: it had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// The request has no branches.
    #[error("the transaction has no branches; name at least one participant")]
    NoBranches,
    /// There are more members than the limit.
    #[error("the transaction has more than {limit} branches, the limit of this cluster; split it")]
    TooManyBranches {
        /// The maximum number of branches.
        limit: usize,
    },
    /// A participant has more than one branch.
    #[error("participant {participant} is named twice; combine its operations into one")]
    RepeatedParticipant {
        /// The name that occurs twice.
        participant: ParticipantId,
    },
    /// An operation is larger than the limit.
    #[error(
        "the operation for {participant} has {bytes} bytes, the limit is {limit}; store the payload elsewhere and send a reference"
    )]
    OperationTooLarge {
        /// The receiver of the oversized operation.
        participant: ParticipantId,
        /// Size of the operation, in bytes.
        bytes: usize,
        /// The maximum size of an operation, in bytes.
        limit: usize,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn branch(name: &str, operation: &'static str) -> (ParticipantId, Operation) {
        (ParticipantId::new(name).unwrap(), Operation::new(operation))
    }

    #[test]
    fn the_hash_depends_on_branches_but_not_on_their_order() {
        let limits = Limits::default();
        let hash = |branches: Vec<_>| Request::new(branches, limits).unwrap().hash();
        let first = hash(vec![branch("a", "1"), branch("b", "2")]);
        assert_eq!(first, hash(vec![branch("b", "2"), branch("a", "1")]));
        assert_ne!(first, hash(vec![branch("a", "12"), branch("b", "")]));
        assert_ne!(
            first,
            hash(vec![branch("a", "1"), branch("b", "2"), branch("c", "")])
        );
    }

    #[test]
    fn invalid_requests_are_refused_with_the_reason() {
        let limits = Limits {
            members: 2,
            operation_bytes: 3,
        };
        let check = |branches: Vec<_>| Request::new(branches, limits).unwrap_err();
        assert_eq!(check(vec![]), RequestError::NoBranches);
        let three = vec![branch("a", ""), branch("b", ""), branch("c", "")];
        assert_eq!(check(three), RequestError::TooManyBranches { limit: 2 });
        assert!(matches!(
            check(vec![branch("a", ""), branch("a", "")]),
            RequestError::RepeatedParticipant { .. }
        ));
        assert!(matches!(
            check(vec![branch("a", "1234")]),
            RequestError::OperationTooLarge { bytes: 4, .. }
        ));
        // A request that was created with higher limits.
        let check = |branches: Vec<_>| {
            let request = Request::new(branches, Limits::default()).unwrap();
            request.check(limits)
        };
        assert_eq!(check(vec![branch("a", "123"), branch("b", "")]), Ok(()));
        let three = vec![branch("a", ""), branch("b", ""), branch("c", "")];
        assert_eq!(check(three), Err(RequestError::TooManyBranches { limit: 2 }));
        assert!(matches!(
            check(vec![branch("a", "1234")]),
            Err(RequestError::OperationTooLarge { bytes: 4, .. })
        ));
    }
}
