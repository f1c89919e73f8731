//! Requests to the task of a transaction. The task drains the queue in order.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use unanimo_core::table::{Command, DecisionRecord};
use unanimo_core::{Members, ParticipantId, TransactionInput, TransactionPhase};

use crate::driver::participant_calls::FailedCalls;

/// A request to the task of a transaction.
pub(crate) enum TaskRequest {
    /// An abort request, or an acknowledgement that did not arrive through the task's own calls.
    Input(TransactionInput),
    /// The table has recorded a decision that the task did not propose.
    Recorded(DecisionRecord),
    /// A member has inquired, so the transaction holds locks, perhaps from an earlier leader.
    InDoubt,
    /// Requests the progress of the transaction. The channel closes without a reply if the task has ended.
    Inspect(oneshot::Sender<TransactionProgress>),
    /// Ends the task, because this node is no longer the leader, or the record of its decision has expired.
    /// Members in doubt get the decision by inquiry.
    Stop,
}

/// The progress of an active transaction, for operators.
pub(crate) struct TransactionProgress {
    pub(crate) phase: TransactionPhase,
    /// The members whose votes the transaction is waiting for.
    pub(crate) awaited: Members,
    /// Time until the voting deadline.
    pub(crate) remaining: Duration,
    /// When the votes arrived. A member that votes again has several entries, in order.
    pub(crate) voted_at: Vec<(ParticipantId, Instant)>,
    /// The failed calls of the current phase, by member.
    pub(crate) failed_calls: BTreeMap<ParticipantId, FailedCalls>,
    /// The command that records the acknowledgements so far. None if there are none, or if all members have
    /// acknowledged.
    pub(crate) acknowledged: Option<Command>,
}

/// A queue that allocates only when it is used, unlike a channel: most transactions get no request.
#[derive(Default)]
pub(crate) struct Inbox {
    requests: Mutex<Vec<TaskRequest>>,
    /// Notified after each request.
    received: Notify,
}

impl Inbox {
    pub(crate) fn send(&self, request: TaskRequest) {
        self.requests().push(request);
        self.received.notify_one();
    }

    /// Resolves when a request arrives.
    pub(in crate::driver) fn received(&self) -> Notified<'_> {
        self.received.notified()
    }

    /// Takes the requests since the last call.
    pub(in crate::driver) fn take(&self) -> Vec<TaskRequest> {
        std::mem::take(&mut self.requests())
    }

    fn requests(&self) -> MutexGuard<'_, Vec<TaskRequest>> {
        self.requests.lock()
    }
}
