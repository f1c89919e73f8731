//! The operations that a one-shot transaction has not sent yet.

use std::collections::VecDeque;

use super::TransactionEffect;
use crate::{Members, Operation, ParticipantId, Request};

/// Which members a transaction has asked, in the order that [admission](crate::admission) has chosen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Turns {
    /// The transaction is not admitted yet, because of the members in `awaited`.
    Queued {
        operations: Vec<(ParticipantId, Operation)>,
        awaited: Members,
    },
    /// The vote of `current` begins the turn of the first of `later`.
    Running {
        current: ParticipantId,
        later: VecDeque<(ParticipantId, Operation)>,
    },
    #[default]
    AllAsked,
}

impl Turns {
    pub(super) fn queued(request: &Request, awaited: Members) -> Self {
        let operations = request.branches().iter();
        let operations = operations.map(|(member, operation)| (member.clone(), operation.clone()));
        Self::Queued {
            operations: operations.collect(),
            awaited,
        }
    }

    /// Asks the first of `in_turn`, and all other members.
    pub(super) fn begin(&mut self, in_turn: &Members) -> Vec<TransactionEffect> {
        let Self::Queued { operations, .. } = self else {
            return Vec::new();
        };
        let is_later = |member: &ParticipantId| in_turn.contains(member) && in_turn.first() != Some(member);
        let (later, now): (VecDeque<_>, VecDeque<_>) =
            operations.drain(..).partition(|(member, _)| is_later(member));
        *self = Self::after(in_turn.first(), later);
        now.into_iter().map(prepare).collect()
    }

    /// Asks the next member, if this vote ends a turn.
    pub(super) fn advance(&mut self, voter: &ParticipantId) -> Option<TransactionEffect> {
        let next = match self {
            Self::Running { current, later } if current == voter => {
                let next = later.pop_front()?;
                *self = Self::after(Some(&next.0), std::mem::take(later));
                next
            }
            Self::Queued { .. } | Self::Running { .. } | Self::AllAsked => return None,
        };
        Some(prepare(next))
    }

    fn after(current: Option<&ParticipantId>, later: VecDeque<(ParticipantId, Operation)>) -> Self {
        match current {
            Some(current) if !later.is_empty() => Self::Running {
                current: current.clone(),
                later,
            },
            Some(_) | None => Self::AllAsked,
        }
    }

    /// Whether the transaction is not waiting for this member, but for others before it.
    pub(super) fn is_postponed(&self, member: &ParticipantId) -> bool {
        match self {
            Self::Queued { awaited, .. } => !awaited.contains(member),
            Self::Running { later, .. } => later.iter().any(|(later, _)| later == member),
            Self::AllAsked => false,
        }
    }
}

fn prepare((participant, operation): (ParticipantId, Operation)) -> TransactionEffect {
    TransactionEffect::Prepare {
        participant,
        operation: Some(operation),
        receipt: None,
    }
}
