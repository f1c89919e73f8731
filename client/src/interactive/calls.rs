//! The calls that an initiator, or the handler of one call, makes within a transaction.
//!
//! Each call gets the transaction's context and the next number, and counts as in flight until its reply is
//! noted. What the replies mean is the business of [`CallReports`].

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, Response};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tonic::Status;
use unanimo_core::{CallNumber, ParticipantId, Reason, TransactionId, error_chain};
use unanimo_proto::{
    BadContext, BranchReport, CALL_KEY, CONTEXT_KEY, CallReports, Context, Doom, JOIN_LIMIT_KEY, PATH_KEY,
};
use unanimo_trace::{Span, TraceContext};
use unanimo_transport::never_sent;

use super::ReplyBody;
use crate::attempts::MAX_TIMEOUT;
use crate::warnings::Warnings;

/// The calls of one caller.
pub struct Calls {
    /// The context at the time `began`.
    context: Context,
    began: Instant,
    caller: Caller,
    progress: Mutex<Progress>,
}

enum Caller {
    Initiator {
        warnings: Arc<Warnings>,
    },
    Handler {
        /// The call that the handler answers.
        call: CallNumber,
        /// The participants whose handlers wait for that call.
        path: Vec<ParticipantId>,
    },
}

struct Progress {
    reports: CallReports,
    /// The limit that ends first. None if all participants keep their work until the transaction's deadline.
    earliest_limit: Option<JoinLimit>,
    calls_begun: u32,
    calls_in_flight: usize,
    /// The commit, the abort or the handler's reply has begun; further calls are refused.
    ended: bool,
}

/// A participant's time limit for holding its unprepared work, when that limit ends before the transaction's
/// deadline.
struct JoinLimit {
    participant: ParticipantId,
    time: Duration,
    ends: Instant,
}

impl Calls {
    pub(super) fn of_initiator(context: Context, warnings: Arc<Warnings>) -> Arc<Self> {
        Self::new(context, Caller::Initiator { warnings })
    }

    /// The calls of the handler of `call`, which has just arrived with this context and path.
    pub fn of_handler(context: Context, call: CallNumber, path: Vec<ParticipantId>) -> Arc<Self> {
        Self::new(context, Caller::Handler { call, path })
    }

    fn new(context: Context, caller: Caller) -> Arc<Self> {
        let progress = Progress {
            reports: CallReports::new(context.cluster.clone(), context.transaction),
            earliest_limit: None,
            calls_begun: 0,
            calls_in_flight: 0,
            ended: false,
        };
        Arc::new(Self {
            context,
            began: Instant::now(),
            caller,
            progress: Mutex::new(progress),
        })
    }

    /// The context as it was at the start.
    pub fn context(&self) -> &Context {
        &self.context
    }

    pub(super) fn transaction(&self) -> TransactionId {
        self.context.transaction
    }

    /// The participants whose handlers wait for this caller.
    pub fn path(&self) -> &[ParticipantId] {
        match &self.caller {
            Caller::Initiator { .. } => &[],
            Caller::Handler { path, .. } => path,
        }
    }

    /// The time until the deadline. None once it has passed: the context carries whole milliseconds, and 0
    /// means the same.
    pub(super) fn remaining(&self) -> Option<Duration> {
        let remaining = self
            .context
            .remaining
            .min(MAX_TIMEOUT)
            .saturating_sub(self.began.elapsed());
        (remaining >= Duration::from_millis(1)).then_some(remaining)
    }

    /// The context with the time that remains now.
    pub fn current_context(&self) -> Result<Context, BadContext> {
        let transaction = self.transaction();
        Ok(Context {
            remaining: self.remaining().ok_or(BadContext::Expired { transaction })?,
            ..self.context.clone()
        })
    }

    /// Reads or changes what is known so far.
    pub fn with_reports<T>(&self, access: impl FnOnce(&mut CallReports) -> T) -> T {
        access(&mut self.lock().reports)
    }

    /// Refuses further calls. Returns what is known, and the number of calls in flight.
    pub fn end(&self) -> (CallReports, usize) {
        let mut progress = self.lock();
        progress.ended = true;
        let expired = progress
            .earliest_limit
            .take_if(|limit| limit.ends <= Instant::now());
        if let Some(limit) = expired {
            progress.reports.note_doom(Doom::WorkReleased {
                participant: limit.participant,
                held: limit.time,
            });
        }
        if self.remaining().is_none() {
            progress.reports.note_doom(Doom::DeadlinePassed);
        }
        (progress.reports.clone(), progress.calls_in_flight)
    }

    /// Registers a call as in flight, and adds the transaction's headers. `participant` is the one whose
    /// handler makes the call. After an error the call must not be sent.
    pub(super) fn begin(
        self: &Arc<Self>,
        participant: Option<&ParticipantId>,
        headers: &mut HeaderMap,
    ) -> Result<CallGuard, Status> {
        let mut progress = self.lock();
        let context = self.current_context();
        let context = context.inspect_err(|_| progress.reports.note_doom(Doom::DeadlinePassed))?;
        let number = self.next_number(&mut progress);
        let number =
            number.map_err(|why| Status::failed_precondition(format!("{why}; the call was not sent")))?;
        progress.calls_in_flight += 1;
        drop(progress);

        headers.insert(CONTEXT_KEY, header_value(context.to_wire()));
        headers.remove(PATH_KEY);
        headers.insert(CALL_KEY, header_value(number.to_string()));
        let path: Vec<_> = self
            .path()
            .iter()
            .chain(participant)
            .map(ParticipantId::as_str)
            .collect();
        if !path.is_empty() {
            headers.insert(PATH_KEY, header_value(path.join(",")));
        }
        continue_trace(headers);
        Ok(CallGuard {
            calls: Arc::clone(self),
            number,
            called: Instant::now(),
            has_ended: false,
        })
    }

    /// The number of a new call, or why there can be none.
    fn next_number(&self, progress: &mut Progress) -> Result<CallNumber, String> {
        progress.calls_begun += 1;
        let outer = match (&self.caller, progress.ended) {
            (Caller::Initiator { .. }, false) => return Ok(CallNumber::new(progress.calls_begun)),
            (Caller::Initiator { .. }, true) => {
                return Err("the commit or abort of the transaction has begun".to_owned());
            }
            (Caller::Handler { .. }, true) => return Err("the handler has already replied".to_owned()),
            (Caller::Handler { call, .. }, false) => call,
        };
        // This ends a recursion in which each handler ignores the errors of its calls.
        if let Some(doom) = progress.reports.doom() {
            return Err(format!("the transaction can only be aborted: {doom}"));
        }
        if let Some(number) = outer.nested(progress.calls_begun) {
            return Ok(number);
        }
        let text = format!(
            "calls nest at most {} deep; look for a cycle",
            CallNumber::MAX_PARTS
        );
        let call = outer.clone();
        let reason = Reason::failed(text.clone());
        progress.reports.note_doom(Doom::InCall { call, reason });
        Err(text)
    }

    fn lock(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }
}

/// Drop guard of a call in flight. If it is dropped without a reply, the outcome of the call is unknown.
pub(super) struct CallGuard {
    calls: Arc<Calls>,
    number: CallNumber,
    called: Instant,
    has_ended: bool,
}

impl CallGuard {
    /// Notes the head of a reply, and returns the reply with a body that notes a later failure.
    pub(super) fn note_reply<B>(mut self, reply: Response<B>) -> Response<ReplyBody<B>> {
        self.has_ended = true;
        self.note_join_limit(reply.headers());
        self.calls
            .with_reports(|reports| reports.note_reply(&self.number, reply.status(), reply.headers()));
        reply.map(|body| ReplyBody::new(body, Arc::clone(&self.calls), self.number.clone()))
    }

    pub(super) fn note_error(mut self, error: &(dyn Error + 'static)) {
        self.has_ended = true;
        let (call, last_error) = (&self.number, error_chain(error));
        self.calls.with_reports(|reports| match never_sent(error) {
            true => reports.note_setback(Reason::busy(format!("call {call} was not sent: {last_error}"))),
            false => reports.note_doom(Doom::Unanswered { last_error }),
        });
    }

    /// Dooms the transaction, because the call has gone wrong in a way that a retry would repeat.
    #[cfg(feature = "reqwest")]
    pub(super) fn note_defect(&self, text: String) {
        let (call, reason) = (self.number.clone(), Reason::failed(text));
        self.calls
            .with_reports(|reports| reports.note_doom(Doom::InCall { call, reason }));
    }

    /// The limit only gives an abort a better reason, because a participant that has released its work votes
    /// No. So handlers do not pass it on.
    fn note_join_limit(&self, headers: &HeaderMap) {
        let (Caller::Initiator { warnings }, Some(time)) = (&self.calls.caller, join_limit_of(headers))
        else {
            return;
        };
        let is_direct = |report: &BranchReport| report.work.call == self.number;
        let Some(BranchReport { participant, .. }) = BranchReport::all_in(headers).flatten().find(is_direct)
        else {
            return;
        };
        warnings.log_join_limit(self.calls.transaction(), &participant, time);
        let (mut progress, ends) = (self.calls.lock(), self.called + time);
        if progress
            .earliest_limit
            .as_ref()
            .is_none_or(|limit| ends < limit.ends)
        {
            progress.earliest_limit = Some(JoinLimit {
                participant,
                time,
                ends,
            });
        }
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        let mut progress = self.calls.lock();
        progress.calls_in_flight -= 1;
        if !self.has_ended {
            let last_error = "the caller dropped the call".to_owned();
            progress.reports.note_doom(Doom::Unanswered { last_error });
        }
    }
}

fn header_value(text: String) -> HeaderValue {
    match HeaderValue::try_from(text) {
        Ok(value) => value,
        Err(error) => unreachable!("names, numbers and hexadecimal digits are ASCII: {error}"),
    }
}

/// Adds the current trace context to the headers, unless the application has set one.
fn continue_trace(headers: &mut HeaderMap) {
    if let Some(trace) = Span::current().context()
        && TraceContext::from_headers(headers).is_none()
    {
        trace.write_to(headers);
    }
}

/// How long the participant keeps joined work, if that is shorter than the transaction's remaining time.
fn join_limit_of(headers: &HeaderMap) -> Option<Duration> {
    let milliseconds: u32 = headers.get(JOIN_LIMIT_KEY)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_millis(milliseconds.into()))
}
