//! The participant's driver around [`Branch`].

use std::collections::BTreeMap;
use std::mem::{discriminant, take};
use std::time::Duration;

use unanimo_core::participant::{
    Admission, CommitCall, Watermark, commit_witness, is_notice_due, repeats_yes, vote_witness,
    without_promise,
};
use unanimo_core::table::{Addresses, Witness};
use unanimo_core::{
    AbortReason, Branch, BranchEffect, BranchEffects, BranchInput, BranchPhase, Decision, Finish, Generation,
    JoinAnswer, JoinRequest, Operation, Position, PrepareRequest, Record, RequestHash, Resolution, Timestamp,
    TransactionId, Vote,
};

use super::Driver;
use super::event::{BranchEvent, Event};
use super::journal::Journal;
use super::message::{Envelope, InquiryAnswer, Message};
use super::names::{Member, NodeRun, Process, cluster_id, name};
use super::resource::{Resource, Work, WorkResult};
use super::transcript::record_list;

/// How long joined work is held without a promise.
const JOIN_TIMEOUT: Duration = Duration::from_millis(1000);

/// Whether a participant accepts messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ParticipantState {
    Down,
    /// The participant has restarted, and sends no messages until its start record is durable.
    Recovering,
    Serving,
}

/// A call of a node that waits for its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Call {
    transaction: TransactionId,
    from: NodeRun,
    kind: CallKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum CallKind {
    Prepare(RequestHash),
    Decision,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Participant {
    pub(crate) state: ParticipantState,
    pub(crate) journal: Journal,
    pub(crate) resource: Resource,
    /// Whether it tells the leader when a commit is visible.
    pub(crate) sends_notices: bool,

    /// The generation, and the journal position with which that generation registers first.
    pub(crate) start: Witness,
    pub(crate) addresses: Addresses,
    /// The cluster has yet to confirm a change of the addresses.
    pub(crate) is_unlisted: bool,
    /// The cluster has refused the registration, because records are missing (R11).
    pub(crate) is_refused: bool,

    // A crash loses the rest.
    pub(crate) watermark: Watermark,
    pub(crate) branches: BTreeMap<TransactionId, Branch>,
    /// Oldest first.
    pub(super) calls: Vec<Call>,
    /// Effects that wait until a record is durable.
    pub(super) deferred: Vec<(TransactionId, BranchEffects)>,
}

impl Participant {
    /// A participant whose first start is durable.
    pub(super) fn new() -> Self {
        let (cluster, generation) = (cluster_id(), Generation::of_start(1, 0));
        let mut journal = Journal::default();
        journal.append(Record::Started { cluster, generation });
        journal.sync();
        Self {
            state: ParticipantState::Serving,
            journal,
            resource: Resource::default(),
            sends_notices: false,
            start: Witness {
                generation,
                position: Position(0),
            },
            addresses: Addresses::None,
            is_unlisted: false,
            is_refused: false,
            watermark: Watermark::default(),
            branches: BTreeMap::new(),
            calls: Vec::new(),
            deferred: Vec::new(),
        }
    }

    pub(crate) fn phase(&self, id: TransactionId) -> &BranchPhase {
        self.branches
            .get(&id)
            .map_or(&BranchPhase::Unknown, Branch::phase)
    }

    pub(crate) fn is_in_doubt(&self, id: TransactionId) -> bool {
        matches!(self.phase(id), BranchPhase::Prepared(_))
    }

    /// Whether the branch is unknown and durably closed, so that it may have existed (R7).
    pub(crate) fn may_have_forgotten(&self, id: TransactionId) -> bool {
        !self.branches.contains_key(&id) && self.journal.state().watermark().closes(id)
    }

    /// The request of a branch, if its phase has one.
    pub(crate) fn request_hash(&self, id: TransactionId) -> Option<RequestHash> {
        use BranchPhase as Phase;
        match self.phase(id) {
            Phase::Preparing(request) => Some(request.request_hash),
            Phase::Promising(promise) | Phase::Prepared(promise) | Phase::Committing(promise) => {
                Some(promise.request_hash)
            }
            Phase::Recording { request_hash }
            | Phase::Finished(Finish::Committed { request_hash } | Finish::ReadOnly { request_hash }) => {
                Some(*request_hash)
            }
            _ => None,
        }
    }
}

impl Driver<'_> {
    pub(super) fn deliver_to_participant(&mut self, envelope: &Envelope) {
        let (at, id, from) = (envelope.member, envelope.transaction, envelope.node);
        let (input, kind) = match envelope.message.clone() {
            Message::Prepare {
                members,
                request_hash,
                operation,
                remaining_ms,
            } => {
                let request = PrepareRequest {
                    cluster: cluster_id(),
                    members,
                    request_hash,
                    operation,
                    receipt: None,
                    deadline: self.now_at(at).after(Duration::from_millis(remaining_ms)),
                };
                (
                    BranchInput::Prepare(request),
                    Some(CallKind::Prepare(request_hash)),
                )
            }
            Message::Commit { request_hash } => {
                (BranchInput::Commit { request_hash }, Some(CallKind::Decision))
            }
            Message::Abort { .. } => (BranchInput::Abort, Some(CallKind::Decision)),
            Message::Answered { request_hash, answer } => {
                let decision = match answer {
                    InquiryAnswer::Committed => Decision::Commit,
                    InquiryAnswer::Aborted => Decision::Abort(AbortReason::Presumed),
                    InquiryAnswer::Undecided => return,
                };
                (
                    BranchInput::Answered {
                        request_hash,
                        decision,
                    },
                    None,
                )
            }
            other => unreachable!("{other:?} is for a node"),
        };
        let call = kind.map(|kind| Call {
            transaction: id,
            from,
            kind,
        });
        let (participant, now) = (self.cluster.participant(at), self.now_at(at));
        let durable = || participant.journal.state().watermark();
        match participant.branches.get(&id) {
            Some(branch) if repeats_yes(branch, &input) && participant.resource.rolled_back.contains(&id) => {
                self.report_branch(at, id, BranchEvent::PromiseMissing);
                let (_, effects) = without_promise(id).step(input, now);
                self.execute_branch_effects(at, id, effects, call);
            }
            Some(_) => self.step_branch(at, id, input, call),
            None => match participant.watermark.admit(id, &input, now, durable) {
                Admission::Step => self.step_branch(at, id, input, call),
                Admission::Acknowledge => self.send(from, at, id, Message::Acknowledged { witness: None }),
                refusal @ (Admission::Expired | Admission::Premature) => {
                    self.report_branch(at, id, BranchEvent::NotAdmitted(refusal));
                }
            },
        }
    }

    /// The application sends an operation.
    pub(crate) fn join(&mut self, at: Member, id: TransactionId, operation: Operation) {
        self.report_branch(at, id, BranchEvent::JoinRequested(&operation));
        let request = JoinRequest {
            cluster: cluster_id(),
            operation,
            id: None,
            deadline: self.now_at(at).after(JOIN_TIMEOUT),
        };
        self.step_branch(at, id, BranchInput::Join(request), None);
    }

    /// The deadline of joined work passes.
    pub(crate) fn expire(&mut self, at: Member, id: TransactionId) {
        if self.cluster.participant(at).branches.contains_key(&id) {
            self.step_branch(at, id, BranchInput::DeadlinePassed, None);
        }
    }

    /// The in-doubt timer fires, and the branch inquires at this node.
    pub(crate) fn ask(&mut self, at: Member, id: TransactionId, node: usize) {
        let mut effects = self.advance_branch(at, id, BranchInput::TimerFired);
        if effects.first() == Some(&BranchEffect::Inquire) {
            effects.remove(0);
            let promise = self.cluster.participant(at).branches[&id].in_doubt();
            let promise = promise.expect("only a branch in doubt inquires");
            let message = Message::Inquire {
                members: promise.members.clone(),
                request_hash: promise.request_hash,
            };
            self.send(self.cluster.node(node).run, at, id, message);
        }
        self.execute_branch_effects(at, id, effects, None);
    }

    /// The resource manager finishes a piece of work. Unless that [applies a decision](Work::is_decided), it
    /// gives this answer.
    pub(crate) fn finish_work(&mut self, at: Member, index: usize, answer: Option<Resolution>) {
        let resource = &mut self.cluster.participant_mut(at).resource;
        let (id, work) = resource.working.remove(index);
        let result = resource.finish(id, &work, answer);
        self.report_branch(at, id, BranchEvent::WorkFinished(&work, &result));
        let input = match result {
            WorkResult::Resolved(resolution) => BranchInput::Resolved(resolution),
            WorkResult::Committed | WorkResult::CommittedBefore | WorkResult::Released => {
                BranchInput::Applied
            }
        };
        self.step_branch(at, id, input, None);
    }

    /// A running commit becomes visible, though not durable.
    pub(crate) fn show_commit(&mut self, at: Member, id: TransactionId) {
        self.cluster.participant_mut(at).resource.visible.insert(id);
        self.report_branch(at, id, BranchEvent::CommitVisible);
        self.send_notices(at, id);
    }

    /// Syncs the journal, and then executes the deferred effects.
    pub(crate) fn sync(&mut self, at: Member) {
        let participant = self.cluster.participant_mut(at);
        let (records, deferred) = (participant.journal.sync(), take(&mut participant.deferred));
        let state = std::mem::replace(&mut participant.state, ParticipantState::Serving);
        self.remark(format_args!("{at} syncs {}", record_list(&records)));
        if state == ParticipantState::Recovering {
            self.remark(format_args!("{at} serves"));
        }
        for (id, effects) in deferred {
            self.confirm_record(at, id, effects);
        }
    }

    fn confirm_record(&mut self, at: Member, id: TransactionId, deferred: BranchEffects) {
        self.execute_branch_effects(at, id, deferred, None);
        self.step_branch(at, id, BranchInput::Recorded, None);
    }

    /// Appends a record. `verb` says whether something waits for its sync.
    pub(super) fn write(&mut self, at: Member, verb: &str, record: Record) {
        self.remark(format_args!(
            "{at} {verb} {}",
            record_list(std::slice::from_ref(&record))
        ));
        self.cluster.participant_mut(at).journal.append(record);
    }

    /// Passes an input to a branch. `call` is the call that has brought it.
    fn step_branch(&mut self, at: Member, id: TransactionId, input: BranchInput, call: Option<Call>) {
        let effects = self.advance_branch(at, id, input);
        self.execute_branch_effects(at, id, effects, call);
        self.send_notices(at, id);
    }

    fn advance_branch(&mut self, at: Member, id: TransactionId, input: BranchInput) -> BranchEffects {
        let participant = self.cluster.participant(at);
        let before = participant.branches.get(&id).cloned();
        let (after, effects) = before.unwrap_or(Branch::unknown(id)).step(input, self.now_at(at));
        if after.phase() != participant.phase(id) {
            let before = self
                .cluster
                .participant_mut(at)
                .branches
                .insert(id, after.clone());
            let (from, to) = (
                before.as_ref().map_or(&BranchPhase::Unknown, Branch::phase),
                after.phase(),
            );
            if discriminant(from) != discriminant(to) {
                self.report_branch(at, id, BranchEvent::Moved { from, to });
            }
        }
        effects
    }

    /// Executes the effects in order; those after a record wait for the sync. `call` waits for a later step,
    /// unless an effect answers or refuses it.
    fn execute_branch_effects(
        &mut self,
        at: Member,
        id: TransactionId,
        effects: BranchEffects,
        mut call: Option<Call>,
    ) {
        let mut effects = effects.into_iter();
        while let Some(effect) = effects.next() {
            match effect {
                BranchEffect::Prepare(operation) => self.start_work(at, id, Work::Prepare(operation)),
                BranchEffect::Join(operation) => self.start_work(at, id, Work::Join(operation)),
                BranchEffect::Extend { operation, .. } => self.start_work(at, id, Work::Extend(operation)),
                BranchEffect::RequestVote { redo } => self.start_work(at, id, Work::Vote(redo)),
                BranchEffect::Commit { redo } => self.start_work(at, id, Work::Commit(redo)),
                BranchEffect::Abort { .. } => self.start_work(at, id, Work::Abort),
                BranchEffect::AnswerPendingJoin(answer) | BranchEffect::AnswerJoin(answer) => {
                    let answer = match answer {
                        JoinAnswer::Refused { reason } => format!("Refused({reason})"),
                        answer => format!("{answer:?}"),
                    };
                    self.remark(format_args!("{at} → application {} {answer}", name(id)));
                }
                BranchEffect::RecordUnforced(record) => self.write(at, "writes", record),
                BranchEffect::Record(record) => {
                    let (must_wait, rest) = (record.must_be_durable(), effects.by_ref().collect());
                    self.write(at, "force-writes", record);
                    match must_wait {
                        true => self.cluster.participant_mut(at).deferred.push((id, rest)),
                        false => self.confirm_record(at, id, rest),
                    }
                }
                BranchEffect::Vote(vote) => {
                    for prepare in self.take_calls(at, id, &mut call, |kind| kind != CallKind::Decision) {
                        self.send_vote(at, prepare, vote.clone());
                    }
                }
                BranchEffect::Answer(vote) => {
                    self.send_vote(at, call.take().expect("only a Prepare is answered"), vote);
                }
                BranchEffect::Acknowledge => {
                    // An unregistered participant acknowledges without a witness, so that scripts need not
                    // register it.
                    let from = self.cluster.participant(at);
                    let witness =
                        commit_witness(from.is_registered(), from.start.generation, from.journal.end());
                    for delivery in self.take_calls(at, id, &mut call, |kind| kind == CallKind::Decision) {
                        self.send(delivery.from, at, id, Message::Acknowledged { witness });
                    }
                }
                BranchEffect::Inquire => unreachable!("only the timer triggers an inquiry"),
                BranchEffect::Refuse(violation) => {
                    call = None;
                    self.report_branch(at, id, BranchEvent::Alarm(&violation));
                }
                BranchEffect::Ignored(why) => self.report_branch(at, id, BranchEvent::Ignored(why)),
            }
        }
        if let Some(call) = call {
            self.cluster.participant_mut(at).calls.push(call);
        }
    }

    /// Takes the calls of one kind, oldest first: those that wait, and then the current one.
    fn take_calls(
        &mut self,
        at: Member,
        id: TransactionId,
        current: &mut Option<Call>,
        is_kind: fn(CallKind) -> bool,
    ) -> Vec<Call> {
        let is_taken = |call: &Call| call.transaction == id && is_kind(call.kind);
        let mut taken = Vec::new();
        if self.cluster.participant(at).calls.iter().any(is_taken) {
            taken.extend(
                self.cluster
                    .participant_mut(at)
                    .calls
                    .extract_if(.., |call| is_taken(call)),
            );
        }
        taken.extend(current.take_if(|call| is_taken(call)));
        taken
    }

    fn start_work(&mut self, at: Member, id: TransactionId, work: Work) {
        self.report_branch(at, id, BranchEvent::WorkStarted(&work));
        self.cluster.participant_mut(at).resource.working.push((id, work));
    }

    fn send_vote(&mut self, at: Member, call: Call, vote: Vote) {
        let CallKind::Prepare(request_hash) = call.kind else {
            unreachable!("only a Prepare gets a vote")
        };
        let participant = self.cluster.participant(at);
        let promised_at = participant.journal.promise(call.transaction, request_hash);
        let witness = vote_witness(&vote, promised_at, participant.start);
        let message = Message::Voted {
            request_hash,
            vote,
            witness,
        };
        self.send(call.from, at, call.transaction, message);
    }

    /// Tells the nodes that wait for an acknowledgement if the commit is applied.
    fn send_notices(&mut self, at: Member, id: TransactionId) {
        let participant = self.cluster.participant(at);
        let commit = match participant.resource.visible.contains(&id) {
            true => CommitCall::Returned,
            false => CommitCall::Pending,
        };
        let is_due = |branch| is_notice_due(branch, commit);
        if participant.sends_notices && participant.branches.get(&id).is_some_and(is_due) {
            for call in participant.calls.clone() {
                if (call.transaction, call.kind) == (id, CallKind::Decision) {
                    self.send(call.from, at, id, Message::Applied);
                }
            }
        }
    }

    pub(super) fn now_at(&self, at: Member) -> Timestamp {
        self.environment.now(Process::Participant(at))
    }

    pub(super) fn report_branch(&mut self, at: Member, id: TransactionId, event: BranchEvent<'_>) {
        self.emit(Event::Branch(at, id, event));
    }
}
