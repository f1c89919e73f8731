//! The participant's driver around [`Branch`].

use std::collections::BTreeMap;
use std::time::Duration;

use unanimo_core::participant::{
    InquirySchedule, JournalState, Recovery, Watermark, commit_witness, vote_witness,
};
use unanimo_core::table::Witness;
use unanimo_core::{
    AbortReason, Branch, BranchEffect, BranchEffects, BranchInput, Decision, Generation, JoinRequest,
    Operation, ParticipantId, Position, PrepareRequest, Record, RequestHash, Timestamp, TransactionId, Vote,
};

use super::World;
use super::event::Event;
use super::journal::Journal;
use super::message::{Address, Envelope, InquiryAnswer, Message};
use super::names::{NodeRun, cluster};
use super::resource::{Resource, Work, WorkResult};
use super::time::INQUIRY_AFTER;

/// How long joined work is held without a promise.
const JOIN_TIMEOUT: Duration = Duration::from_millis(1000);

/// Whether a participant accepts messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParticipantState {
    Down,
    /// The participant has restarted, and sends no messages until its start record is durable.
    Recovering,
    Serving,
}

/// The sender of a pending call.
#[derive(Clone, Debug)]
struct Caller {
    address: Address,
    /// The request of a Prepare.
    request_hash: Option<RequestHash>,
}

/// A branch with its pending calls. Volatile.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) branch: Branch,
    waiting_prepares: Vec<Caller>,
    waiting_decisions: Vec<Caller>,
    /// The position of the promise in the journal.
    promised_at: Option<Position>,
}

impl Entry {
    fn new(branch: Branch, promised_at: Option<Position>) -> Self {
        Self {
            branch,
            waiting_prepares: Vec::new(),
            waiting_decisions: Vec::new(),
            promised_at,
        }
    }
}

/// Effects that wait until a record is durable.
#[derive(Clone, Debug)]
struct DeferredEffects {
    transaction: TransactionId,
    then: BranchEffects,
}

#[derive(Clone, Debug)]
pub(crate) struct Participant {
    pub(crate) state: ParticipantState,
    pub(crate) now: Timestamp,
    /// Its monotonic clock.
    pub(crate) uptime: Duration,
    pub(crate) watermark: Watermark,
    pub(crate) in_doubt: InquirySchedule,
    /// The generation and journal position with which the participant registers.
    pub(crate) start: Witness,
    pub(crate) journal: Journal,
    pub(crate) resource: Resource,
    pub(crate) branches: BTreeMap<TransactionId, Entry>,
    deferred: Vec<DeferredEffects>,
}

impl Participant {
    /// A participant whose first start is durable.
    pub(crate) fn new() -> Self {
        let mut journal = Journal::default();
        let generation = Generation::of_start(1, 0);
        journal.append(Record::Started {
            cluster: cluster(),
            generation,
        });
        journal.sync();
        Self {
            state: ParticipantState::Serving,
            now: Timestamp::from_unix_ms(0),
            uptime: Duration::ZERO,
            watermark: Watermark::default(),
            in_doubt: InquirySchedule::new(INQUIRY_AFTER),
            start: Witness {
                generation,
                position: Position(0),
            },
            journal,
            resource: Resource::default(),
            branches: BTreeMap::new(),
            deferred: Vec::new(),
        }
    }
}

impl World {
    pub(crate) fn deliver_to_participant(&mut self, at: ParticipantId, envelope: Envelope) {
        let caller = |request_hash| {
            Some(Caller {
                address: envelope.from.clone(),
                request_hash,
            })
        };
        let now = self.participant(&at).now;
        let (input, caller) = match envelope.message {
            Message::Prepare {
                members,
                request_hash,
                operation,
                remaining_ms,
            } => {
                let request = PrepareRequest {
                    cluster: cluster(),
                    members,
                    request_hash,
                    operation,
                    receipt: None,
                    deadline: now.after(Duration::from_millis(remaining_ms)),
                };
                (BranchInput::Prepare(request), caller(Some(request_hash)))
            }
            Message::Commit { request_hash } => (BranchInput::Commit { request_hash }, caller(None)),
            Message::Abort { .. } => (BranchInput::Abort, caller(None)),
            Message::Answered { request_hash, answer } => {
                let decision = match answer {
                    InquiryAnswer::Committed => Decision::Commit,
                    InquiryAnswer::Aborted => Decision::Abort(AbortReason::Presumed),
                    InquiryAnswer::Undecided => return,
                };
                let input = BranchInput::Answered {
                    request_hash,
                    decision,
                };
                (input, None)
            }
            Message::Voted { .. } | Message::Acknowledged { .. } | Message::Inquire { .. } => {
                unreachable!("message for a coordinator delivered to a participant")
            }
        };
        if self.admit(&at, &envelope.from, envelope.transaction, &input) {
            self.step_branch(&at, envelope.transaction, input, caller, None);
        }
    }

    /// The application sends an operation.
    pub(crate) fn join(&mut self, at: &ParticipantId, id: TransactionId, operation: &str) {
        self.record_event(Event::JoinRequested {
            at: at.clone(),
            transaction: id,
            operation: operation.to_owned(),
        });
        let request = JoinRequest {
            cluster: cluster(),
            operation: Operation::new(operation.to_owned().into_bytes()),
            id: None,
            deadline: self.participant(at).now.after(JOIN_TIMEOUT),
        };
        self.step_branch(at, id, BranchInput::Join(request), None, None);
    }

    /// The deadline of joined work passes.
    pub(crate) fn expire(&mut self, at: &ParticipantId, id: TransactionId) {
        if self.participant(at).branches.contains_key(&id) {
            self.step_branch(at, id, BranchInput::DeadlinePassed, None, None);
        }
    }

    /// The in-doubt timer fires, and the branch inquires at this node.
    pub(crate) fn ask(&mut self, at: &ParticipantId, id: TransactionId, node: usize) {
        let node_run = self.coordinator(node).node_run;
        self.step_branch(at, id, BranchInput::TimerFired, None, Some(node_run));
    }

    /// The resource manager finishes a piece of work.
    pub(crate) fn finish_work(&mut self, at: &ParticipantId, index: usize) {
        let (work, finished) = self.participant_mut(at).resource.finish(index);
        let id = work.transaction();
        self.record_event(Event::ResourceFinished {
            at: at.clone(),
            work,
            finished: finished.clone(),
        });
        let input = match finished {
            WorkResult::Resolved(resolution) => BranchInput::Resolved(resolution),
            WorkResult::Committed | WorkResult::CommittedBefore | WorkResult::Released => {
                BranchInput::Applied
            }
        };
        self.step_branch(at, id, input, None, None);
    }

    /// Syncs the journal, and then executes the deferred effects.
    pub(crate) fn sync(&mut self, at: &ParticipantId) {
        let records = self.participant_mut(at).journal.sync();
        self.record_event(Event::Synced {
            at: at.clone(),
            records,
        });
        if self.participant(at).state == ParticipantState::Recovering {
            self.participant_mut(at).state = ParticipantState::Serving;
            self.record_event(Event::Serving { at: at.clone() });
        }
        for deferred in std::mem::take(&mut self.participant_mut(at).deferred) {
            self.execute_branch_effects(at, deferred.transaction, deferred.then, None);
            self.step_branch(at, deferred.transaction, BranchInput::Recorded, None, None);
        }
    }

    /// Power loss: the disk keeps the synced records and the first `keep` unsynced records.
    pub(crate) fn crash_participant(&mut self, at: &ParticipantId, keep: usize) {
        let participant = self.participant_mut(at);
        let (kept, lost) = participant.journal.crash(keep);
        participant.state = ParticipantState::Down;
        participant.resource.crash();
        participant.branches.clear();
        participant.deferred.clear();
        participant.watermark = Watermark::default();
        participant.in_doubt = InquirySchedule::new(INQUIRY_AFTER);
        self.record_event(Event::ParticipantCrashed {
            at: at.clone(),
            kept,
            lost,
        });
    }

    /// Restores the journal from a stale backup.
    pub(crate) fn restore_old_copy(&mut self, at: &ParticipantId, records: usize) {
        self.participant_mut(at).journal.restore_old_copy(records);
        let records = self.participant(at).journal.durable().to_vec();
        self.record_event(Event::OldCopyRestored {
            at: at.clone(),
            records,
        });
    }

    /// Recovery: rebuilds branches from records, restores holds before serving, and records the next
    /// generation before sending any message.
    pub(crate) fn restart_participant(&mut self, at: &ParticipantId) {
        let records = self.participant(at).journal.durable().to_vec();
        let mut state = JournalState::default();
        for (position, record) in (1..).map(Position).zip(&records) {
            state.apply(position, record);
        }
        let recovery = Recovery::of((1..).map(Position).zip(records));
        let recovery = recovery.expect("the participant's own records are consistent");
        let generation = state.generation.next(0);
        let participant = self.participant_mut(at);
        participant.start = Witness {
            generation,
            // The end of the journal before the first start that the cluster has not confirmed, which may be
            // this start.
            position: state.registered_position(participant.journal.end()),
        };
        participant.state = ParticipantState::Recovering;
        self.record_event(Event::Recovering {
            at: at.clone(),
            generation,
        });
        for recovered in recovery.into_branches() {
            let transaction = recovered.branch.transaction();
            if recovered.redo_to_restore().is_some() {
                self.participant_mut(at).resource.restore(transaction);
                self.record_event(Event::ResourceRestored {
                    at: at.clone(),
                    transaction,
                });
            }
            let promised_at = recovered.branch.in_doubt().map(|_| recovered.position);
            let participant = self.participant_mut(at);
            if let Some(promise) = recovered.branch.in_doubt() {
                participant
                    .in_doubt
                    .note_recovered(transaction, promise.prepared_at, participant.uptime);
            }
            let entry = Entry::new(recovered.branch, promised_at);
            participant.branches.insert(transaction, entry);
        }
        let started = Record::Started {
            cluster: cluster(),
            generation,
        };
        self.write(at, started, false);
    }

    /// The cluster has confirmed a registration, perhaps of an earlier generation.
    pub(crate) fn confirm_registration(&mut self, at: &ParticipantId, generation: Generation) {
        let participant = self.participant(at);
        if participant.state == ParticipantState::Serving && participant.start.generation == generation {
            self.write(
                at,
                Record::Registered {
                    generation,
                    identity: None,
                },
                true,
            );
        }
    }

    fn write(&mut self, at: &ParticipantId, record: Record, lazily: bool) -> Position {
        self.record_event(Event::Written {
            at: at.clone(),
            record: record.clone(),
            lazily,
        });
        self.participant_mut(at).journal.append(record)
    }

    fn step_branch(
        &mut self,
        at: &ParticipantId,
        id: TransactionId,
        input: BranchInput,
        caller: Option<Caller>,
        inquire_at: Option<NodeRun>,
    ) {
        let participant = self.participant_mut(at);
        let now = participant.now;
        let entry = participant
            .branches
            .entry(id)
            .or_insert_with(|| Entry::new(Branch::unknown(id), None));
        let votes = matches!(input, BranchInput::Prepare(_));
        let from = entry.branch.phase().clone();
        let (branch, effects) = entry.branch.clone().step(input, now);
        let to = branch.phase().clone();
        match (entry.branch.in_doubt(), branch.in_doubt()) {
            (None, Some(promise)) => {
                participant
                    .in_doubt
                    .note_prepared(id, promise.prepared_at, participant.uptime)
            }
            (Some(_), None) => participant.in_doubt.note_resolved(id),
            (Some(_), Some(_)) | (None, None) => {}
        }
        entry.branch = branch;
        // A refused call gets no further reply; any other call waits for a vote or an acknowledgement.
        let refused = effects
            .iter()
            .any(|effect| matches!(effect, BranchEffect::Refuse(_)));
        if let Some(caller) = caller.filter(|_| !refused) {
            let waiting = if votes {
                &mut entry.waiting_prepares
            } else {
                &mut entry.waiting_decisions
            };
            waiting.push(caller);
        }
        if from.to_string() != to.to_string() {
            self.record_event(Event::BranchMoved {
                at: at.clone(),
                transaction: id,
                from,
                to,
            });
        }
        self.execute_branch_effects(at, id, effects, inquire_at);
    }

    /// Executes the effects in order; those after a record wait for the sync.
    fn execute_branch_effects(
        &mut self,
        at: &ParticipantId,
        id: TransactionId,
        effects: BranchEffects,
        inquire_at: Option<NodeRun>,
    ) {
        let mut effects = effects.into_iter();
        while let Some(effect) = effects.next() {
            match effect {
                BranchEffect::Prepare(operation) => self.start_work(at, Work::Prepare(id, operation)),
                BranchEffect::Join(operation) => self.start_work(at, Work::Join(id, operation)),
                BranchEffect::Extend { operation, .. } => self.start_work(at, Work::Extend(id, operation)),
                BranchEffect::RequestVote { redo } => self.start_work(at, Work::Vote(id, redo)),
                BranchEffect::AnswerPendingJoin(answer) | BranchEffect::AnswerJoin(answer) => {
                    self.record_event(Event::JoinAnswered {
                        at: at.clone(),
                        transaction: id,
                        answer,
                    });
                }
                BranchEffect::Commit { .. } => self.start_work(at, Work::Commit(id)),
                BranchEffect::Abort { .. } => self.start_work(at, Work::Abort(id)),
                BranchEffect::RecordUnforced(record) => {
                    self.write(at, record, true);
                }
                BranchEffect::Record(record) => {
                    let promises = matches!(record, Record::Prepared(..));
                    let position = self.write(at, record, false);
                    if promises {
                        self.entry(at, id).promised_at = Some(position);
                    }
                    let then = effects.collect();
                    let deferred = DeferredEffects {
                        transaction: id,
                        then,
                    };
                    self.participant_mut(at).deferred.push(deferred);
                    return;
                }
                BranchEffect::Vote(vote) => {
                    for caller in std::mem::take(&mut self.entry(at, id).waiting_prepares) {
                        self.reply_vote(at, id, caller, vote.clone());
                    }
                }
                BranchEffect::Answer(vote) => {
                    let caller = self.entry(at, id).waiting_prepares.pop();
                    let caller = caller.expect("only a Prepare is answered, and its sender waits");
                    self.reply_vote(at, id, caller, vote);
                }
                BranchEffect::Acknowledge => {
                    let witness = self.acknowledgement_witness(at);
                    for caller in std::mem::take(&mut self.entry(at, id).waiting_decisions) {
                        self.reply(at, caller.address, id, Message::Acknowledged { witness });
                    }
                }
                BranchEffect::Inquire => self.inquire(at, id, inquire_at),
                BranchEffect::Refuse(violation) => self.record_event(Event::BranchRefused {
                    at: at.clone(),
                    transaction: id,
                    violation,
                }),
                BranchEffect::Ignored(why) => self.record_event(Event::BranchIgnored {
                    at: at.clone(),
                    transaction: id,
                    why,
                }),
            }
        }
    }

    fn start_work(&mut self, at: &ParticipantId, work: Work) {
        self.record_event(Event::ResourceStarted {
            at: at.clone(),
            work: work.clone(),
        });
        self.participant_mut(at).resource.start(work);
    }

    fn inquire(&mut self, at: &ParticipantId, id: TransactionId, inquire_at: Option<NodeRun>) {
        let node_run = inquire_at.expect("only the timer triggers an inquiry");
        let promise = self.entry(at, id).branch.in_doubt().cloned();
        let promise = promise.expect("only a branch in doubt inquires");
        let message = Message::Inquire {
            members: promise.members,
            request_hash: promise.request_hash,
        };
        self.reply(at, Address::Coordinator(node_run), id, message);
    }

    fn reply_vote(&mut self, at: &ParticipantId, id: TransactionId, caller: Caller, vote: Vote) {
        let request_hash = caller
            .request_hash
            .expect("a caller that waits for a vote has sent a Prepare");
        let start = self.participant(at).start;
        let witness = vote_witness(&vote, self.entry(at, id).promised_at, start);
        let message = Message::Voted {
            request_hash,
            vote,
            witness,
        };
        self.reply(at, caller.address, id, message);
    }

    /// An unregistered participant acknowledges without a witness, so that scripts need not register it.
    fn acknowledgement_witness(&self, at: &ParticipantId) -> Option<Witness> {
        let participant = self.participant(at);
        let (generation, durable) = (participant.start.generation, participant.journal.durable());
        let is_registered = durable.contains(&Record::Registered {
            generation,
            identity: None,
        });
        commit_witness(is_registered, generation, Position(durable.len() as u64))
    }

    pub(super) fn reply(
        &mut self,
        at: &ParticipantId,
        to: Address,
        transaction: TransactionId,
        message: Message,
    ) {
        self.send(Envelope {
            from: Address::Participant(at.clone()),
            to,
            transaction,
            message,
        });
    }

    fn entry(&mut self, at: &ParticipantId, id: TransactionId) -> &mut Entry {
        let entry = self.participant_mut(at).branches.get_mut(&id);
        entry.expect("a branch that has effects is known")
    }
}
