//! The state of an initiator.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use unanimo_core::participant::Backoff;
use unanimo_core::{EarlierCall, Generation, Reach, Receipts, Request, TransactionId};

use crate::event::Conclusion;
use crate::schedule::{Time, Work};

/// Backoff after a failed attempt.
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// The progress of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Waiting,
    Beginning,
    /// Sends the operation with this index to its participant.
    Joining(usize),
    /// Has sent its final request.
    Requesting,
    /// Aborts the transaction, as planned or after a failure.
    Aborting,
    Done,
}

/// The state of one application call to the client library, across all its attempts.
#[derive(Debug)]
pub(crate) struct Initiator {
    pub(crate) stage: Stage,
    pub(crate) call: u64,
    pub(crate) node: u8,
    pub(crate) deadline: Time,
    pub(crate) backoff: Backoff,
    pub(crate) since: Time,
    /// The earlier call that may have started the transaction.
    pub(crate) earlier: EarlierCall,
    pub(crate) reach: Reach,
    pub(crate) id: Option<TransactionId>,
    pub(crate) request: Option<Rc<Request>>,
    /// The attempt that its request follows, and how many requests of the call have preceded it.
    pub(crate) after: Option<(TransactionId, u8)>,
    /// The participants that hold its operations, with their generations.
    pub(crate) joined: BTreeMap<u8, Generation>,
    /// The receipts in the reply to a nested call.
    pub(crate) receipts: Rc<Receipts>,
    pub(crate) conclusion: Option<Conclusion>,
}

impl Initiator {
    pub(crate) fn new(work: &Work) -> Self {
        Self {
            stage: Stage::Waiting,
            call: 0,
            node: work.node,
            deadline: 0,
            backoff: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
            since: 0,
            earlier: EarlierCall::None,
            reach: Reach::Unsent,
            id: None,
            request: None,
            after: None,
            joined: BTreeMap::new(),
            receipts: Rc::default(),
            conclusion: None,
        }
    }

    /// Whether no call is running: none has begun, or the last one has ended.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Done | Stage::Waiting)
    }

    pub(crate) fn has_committed(&self) -> bool {
        self.conclusion == Some(Conclusion::Committed)
    }

    /// Whether the call timed out without an outcome. If so, the initiator retries after the faults have
    /// stopped.
    pub(crate) fn lacks_outcome(&self) -> bool {
        matches!(
            self.conclusion,
            Some(Conclusion::Unknown | Conclusion::NotStarted)
        )
    }
}
