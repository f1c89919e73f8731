//! The progress of a saga: its row in the service's database.

use std::collections::BTreeSet;
use std::time::SystemTime;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use unanimo_values::IdempotencyKey;

use super::command::Command;
use super::step::CallKeys;
use crate::dead_letters::to_micros;
use crate::inbox::hash;

/// A command raises the revision to a higher multiple of this number, and a service's message raises it by
/// one. So a revision shows whether only messages have changed the saga since an operator's command was sent.
const COMMAND_STRIDE: i64 = 1 << 24;

/// Prefix of an entry in [`Record::effects`] whose step has effects only if it is a call. No step name has a
/// colon. Versions of this crate that do not recognize the prefix still work: only the current step has such
/// an entry, so they compensate that step and remove the entry.
const IF_CALL: &str = "if call:";

/// The status of a saga.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Its steps run, or wait for a message.
    Running,
    /// A step has failed or was abandoned, and the steps that may have effects are compensated.
    Compensating,
    /// All steps have succeeded.
    Finished,
    /// A step has failed or was abandoned, and the compensation is complete.
    Compensated,
    /// A step or a compensation has failed too often. The saga continues after
    /// [`Sagas::retry`](super::Sagas::retry).
    NeedsOperator,
}

impl Status {
    /// The stored text. `NeedsOperator` is not stored, but derived from the saga's dead letter.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Compensating => "compensating",
            Self::Finished => "finished",
            Self::Compensated => "compensated",
            Self::NeedsOperator => "needs operator",
        }
    }

    pub(super) fn of_name(name: &str) -> Option<Self> {
        let stored = [
            Self::Running,
            Self::Compensating,
            Self::Finished,
            Self::Compensated,
        ];
        stored.into_iter().find(|status| status.name() == name)
    }
}

/// The progress of a saga.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) id: String,
    pub(super) status: Status,
    /// The step that runs or is compensated. Empty after the end.
    pub(super) step: String,
    /// When the saga reached the step, in microseconds since 1970.
    pub(super) since: i64,
    /// Raised by each change, so that the saga can ignore stale and duplicate commands.
    pub(super) revision: i64,
    /// The steps that have or may have effects, in order.
    pub(super) effects: Vec<String>,
    /// Why the saga is compensated.
    pub(super) reason: Option<String>,
    /// The service's state, as JSON.
    pub(super) state: Bytes,
    /// None if the row has none. It then never gets one, because a call may already have used a key without a
    /// nonce.
    pub(super) manifest: Option<Manifest>,
}

/// What all processes have to agree on about a saga, whichever version of the service they run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Manifest {
    /// Makes the saga's idempotency keys unique among all databases, and among the sagas that have had its
    /// id.
    pub(super) nonce: String,
    /// The current step and those after it, in the version that has last stored the saga. Empty unless the
    /// saga is running.
    pub(super) ahead: Vec<String>,
    /// The steps that have a compensation in any version that has stored the saga.
    pub(super) compensations: BTreeSet<String>,
}

impl Record {
    pub(super) fn is_over(&self) -> bool {
        matches!(self.status, Status::Finished | Status::Compensated)
    }

    /// Whether a command for this revision is still valid.
    pub(super) fn accepts(&self, command: Command, revision: i64) -> bool {
        // After a service's message the saga sends a new `Run`, but does not resend an operator's command, so
        // the operator's command must stay valid.
        let survives_messages = command != Command::Run && revision == self.command_revision();
        !self.is_over() && (revision == self.revision || survives_messages)
    }

    /// Whether both records run the same step or compensation, with the same input and deadline.
    pub(super) fn is_same_attempt(&self, other: &Self) -> bool {
        (self.status, &self.step, self.since, &self.state)
            == (other.status, &other.step, other.since, &other.state)
    }

    /// The revision for the worker's next change, which makes all earlier commands outdated: an even number
    /// of strides.
    pub(super) fn next_command_revision(&self) -> i64 {
        ((self.revision / COMMAND_STRIDE + 2) & !1) * COMMAND_STRIDE
    }

    /// The revision for an operator's command, which also makes all earlier commands outdated: an odd number
    /// of strides. A failover may lose the new revision although the broker already has the command. The
    /// parity keeps that command from matching a later step.
    pub(super) fn next_operator_revision(&self) -> i64 {
        ((self.revision / COMMAND_STRIDE + 1) | 1) * COMMAND_STRIDE
    }

    /// The revision that the last command set, without the increments from later messages.
    fn command_revision(&self) -> i64 {
        self.revision - self.revision % COMMAND_STRIDE
    }

    /// Records that the current step has to be compensated if the saga fails.
    pub(super) fn add_effect(&mut self) {
        if self.effects.last() != Some(&self.step) && !self.has_effect_only_if_call() {
            self.effects.push(self.step.clone());
        }
    }

    /// As [`add_effect`](Self::add_effect), for a step that this version of the service does not define.
    pub(super) fn add_effect_if_call(&mut self) {
        if self.effects.last() != Some(&self.step) {
            self.effects.push(format!("{IF_CALL}{}", self.step));
        }
    }

    /// Whether the current step has to be compensated only if it is a call.
    pub(super) fn has_effect_only_if_call(&self) -> bool {
        self.effects.last().is_some_and(|last| last.starts_with(IF_CALL))
    }

    /// Whether some version of the service has a compensation for this step.
    pub(super) fn has_compensation(&self, step: &str) -> bool {
        self.manifest
            .as_ref()
            .is_some_and(|manifest| manifest.compensations.contains(step))
    }

    /// The idempotency keys for a call of the current step or its compensation.
    pub(super) fn call_keys(&self, saga: &str) -> CallKeys {
        // Neither name has a slash or a colon, so the keys are unique.
        let key = |what: &str| {
            let (step, id) = (&self.step, &self.id);
            let text = match &self.manifest {
                Some(Manifest { nonce, .. }) => format!("{saga}/{step}{what}/{nonce}/{id}"),
                None => format!("{saga}/{step}{what}/{id}"),
            };
            match IdempotencyKey::new(&text) {
                Ok(_) => text,
                Err(_) => hash(&text),
            }
        };
        let step = key("");
        match self.status {
            Status::Compensating => CallKeys {
                call: key(":compensation"),
                step,
            },
            _ => CallKeys {
                call: step.clone(),
                step,
            },
        }
    }
}

/// The time in microseconds since 1970.
pub(super) fn now() -> i64 {
    to_micros(SystemTime::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skip_whose_change_is_lost_matches_no_later_step() {
        for strides in 0..4 {
            let mut record = Record {
                id: "42".to_owned(),
                status: Status::Running,
                step: "pay".to_owned(),
                since: 0,
                revision: strides * COMMAND_STRIDE + 1,
                effects: Vec::new(),
                reason: None,
                state: Bytes::new(),
                manifest: None,
            };
            let skip = record.next_operator_revision();
            assert!(skip > record.revision);
            for _ in 0..3 {
                let next = record.next_command_revision();
                assert!(next > record.revision);
                record.revision = next;
                assert!(!record.accepts(Command::Skip, skip), "{strides}");
            }
        }
    }
}
