//! A call's handle on its transaction, through which the handler joins operations and calls other services.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tonic::Status;
use tower::Layer as _;
use unanimo_client::{Calls, TransactionChannel, TransactionLayer};
use unanimo_core::mutants::{self, Mutant};
use unanimo_core::{CallNumber, Cause, Reason};
use unanimo_proto::{
    BranchReport, BranchState, CONTEXT_KEY, CallReports, CallWork, Context, Doom, ErrorReason, refusal,
};

use crate::{Bytes, JoinError, Participant, ParticipantId, TransactionId};

/// The enlistment of a call in an interactive transaction. Through it a handler [joins](Self::join) its
/// operations, and [calls](Self::channel) other services. Clones belong to the same call.
///
/// [`JoinLayer`](crate::JoinLayer) puts it into the extensions of the request. With the feature `axum` it is
/// an extractor, which refuses a call outside of a transaction, and so is `Option<Enlistment>`.
#[derive(Clone)]
pub struct Enlistment {
    /// None if the service only passes transactions on.
    participant: Option<Participant>,
    call: Arc<EnlistedCall>,
}

struct EnlistedCall {
    number: CallNumber,
    nested: Arc<Calls>,
    progress: Mutex<CallProgress>,
}

impl EnlistedCall {
    fn work(&self, operations: u32) -> CallWork {
        let call = self.number.clone();
        CallWork { call, operations }
    }
}

#[derive(Default)]
struct CallProgress {
    /// More than one only behind the layers of several participants.
    branches: BTreeMap<ParticipantId, BranchProgress>,
    /// True once the reply is complete and cannot report any further operation.
    closed: bool,
}

/// What a call has done at one participant.
struct BranchProgress {
    participant: Participant,
    state: BranchState,
    /// How many operations have joined.
    operations: u32,
    /// Whether an operation is running. A dropped operation counts, because its result is unknown.
    is_joining: bool,
}

impl CallProgress {
    fn at(&mut self, participant: &Participant) -> &mut BranchProgress {
        let branch = self.branches.entry(participant.name().clone());
        branch.or_insert_with(|| BranchProgress {
            participant: participant.clone(),
            state: BranchState::Untouched,
            operations: 0,
            is_joining: false,
        })
    }
}

/// What a call has left behind when its handler replies.
pub(super) struct CallResult {
    /// The reports on the service's own branches.
    pub(super) own: Vec<BranchReport>,
    pub(super) nested: CallReports,
    /// How long the own work is held, if that is shorter than the transaction's remaining time.
    pub(super) join_time: Option<Duration>,
}

impl Enlistment {
    pub(super) fn new(context: Context, number: CallNumber, path: Vec<ParticipantId>) -> Self {
        let call = Arc::new(EnlistedCall {
            nested: Calls::of_handler(context, number.clone(), path),
            number,
            progress: Mutex::default(),
        });
        let participant = None;
        Self { participant, call }
    }

    /// Directs the operations to this participant.
    ///
    /// A call that returns to a participant is refused. It may have reached another of its processes, where
    /// it would wait for the locks of its own transaction.
    pub(super) fn enter(&mut self, participant: &Participant) -> Result<(), JoinError> {
        self.participant = Some(participant.clone());
        let (name, path) = (participant.name(), self.call.nested.path());
        if !path.contains(name) {
            return Ok(());
        }
        let cycle: Vec<_> = path.iter().chain([name]).map(ParticipantId::as_str).collect();
        Err(self.fail(format!("the calls form a cycle: {}", cycle.join(" -> "))))
    }

    /// The enlistment of this call, if it belongs to a transaction.
    pub fn find<T>(request: &tonic::Request<T>) -> Option<&Self> {
        request.extensions().get()
    }

    /// The enlistment of this call.
    ///
    /// # Errors
    ///
    /// A status for the caller, if the call belongs to no transaction.
    pub fn of<T>(request: &tonic::Request<T>) -> Result<&Self, Status> {
        Self::find(request).ok_or_else(outside_of_transaction)
    }

    /// The transaction that the incoming call belongs to.
    pub fn transaction(&self) -> TransactionId {
        self.context().transaction
    }

    /// The transaction context that the caller sent.
    pub fn context(&self) -> &Context {
        self.call.nested.context()
    }

    pub(super) fn number(&self) -> &CallNumber {
        &self.call.number
    }

    /// A channel whose calls to other services belong to the transaction, as with
    /// [`InteractiveTransaction::channel`](unanimo_client::InteractiveTransaction::channel).
    ///
    /// The reply of this handler reports what those calls have joined, so await them first. If one of them
    /// is lost, or fails after it has joined, the transaction aborts, whatever the handler replies. Calls nest
    /// at most 16 deep, and a call that returns to a participant on its way is refused.
    pub fn channel<S>(&self, inner: S) -> TransactionChannel<S> {
        self.layer().layer(inner)
    }

    /// As [`channel`](Self::channel), as a tower layer.
    pub fn layer(&self) -> TransactionLayer {
        let participant = self.participant.as_ref().map(Participant::name);
        TransactionLayer::new(&self.call.nested, participant.cloned())
    }

    /// As [`channel`](Self::channel), for a request of reqwest.
    ///
    /// # Errors
    ///
    /// [`SendError`](crate::SendError) if there is no reply. It converts into a [`JoinError`], as the errors of
    /// reqwest do.
    #[cfg(feature = "reqwest")]
    pub async fn send(
        &self,
        request: reqwest::RequestBuilder,
    ) -> Result<reqwest::Response, crate::SendError<reqwest::Error>> {
        self.layer().send(request).await
    }

    /// Passes an operation to the resource manager, and holds its effects for the transaction. Await it
    /// before the handler returns, because the reply's headers report the operation's result.
    ///
    /// # Errors
    ///
    /// [`JoinError`], which shows whether the transaction is unchanged. It converts into a status for the
    /// caller.
    pub async fn join(&self, operation: Bytes) -> Result<(), JoinError> {
        let Some(participant) = &self.participant else {
            return Err(self.fail("the service joins an operation, but its JoinLayer has no participant"));
        };
        let (context, earlier) = match self.begin_operation(participant) {
            Ok(begun) => begun,
            Err(error) => {
                self.note_error(participant, &error);
                let refused = Err(error);
                participant.count_join(&refused);
                return refused;
            }
        };
        let is_numbered = !mutants::is_on(Mutant::F4);
        let joined = participant
            .join_call(&context, is_numbered.then_some(earlier), operation)
            .await;
        let state = match &joined {
            Ok(()) => BranchState::Joined,
            Err(error) => self.note_error(participant, error),
        };
        let mut progress = self.lock();
        let branch = progress.at(participant);
        branch.is_joining = false;
        branch.operations += u32::from(joined.is_ok() && is_numbered);
        branch.state = branch.state.max(state);
        joined
    }

    /// Notes that an operation is running. Returns its context, and what the call has joined before it.
    fn begin_operation(&self, participant: &Participant) -> Result<(Context, CallWork), JoinError> {
        let context = self
            .call
            .nested
            .current_context()
            .map_err(JoinError::BadContext)?;
        let mut progress = self.lock();
        if progress.closed {
            return Err(JoinError::TooLate);
        }
        let branch = progress.at(participant);
        // The branch would take a second operation with the same index for a copy of the call.
        if std::mem::replace(&mut branch.is_joining, true) {
            return Err(JoinError::Busy);
        }
        Ok((context, self.call.work(branch.operations)))
    }

    /// Keeps the cause of a failed operation for the reply, whichever status the handler chooses. Returns the
    /// state in which the operation leaves the branch.
    fn note_error(&self, participant: &Participant, error: &JoinError) -> BranchState {
        let (participant, reason) = (participant.name().clone(), error.reason());
        self.call.nested.with_reports(|reports| {
            if error.changed_nothing() {
                reports.note_setback(reason.with_text(format!("{participant}: {reason}")));
                return BranchState::Untouched;
            }
            reports.note_doom(Doom::Refused { participant, reason });
            BranchState::Refused
        })
    }

    /// Dooms the transaction because of a defect in the service, and returns the error for the caller.
    fn fail(&self, text: impl Into<String>) -> JoinError {
        let reason = Reason::failed(text);
        let doom = self.doom(reason.clone());
        self.call.nested.with_reports(|reports| reports.note_doom(doom));
        JoinError::Refused { reason }
    }

    pub(super) fn doom(&self, reason: Reason) -> Doom {
        let call = self.number().clone();
        Doom::InCall { call, reason }
    }

    /// Refuses further operations and nested calls.
    pub(super) fn close(&self) -> CallResult {
        let mut progress = self.lock();
        progress.closed = true;
        if let Some(participant) = self.participant.as_ref().filter(|_| progress.branches.is_empty()) {
            progress.at(participant);
        }
        let (mut nested, calls_in_flight) = self.call.nested.end();
        if calls_in_flight > 0 {
            let text =
                format!("the handler replied with {calls_in_flight} of its calls in flight; await them");
            nested.note_doom(self.doom(Reason::failed(text)));
        }
        let mut own = Vec::new();
        for (name, branch) in &mut progress.branches {
            if branch.is_joining {
                branch.state = BranchState::Refused;
                nested.note_doom(Doom::Refused {
                    participant: name.clone(),
                    reason: Reason::new(Cause::WorkLost, "it was still running when its handler replied"),
                });
            }
            let work = self.call.work(branch.operations);
            own.push(branch.participant.report(self.transaction(), branch.state, work));
        }
        let joined = progress
            .branches
            .values()
            .filter(|branch| branch.state == BranchState::Joined);
        let join_time = joined.map(|branch| branch.participant.max_join_time()).min();
        CallResult {
            own,
            nested,
            join_time: join_time.filter(|time| *time < self.context().remaining),
        }
    }

    fn lock(&self) -> MutexGuard<'_, CallProgress> {
        self.call.progress.lock()
    }
}

fn outside_of_transaction() -> Status {
    let message = format!(
        "the call belongs to no transaction: it has no {CONTEXT_KEY}, or the service has no JoinLayer; nothing was done"
    );
    refusal(ErrorReason::BadContext, message)
}

#[cfg(feature = "axum")]
mod extractor {
    use std::convert::Infallible;

    use axum_core::extract::{FromRequestParts, OptionalFromRequestParts};
    use axum_core::response::Response;
    use http::request::Parts;

    use super::{Enlistment, outside_of_transaction};
    use crate::server::problem::Problem;

    impl<S: Sync> FromRequestParts<S> for Enlistment {
        type Rejection = Response;

        async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, Response> {
            let found = request.extensions.get().cloned();
            found.ok_or_else(|| Problem::of_request(&outside_of_transaction()).into_http())
        }
    }

    impl<S: Sync> OptionalFromRequestParts<S> for Enlistment {
        type Rejection = Infallible;

        async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Option<Self>, Infallible> {
            Ok(request.extensions.get().cloned())
        }
    }
}
