//! Folds the replies to the calls of an interactive transaction into its members, their receipts, and a doom.
//!
//! Three parties do this. An initiator folds the replies to its calls, and commits with the result. A node
//! does it for an initiator that only collects the values of `unanimo-branch`. A service folds the replies to
//! the calls that its handler makes, and [passes the result on](CallReports::to_reply) in its own reply. So
//! the initiator learns of every branch, however deep the call that joined it.
//!
//! If a proxy repeats a call, its handler runs twice, and both runs make a call 3.1. The initiator sees the
//! reply of one run, which lists only what the calls of that run have joined. A branch takes 3.1 once, so
//! work of the other run either makes a call of this run fail, or is missing from the receipt, or lies at a
//! participant that is no member. In no case does it commit (R9).

use std::collections::{BTreeMap, BTreeSet};

use http::{HeaderMap, StatusCode};
use tonic::Code;
use unanimo_core::mutants::{self, Mutant};
use unanimo_core::ticket::Claim;
use unanimo_core::{
    CallNumber, Cause, ClusterId, Generation, Members, Operations, ParticipantId, Reason, Receipt, Receipts,
    TransactionId,
};

use crate::call_summary::{CallSummary, Finding};
use crate::context::{report_values, split_reports};
use crate::ticket_reports::{StatusReport, TicketReport};
use crate::{BRANCH_KEY, BranchReport, BranchState, Doom};

/// A shorter report is malformed: it has no room for a transaction's id and a tag.
const MIN_REPORT_BYTES: usize = 48;

/// What the replies so far say about one transaction.
#[derive(Clone, Debug)]
pub struct CallReports {
    cluster: ClusterId,
    transaction: TransactionId,
    generations: BTreeMap<ParticipantId, Generation>,
    /// The reports that do not say `untouched`.
    work: Vec<BranchReport>,
    tickets: Vec<TicketReport>,
    /// The participants of the tickets.
    agents: BTreeSet<ParticipantId>,
    setback: Option<Reason>,
    doom: Option<Doom>,
}

/// The status of a reply that is an error of HTTP or gRPC.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ErrorStatus {
    text: String,
    cause: Cause,
}

impl ErrorStatus {
    /// None if the call has succeeded so far.
    fn of(status: StatusCode, headers: &HeaderMap) -> Option<Self> {
        if status.is_client_error() || status.is_server_error() {
            let cause = match status.as_u16() {
                408 | 429 | 502..=504 => Cause::Busy,
                // An expired token, or a version of the service that does not understand the call.
                401 | 405 | 415 => Cause::Failed,
                400..500 => Cause::Refused,
                _ => Cause::Failed,
            };
            let text = format!("HTTP status {status}");
            return Some(Self { text, cause });
        }
        let code = Code::from_bytes(headers.get("grpc-status")?.as_bytes());
        let cause = match code {
            Code::Ok => return None,
            Code::Unavailable
            | Code::ResourceExhausted
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::Cancelled => Cause::Busy,
            Code::Unknown | Code::Internal | Code::DataLoss | Code::Unimplemented | Code::Unauthenticated => {
                Cause::Failed
            }
            _ => Cause::Refused,
        };
        let text = format!("gRPC status {code:?}");
        Some(Self { text, cause })
    }
}

/// The call that a report is about, or the report's defect.
type Noted = Result<CallNumber, String>;

/// The errors of a reply, and of the nested calls that an SDK has reported in it.
struct Statuses<'a> {
    own: Option<&'a ErrorStatus>,
    /// By the parts of the call's number.
    nested: BTreeMap<&'a [u32], ErrorStatus>,
}

impl<'a> Statuses<'a> {
    fn new(own: Option<&'a ErrorStatus>, nested: &'a [StatusReport]) -> Self {
        let error = |report: &'a StatusReport| {
            Some((
                report.call.parts(),
                ErrorStatus::of(report.status?, &HeaderMap::new())?,
            ))
        };
        let nested = nested.iter().filter_map(error).collect();
        Self { own, nested }
    }

    /// The error of the innermost reply that has carried a report about this call.
    fn error_of(&self, call: &CallNumber) -> Option<&ErrorStatus> {
        let parts = call.parts();
        let mut around = (1..=parts.len()).rev().map(|length| &parts[..length]);
        around.find_map(|outer| self.nested.get(outer)).or(self.own)
    }
}

fn form(report: &str) -> &str {
    report.split(';').next().unwrap_or_default()
}

impl CallReports {
    /// The limit for the reports on branches in one reply. With its summaries the header then still fits the
    /// 16 KiB that HTTP libraries commonly accept.
    pub const MAX_REPLY_BYTES: usize = 8 * 1024;

    /// The state before the first reply.
    pub fn new(cluster: ClusterId, transaction: TransactionId) -> Self {
        Self {
            cluster,
            transaction,
            generations: BTreeMap::new(),
            work: Vec::new(),
            tickets: Vec::new(),
            agents: BTreeSet::new(),
            setback: None,
            doom: None,
        }
    }

    /// Notes the reply to a call.
    pub fn note_reply(&mut self, call: &CallNumber, status: StatusCode, headers: &HeaderMap) {
        let error = ErrorStatus::of(status, headers);
        self.note_reports(Some(call), report_values(headers), error.as_ref());
    }

    /// Notes the trailers of a reply, where gRPC has its status once the headers are sent.
    pub fn note_trailers(&mut self, call: &CallNumber, trailers: &HeaderMap) {
        let Some(error) = ErrorStatus::of(StatusCode::OK, trailers) else {
            return;
        };
        let reason = Reason::new(error.cause, format!("call {call} ended with {}", error.text));
        let is_of_call = |report: &BranchReport| report.work.call.is_within(call);
        let has_ticket = self.tickets.iter().any(|report| report.call.is_within(call));
        match has_ticket || self.work.iter().any(is_of_call) {
            true => self.note_doom(Doom::InCall {
                call: call.clone(),
                reason,
            }),
            false => self.note_setback(reason),
        }
    }

    /// Notes values of `unanimo-branch` that an initiator has collected from its replies. Only the initiator
    /// knows whether a call had no reply, or an error status.
    ///
    /// # Errors
    ///
    /// The problem, if there is no value, or if one is malformed or about another transaction. The transaction
    /// is then doomed, too.
    pub fn note_values<'a>(&mut self, values: impl IntoIterator<Item = &'a str>) -> Result<(), String> {
        self.note_reports(None, values, None).map_or(Ok(()), Err)
    }

    /// Returns the first problem with the reports. The valid ones count all the same, so that the abort
    /// reaches their participants.
    fn note_reports<'a>(
        &mut self,
        call: Option<&CallNumber>,
        values: impl IntoIterator<Item = &'a str>,
        error: Option<&ErrorStatus>,
    ) -> Option<String> {
        // Only the first defect is reported, so a value of mere commas need not cost an error for each byte.
        let mut has_short = false;
        let counts =
            |report: &&str| report.len() >= MIN_REPORT_BYTES || !std::mem::replace(&mut has_short, true);
        let mut reports: Vec<_> = split_reports(values).filter(counts).collect();
        let mut problem = reports.is_empty().then(|| format!("{BRANCH_KEY} is missing"));
        let mut nested = Vec::new();
        for report in reports.extract_if(.., |report| form(report) == StatusReport::FORM) {
            match self.parse_status(call, report) {
                Ok(status) => nested.push(status),
                Err(error) => problem = problem.or(Some(error)),
            }
        }
        let statuses = Statuses::new(error, &nested);
        // The summaries come first, because they know the cause.
        reports.sort_by_key(|report| !CallSummary::is_form_of(report));
        let mut named = BTreeSet::new();
        for report in reports {
            let noted = match form(report) {
                TicketReport::FORM => self.note_ticket(call, report, &statuses),
                _ if CallSummary::is_form_of(report) => self.note_summary(call, report, &statuses),
                _ => self.note_branch(call, report, &statuses),
            };
            match noted {
                Ok(call) => _ = named.insert(call),
                Err(error) => problem = problem.or(Some(error)),
            }
        }
        for status in &nested {
            self.note_status(status, &named);
        }
        if let Some(problem) = &problem {
            let cause = error.map(|error| error.cause).filter(|cause| cause.may_pass());
            self.note_doom(Doom::Unreported {
                problem: error.map_or(problem.clone(), |error| format!("{problem}; {}", error.text)),
                cause: cause.unwrap_or(Cause::Failed),
            });
        }
        if let (Some(call), Some(error)) = (call, error) {
            self.note_setback(Reason::new(
                error.cause,
                format!("call {call} failed with {}", error.text),
            ));
        }
        problem
    }

    fn parse_status(&self, call: Option<&CallNumber>, report: &str) -> Result<StatusReport, String> {
        let report = StatusReport::from_wire(report).map_err(|error| error.to_string())?;
        self.check_subject(&report.cluster, report.transaction, &report.call, call)?;
        Ok(report)
    }

    /// Judges the reply to a nested call of an SDK. `named` are the calls that the other reports are about.
    fn note_status(&mut self, report: &StatusReport, named: &BTreeSet<CallNumber>) {
        let call = &report.call;
        let Some(status) = report.status else {
            let last_error = format!("call {call} has no reply");
            return self.note_doom(Doom::Unanswered { last_error });
        };
        let error = ErrorStatus::of(status, &HeaderMap::new());
        if !named
            .range(call..)
            .next()
            .is_some_and(|named| named.is_within(call))
        {
            let cause = error
                .as_ref()
                .map(|error| error.cause)
                .filter(|cause| cause.may_pass());
            self.note_doom(Doom::Unreported {
                problem: format!(
                    "{BRANCH_KEY} is missing in the reply to call {call}, with HTTP status {status}"
                ),
                cause: cause.unwrap_or(Cause::Failed),
            });
        }
        if let Some(ErrorStatus { text, cause }) = error {
            self.note_setback(Reason::new(cause, format!("call {call} failed with {text}")));
        }
    }

    fn note_ticket(&mut self, call: Option<&CallNumber>, report: &str, statuses: &Statuses<'_>) -> Noted {
        let report = TicketReport::from_wire(report).map_err(|error| error.to_string())?;
        self.check_subject(&report.cluster, report.ticket.transaction(), &report.call, call)?;
        if let Some(error) = statuses.error_of(&report.call) {
            self.note_doom(Doom::Failed {
                participant: report.participant.clone(),
                status: error.text.clone(),
                cause: error.cause,
            });
        }
        let named = report.call.clone();
        self.add_ticket(report);
        self.explain_own_lock();
        Ok(named)
    }

    fn add_ticket(&mut self, report: TicketReport) {
        self.agents.insert(report.participant.clone());
        self.tickets.push(report);
    }

    /// A call that is busy at a database in which the transaction has a ticket has probably waited for that
    /// ticket's locks, and would do so in every attempt.
    fn explain_own_lock(&mut self) {
        if let Some(Doom::Refused { participant, reason }) = &mut self.doom
            && reason.cause() == Cause::Busy
            && self.agents.contains(participant)
        {
            *reason = Reason::failed(format!(
                "another call of the same transaction holds locks in this database, and each call is an SQL transaction of \
                 its own: change a row in one call only ({})",
                reason.text()
            ));
        }
    }

    fn note_summary(&mut self, call: Option<&CallNumber>, report: &str, statuses: &Statuses<'_>) -> Noted {
        let implied = |call: &CallNumber| statuses.error_of(call).map(|error| error.cause);
        let summary = CallSummary::from_wire(report, implied).map_err(|error| error.to_string())?;
        self.check_subject(&summary.cluster, summary.transaction, &summary.call, call)?;
        match summary.finding {
            Finding::Nothing => {}
            Finding::Setback(reason) => self.note_setback(reason),
            Finding::Doom(Some(participant), reason) => self.note_doom(Doom::Refused { participant, reason }),
            Finding::Doom(None, reason) => self.note_doom(Doom::InCall {
                call: summary.call.clone(),
                reason,
            }),
        }
        self.explain_own_lock();
        Ok(summary.call)
    }

    fn note_branch(&mut self, call: Option<&CallNumber>, report: &str, statuses: &Statuses<'_>) -> Noted {
        let report = BranchReport::from_wire(report).map_err(|error| error.to_string())?;
        let named = report.work.call.clone();
        self.check_subject(&report.cluster, report.transaction, &named, call)?;
        let participant = report.participant.clone();
        let known = self.generations.get(&participant);
        let doom = match report.state {
            // Joined work is kept only in memory, so a new generation has lost it.
            _ if known.is_some_and(|known| *known != report.generation) => {
                Some(Doom::Restarted { participant })
            }
            BranchState::Untouched => None,
            BranchState::Refused => Some(Doom::Refused {
                participant,
                reason: Reason::failed("it failed or its outcome is unknown, and the reply names no cause"),
            }),
            BranchState::Joined => statuses.error_of(&named).map(|error| Doom::Failed {
                participant,
                status: error.text.clone(),
                cause: error.cause,
            }),
        };
        if let Some(doom) = doom {
            self.note_doom(doom);
        }
        if report.state != BranchState::Untouched {
            self.generations
                .insert(report.participant.clone(), report.generation);
            self.work.push(report);
        }
        Ok(named)
    }

    /// Checks that a report is about this transaction, and about `call` or a call on its behalf.
    fn check_subject(
        &self,
        cluster: &ClusterId,
        transaction: TransactionId,
        named: &CallNumber,
        call: Option<&CallNumber>,
    ) -> Result<(), String> {
        if (cluster, transaction) != (&self.cluster, self.transaction) {
            return Err(format!(
                "the report names transaction {transaction} of cluster {cluster}"
            ));
        }
        match call {
            Some(call) if !named.is_within(call) => {
                Err(format!("the report names call {named} instead of {call}"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Notes that the transaction can only be aborted. The first reason stays: later ones often follow from
    /// it.
    pub fn note_doom(&mut self, doom: Doom) {
        self.doom.get_or_insert(doom);
    }

    /// Notes a failure that has left the transaction unchanged. A service's refusal is none: it is an answer.
    pub fn note_setback(&mut self, reason: Reason) {
        if self.doom.is_none() && reason.cause() != Cause::Refused {
            self.setback.get_or_insert(reason);
        }
    }

    /// The participants that may hold work.
    pub fn members(&self) -> Members {
        self.generations.keys().chain(&self.agents).cloned().collect()
    }

    /// The claim for each member that has tickets.
    pub fn operations(&self) -> Operations {
        let mut claims = BTreeMap::<_, Claim>::new();
        for report in &self.tickets {
            claims
                .entry(&report.participant)
                .or_default()
                .tickets
                .insert(report.ticket.clone());
        }
        claims
            .into_iter()
            .map(|(agent, claim)| (agent.clone(), claim.to_operation()))
            .collect()
    }

    /// What each member must hold.
    pub fn receipts(&self) -> Receipts {
        let mut receipts = Receipts::new();
        for report in self.work.iter().filter(|report| report.work.operations > 0) {
            let receipt = receipts.entry(report.participant.clone());
            let receipt = receipt.or_insert_with(|| Receipt::new(report.generation));
            receipt
                .calls
                .insert(report.work.call.clone(), report.work.operations);
        }
        receipts
    }

    /// Why the transaction can only be aborted. None if it may commit.
    pub fn doom(&self) -> Option<&Doom> {
        self.doom.as_ref()
    }

    /// The first failure that came before any doom and left the transaction unchanged, such as a call to a
    /// service that is restarting. The transaction may commit without that call. But a refusal may be a mere
    /// consequence of the failure, so it must not become the answer under a key.
    pub fn setback(&self) -> Option<&Reason> {
        self.setback.as_ref()
    }

    /// Why the transaction aborts, and the participant whose operation did not join, if that is the reason.
    /// `own_refusal` is the initiator's. None if nothing has failed.
    ///
    /// Only a reason with the cause `Refused` is an answer for a key. An accident comes first, because a
    /// refusal may be its consequence. A status such as 404 is no answer unless the initiator makes it one.
    pub fn blame(&self, own_refusal: Option<Reason>) -> Option<(Option<ParticipantId>, Reason)> {
        if let Some(setback) = &self.setback {
            return Some((None, setback.clone()));
        }
        let is_accident = self
            .doom
            .as_ref()
            .is_some_and(|doom| doom.cause() != Cause::Refused);
        if let Some(refusal) = own_refusal.filter(|_| !is_accident) {
            return Some((None, refusal));
        }
        Some(match self.doom.as_ref()? {
            Doom::Refused { participant, reason } => (Some(participant.clone()), reason.clone()),
            // The typed refusal of a service that has not joined.
            Doom::InCall { reason, .. } if reason.value().is_some() => (None, reason.clone()),
            doom if is_accident => (None, Reason::new(doom.cause(), doom.to_string())),
            doom => (None, Reason::failed(doom.to_string())),
        })
    }

    /// Whether this is a report of work in the transaction that no noted reply had.
    pub fn lacks(&self, report: &BranchReport) -> bool {
        let is_ours = (&report.cluster, report.transaction) == (&self.cluster, self.transaction);
        is_ours && report.state != BranchState::Untouched && !self.work.contains(report)
    }

    /// Notes the reply of a handler, which may be that of an SDK to which the handler has passed the context by
    /// other means. The initiator would commit without its tickets, or despite its failure.
    pub fn note_forwarded(&mut self, headers: &HeaderMap) {
        for report in split_reports(report_values(headers)) {
            let call = match (
                TicketReport::from_wire(report),
                CallSummary::from_wire(report, |_| None),
            ) {
                (Ok(ticket), _)
                    if ticket.ticket.transaction() == self.transaction && !self.tickets.contains(&ticket) =>
                {
                    self.add_ticket(ticket.clone());
                    ticket.call
                }
                (_, Ok(summary))
                    if summary.transaction == self.transaction
                        && matches!(summary.finding, Finding::Doom(..)) =>
                {
                    summary.call
                }
                _ => continue,
            };
            let reason = Reason::failed(
                "a handler has passed the context on by itself: make the call through its enlistment",
            );
            self.note_doom(Doom::InCall { call, reason });
        }
    }

    /// Whether a caller has to see the reply of a handler with these calls and `own` branches.
    pub fn has_effect(&self, own: &[BranchReport]) -> bool {
        let mut reports = own.iter().chain(&self.work);
        self.doom.is_some()
            || !self.tickets.is_empty()
            || reports.any(|report| report.state != BranchState::Untouched)
    }

    /// The value of `unanimo-branch` for the reply to `call`, whose handler has made the calls that are noted
    /// here. `own` are the reports on the service's own branches, none if it is no participant.
    ///
    /// All reports are in one value, because some libraries return only the first of several.
    pub fn to_reply(&self, call: &CallNumber, own: &[BranchReport]) -> String {
        let nested = if mutants::is_on(Mutant::F6) {
            &[][..]
        } else {
            &self.work[..]
        };
        let mut reports: Vec<_> = own.iter().chain(nested).cloned().collect();
        if reports
            .iter()
            .any(|report| report.state != BranchState::Untouched)
        {
            reports.retain(|report| report.state != BranchState::Untouched);
        }
        let (mut values, excess) = within_limit(call, &reports, &self.tickets);
        let setback = self
            .setback
            .clone()
            .map(|reason| (call.clone(), Finding::Setback(reason)));
        let doom = self.doom.as_ref().or(excess.as_ref());
        let mut findings: Vec<_> = setback.into_iter().collect();
        findings.extend(doom.map(|doom| CallSummary::describe(call, doom)));
        if values.is_empty() && findings.is_empty() {
            findings.push((call.clone(), Finding::Nothing));
        }
        values.extend(findings.into_iter().map(|(call, finding)| {
            let summary = CallSummary {
                cluster: self.cluster.clone(),
                transaction: self.transaction,
                call,
                finding,
            };
            summary.to_wire()
        }));
        values.join(",")
    }
}

/// Encodes the reports for the reply to `call`. If they exceed the limit, returns a doom, and one report for
/// each participant that fits, so that the abort reaches it.
fn within_limit(
    call: &CallNumber,
    branches: &[BranchReport],
    tickets: &[TicketReport],
) -> (Vec<String>, Option<Doom>) {
    let limit = CallReports::MAX_REPLY_BYTES;
    let branches = branches
        .iter()
        .map(|report| (&report.participant, report.to_wire()));
    let tickets = tickets
        .iter()
        .map(|report| (&report.participant, report.to_wire()));
    let (reports, values): (Vec<_>, Vec<_>) = branches.chain(tickets).unzip();
    let bytes: usize = values.iter().map(|value| value.len() + 1).sum();
    if bytes <= limit {
        return (values, None);
    }
    let (mut named, mut kept_bytes) = (BTreeSet::new(), 0);
    let firsts = reports
        .iter()
        .zip(values)
        .filter(|(participant, _)| named.insert(*participant));
    let kept = firsts.map(|(_, value)| value).take_while(|value| {
        kept_bytes += value.len() + 1;
        kept_bytes <= limit
    });
    let text = format!(
        "the {} reports of its reply have {bytes} bytes, the limit is {limit}; make fewer nested calls",
        reports.len()
    );
    let doom = Doom::InCall {
        call: call.clone(),
        reason: Reason::failed(text),
    };
    (kept.collect(), Some(doom))
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;
    use crate::CallWork;

    fn new() -> CallReports {
        let transaction = TransactionId::new(Timestamp::from_unix_ms(1), 7);
        CallReports::new("shop".parse().unwrap(), transaction)
    }

    fn report(participant: &str, call: &str, state: BranchState) -> BranchReport {
        BranchReport {
            cluster: new().cluster,
            transaction: new().transaction,
            participant: participant.parse().unwrap(),
            generation: Generation(1),
            state,
            work: CallWork {
                call: call.parse().unwrap(),
                operations: u32::from(state == BranchState::Joined),
            },
        }
    }

    fn joined(participant: &str, call: &str) -> String {
        report(participant, call, BranchState::Joined).to_wire()
    }

    fn note(reports: &mut CallReports, call: &str, status: u16, value: &str) {
        let mut headers = HeaderMap::new();
        if !value.is_empty() {
            headers.insert(BRANCH_KEY, value.parse().unwrap());
        }
        reports.note_reply(&call.parse().unwrap(), status.try_into().unwrap(), &headers);
    }

    /// What a node learns from the reply to call 3, whose handler is no participant.
    fn passed_on(handler: &CallReports) -> CallReports {
        let mut initiator = new();
        let reply = handler.to_reply(&CallNumber::new(3), &[]);
        assert!(reply.len() < 14 * 1024 && reply.is_ascii(), "{reply}");
        initiator.note_values([reply.as_str()]).unwrap();
        initiator
    }

    #[test]
    fn nested_work_reaches_the_receipts() {
        let mut handler = new();
        assert!(passed_on(&handler).members().is_empty());
        note(
            &mut handler,
            "3.1",
            200,
            &format!("{}, {}", joined("a", "3.1"), joined("b", "3.1.1")),
        );
        note(&mut handler, "3.2", 200, &joined("b", "3.2"));
        let initiator = passed_on(&handler);
        let calls = |receipt: &Receipt| receipt.calls.keys().map(ToString::to_string).collect::<Vec<_>>();
        let calls: Vec<_> = initiator.receipts().values().map(calls).collect();
        assert_eq!(calls, [vec!["3.1"], vec!["3.1.1", "3.2"]]);
        assert_eq!((initiator.members().len(), initiator.doom()), (2, None));
    }

    #[test]
    fn the_cause_of_a_failed_nested_call_reaches_the_initiator() {
        use Cause::{Busy, Failed, Refused};
        let untouched = report("a", "3.1", BranchState::Untouched).to_wire();
        let refused = report("a", "3.1", BranchState::Refused).to_wire();
        for (status, value, doom, setback) in [
            (200, untouched.clone(), None, None),
            (404, untouched.clone(), None, None),
            (503, untouched.clone(), None, Some(Busy)),
            (500, untouched, None, Some(Failed)),
            (500, joined("a", "3.1"), Some(Failed), None),
            (503, joined("a", "3.1"), Some(Busy), None),
            (409, joined("a", "3.1"), Some(Refused), None),
            (409, refused, Some(Failed), None),
            (502, String::new(), Some(Busy), None),
            (404, String::new(), Some(Failed), None),
            (200, joined("a", "3.2"), Some(Failed), None),
            (
                200,
                format!("{},4;later;form", joined("a", "3.1")),
                Some(Failed),
                None,
            ),
        ] {
            let mut handler = new();
            note(&mut handler, "3.1", status, &value);
            let initiator = passed_on(&handler);
            let found = (
                initiator.doom().map(Doom::cause),
                initiator.setback().map(Reason::cause),
            );
            assert_eq!(found, (doom, setback), "{status} {value}");
        }
    }

    #[test]
    fn a_typed_refusal_is_passed_on_whole_or_not_at_all() {
        let refusal = |reason| Doom::Refused {
            participant: "a".parse().unwrap(),
            reason,
        };
        let pass = |reason| {
            let mut handler = new();
            handler.note_setback(Reason::busy("é".repeat(1000)));
            handler.note_doom(refusal(reason));
            passed_on(&handler).doom.unwrap()
        };
        let small = Reason::refuse(["a; b, 100%", "é"]);
        assert_eq!(pass(small.clone()), refusal(small));
        let largest = Reason::refuse(";".repeat(510));
        assert!(
            matches!(pass(largest.clone()), Doom::Refused { reason, .. } if reason.value() == largest.value())
        );
        let larger = pass(Reason::refuse(";".repeat(511)));
        assert!(matches!(larger, Doom::InCall { .. }), "{larger}");
    }

    #[test]
    fn too_many_reports_doom_the_transaction_and_still_name_the_members() {
        let mut handler = new();
        for number in 1..=200 {
            let call = format!("3.{number}");
            note(
                &mut handler,
                &call,
                200,
                &joined(if number < 200 { "a" } else { "b" }, &call),
            );
        }
        let initiator = passed_on(&handler);
        let doom = initiator.doom().unwrap().to_string();
        assert!(
            doom.contains("200 reports") && doom.contains("limit is 8192"),
            "{doom}"
        );
        assert_eq!(initiator.members(), handler.members());
    }

    #[test]
    fn a_node_gets_the_problem_of_a_value() {
        let foreign = BranchReport {
            cluster: "other".parse().unwrap(),
            ..report("a", "1", BranchState::Joined)
        };
        for values in [vec![], vec![""], vec!["3;x"], vec![&foreign.to_wire()]] {
            let mut reports = new();
            assert!(reports.note_values(values).is_err() && reports.doom().is_some());
        }
    }
}
