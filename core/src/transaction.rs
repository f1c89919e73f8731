//! The state machine of one transaction at the coordinator.
//!
//! The leader keeps a [`Transaction`] in memory for each id that it runs. The transaction passes through four
//! [phases](TransactionPhase):
//!
//! ```text
//! Preparing ──────────► Deciding ──────────► Completing ──────────► Ended
//!           last Yes,            the table              last
//!           a No, or             has a                  acknowledgement
//!           the deadline         decision
//! ```
//!
//! While it is *preparing*, it asks the members for their votes: at once, or [in turn](crate::admission) if
//! they may deadlock. When the last one has voted Yes or ReadOnly, it proposes Commit. After a No, at the
//! deadline, or at the initiator's request, it proposes Abort. While it is *completing*, it delivers the
//! decision until each member has acknowledged it. A member that voted ReadOnly has nothing to finish, and
//! gets no decision. One whose turn never came gets the Abort, because an earlier leader may have asked it.
//!
//! # R2: the decision is recorded before anybody hears of it
//!
//! A proposal is not a decision. The leader may have been deposed without knowing it, and its successor may
//! have decided the same id differently. So in *deciding* the transaction tells nobody what it has proposed.
//! It waits for the [decision table](crate::table), and continues with the decision that it finds there, even
//! if that is the opposite of its proposal.
//!
//! That is why the state in this module need not be durable, and why leaders need no lease. If two leaders
//! run the same id, the table accepts one decision (R1), and both deliver that one. A leader may crash, stall
//! or be deposed at any step. Its successor [resumes](Transaction::resumed) a decided transaction from the
//! table, and [adopts](Transaction::adopted) an undecided one by asking for the votes again (R6).
//!
//! # R9: late and repeated inputs
//!
//! The driver retries its calls, so a vote or an acknowledgement may arrive twice, or after its phase has
//! ended. Such an input changes nothing, and yields [`TransactionEffect::Ignored`] with the reason. The
//! deadline bounds only the voting: once proposed, a decision may be recorded, so no timer withdraws it.
//!
//! One input leads backwards. If a member has restarted between its Yes and the recording of the Commit, the
//! table refuses the proposal (R11), and the transaction returns to *preparing* to ask that member again.

mod turns;

use std::collections::BTreeMap;
use std::fmt;

use self::turns::Turns;
use crate::mutants::{self, Mutant};
use crate::promise::PromiseReport;
use crate::table::{Command, DecisionRecord, Proposal, Witness};
use crate::{
    AbortReason, Decision, IgnoreReason, Members, Operation, Operations, ParticipantId, PromiseReports,
    PromiseState, Receipt, Receipts, Request, RequestHash, Results, Tally, Timestamp, TransactionId, Verdict,
    Violation, Vote,
};

/// The phases of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TransactionPhase {
    /// The leader requests the votes of the members.
    Preparing {
        /// The votes so far.
        tally: Tally,
        /// End of the voting phase.
        deadline: Timestamp,
    },
    /// A decision was proposed to the table, and may not be recorded yet. No message contains it (R2).
    Deciding {
        /// May differ from the decision that the table records.
        proposed: Decision,
        /// The votes on which it is based.
        tally: Tally,
        /// End of the voting phase, in case votes are requested again.
        deadline: Timestamp,
    },
    /// The decision is recorded, and is being delivered to the members.
    Completing {
        /// The outcome being delivered.
        decision: Decision,
        /// The members that have not acknowledged it.
        unacknowledged: Members,
    },
    /// All required members have acknowledged.
    Ended {
        /// The final outcome.
        decision: Decision,
    },
}

/// The name of the phase, with the decision if there is one.
impl fmt::Display for TransactionPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Preparing { .. } => f.write_str("Preparing"),
            Self::Deciding { proposed, .. } => write!(f, "Deciding {proposed}"),
            Self::Completing { decision, .. } => write!(f, "Completing {decision}"),
            Self::Ended { decision } => write!(f, "Ended {decision}"),
        }
    }
}

/// An input of the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionInput {
    /// A member's reply to Prepare arrived.
    Voted {
        /// The sender of the vote.
        participant: ParticipantId,
        /// Its reply to Prepare.
        vote: Vote,
        /// Position of the vote's record in the member's journal; absent for a vote without a record.
        witness: Option<Witness>,
        /// The state of the promise, if the member reports it.
        promise: Option<PromiseState>,
    },
    /// The driver's timer for the voting phase fired.
    TimerFired,
    /// The initiator requests an abort.
    AbortRequested,
    /// The table has a decision for this id: the proposed one, or an earlier one.
    DecisionRecorded(DecisionRecord),
    /// The table rejected the proposed Commit, because these members have restarted since they voted. They
    /// must repeat their votes (R11).
    PromisesSuperseded {
        /// The members whose votes are void.
        participants: Members,
    },
    /// A member has applied the Commit: readers see its effects, which a crash may still undo. The delivery
    /// continues, and nothing is recorded, because only an acknowledgement lets the cluster forget the
    /// decision (R7).
    Applied {
        /// The sender of the notice.
        participant: ParticipantId,
    },
    /// A member has made the decision durable.
    Acknowledged {
        /// The sender of the acknowledgement.
        participant: ParticipantId,
        /// The end of the member's journal at that time, if reported.
        witness: Option<Witness>,
    },
}

/// An effect for the driver, to be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionEffect {
    /// Request the vote of a member, with retries until it votes or the voting phase ends.
    Prepare {
        /// The receiver of the Prepare.
        participant: ParticipantId,
        /// The operation; absent if the member should already have it.
        operation: Option<Operation>,
        /// What the member of an interactive transaction must hold.
        receipt: Option<Box<Receipt>>,
    },
    /// Propose a decision to the table, and continue with the recorded one. No message may contain a decision
    /// before it is recorded.
    Decide(Proposal),
    /// Answer the initiator. After a Commit, the answer may [wait for the
    /// members](crate::coordinator::AnswerWhen).
    Answer(Decision),
    /// Report a mismatch: the id belongs to another request, and the initiator's request has no effect, now
    /// or later.
    AnswerMismatch {
        /// The hash of the request that owns the id.
        stored: RequestHash,
    },
    /// Deliver the decision to a member, with retries until it acknowledges.
    Deliver {
        /// The receiver of the decision.
        participant: ParticipantId,
        /// The outcome that the table has recorded.
        decision: Decision,
    },
    /// Propose this command, which records the acknowledgements. If the proposal is lost, the decision is
    /// redelivered.
    RecordAcknowledged(Command),
    /// The input had no effect, for this reason.
    Ignored(IgnoreReason),
    /// Raise an alarm: the protocol was violated (R9).
    Alarm(Violation),
}

/// A transaction at the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Transaction {
    id: TransactionId,
    request_hash: RequestHash,
    members: Members,
    /// Positions of the promises in the members' journals.
    witnesses: BTreeMap<ParticipantId, Witness>,
    /// Ends of the members' journals when they acknowledged the decision.
    acknowledged_at: BTreeMap<ParticipantId, Witness>,
    /// The members that have reported the Commit as applied, or acknowledged it.
    applied: Members,
    /// The voters' reports about their promises, if a lost cluster may have decided the transaction.
    reports: Option<PromiseReports>,
    turns: Turns,
    phase: TransactionPhase,
}

impl Transaction {
    /// Starts a one-shot request, which sends the operations with the vote requests, to all members at once.
    pub fn submitted(
        id: TransactionId,
        request: &Request,
        deadline: Timestamp,
    ) -> (Self, Vec<TransactionEffect>) {
        let mut transaction = Self::queued(id, request, Members::new(), deadline);
        let effects = transaction.admit(&Members::new());
        (transaction, effects)
    }

    /// Starts a one-shot request that asks no member until it is [admitted](Self::admit). If its deadline
    /// comes first, the abort names the members in `awaited`.
    pub fn queued(id: TransactionId, request: &Request, awaited: Members, deadline: Timestamp) -> Self {
        Self {
            turns: Turns::queued(request, awaited),
            ..Self::preparing(id, request.hash(), request.members().clone(), deadline)
        }
    }

    /// Sends the operations of a [queued](Self::queued) transaction, unless its voting phase has ended. The
    /// members in `in_turn` get theirs one after the other, each after the vote of the one before.
    pub fn admit(&mut self, in_turn: &Members) -> Vec<TransactionEffect> {
        self.turns.begin(in_turn)
    }

    /// The members whose votes the transaction is waiting for. A member whose turn has not come is not among
    /// them.
    pub fn awaited(&self) -> Members {
        let TransactionPhase::Preparing { tally, .. } = &self.phase else {
            return Members::new();
        };
        let missing = tally.missing().into_iter();
        missing
            .filter(|member| !self.turns.is_postponed(member))
            .collect()
    }

    /// Starts the commit of an interactive transaction, whose members have received their operations from the
    /// application, or get them now.
    pub fn interactive(
        id: TransactionId,
        request_hash: RequestHash,
        members: Members,
        (receipts, operations): (&Receipts, &Operations),
        deadline: Timestamp,
    ) -> (Self, Vec<TransactionEffect>) {
        let ask = |participant: &ParticipantId| TransactionEffect::Prepare {
            participant: participant.clone(),
            operation: operations.get(participant).cloned(),
            receipt: receipts.get(participant).cloned().map(Box::new),
        };
        let effects = members.iter().map(ask).collect();
        (Self::preparing(id, request_hash, members, deadline), effects)
    }

    /// Starts a transaction that an earlier leader left undecided (R6). A member that never saw its operation
    /// or its receipt votes No.
    pub fn adopted(
        id: TransactionId,
        request_hash: RequestHash,
        members: Members,
        deadline: Timestamp,
    ) -> (Self, Vec<TransactionEffect>) {
        let ask = |participant: &ParticipantId| TransactionEffect::Prepare {
            participant: participant.clone(),
            operation: None,
            receipt: None,
        };
        let effects = members.iter().map(ask).collect();
        (Self::preparing(id, request_hash, members, deadline), effects)
    }

    /// Resumes a decided transaction from its record.
    pub fn resumed(id: TransactionId, record: DecisionRecord) -> (Self, Vec<TransactionEffect>) {
        let decision = record.decision.clone();
        let mut transaction = Self {
            id,
            request_hash: record.request_hash,
            members: record.members,
            witnesses: BTreeMap::new(),
            acknowledged_at: BTreeMap::new(),
            applied: Members::new(),
            reports: None,
            turns: Turns::AllAsked,
            phase: TransactionPhase::Ended {
                decision: decision.clone(),
            },
        };
        let effects = transaction.complete(decision, record.unacknowledged);
        (transaction, effects)
    }

    fn preparing(
        id: TransactionId,
        request_hash: RequestHash,
        members: Members,
        deadline: Timestamp,
    ) -> Self {
        let phase = TransactionPhase::Preparing {
            tally: Tally::new(&members),
            deadline,
        };
        Self {
            id,
            request_hash,
            members,
            witnesses: BTreeMap::new(),
            acknowledged_at: BTreeMap::new(),
            applied: Members::new(),
            reports: None,
            turns: Turns::AllAsked,
            phase,
        }
    }

    /// Defers the decision after a No until all other members have voted, or until the deadline. Use this
    /// only for a transaction that a lost cluster may have decided: its abort has to be
    /// [proven](crate::coordinator::check_decision), and a member without a vote may have promised. If one
    /// member has committed, the decision is Commit. That Commit also waits for all votes, which identify the
    /// read-only members that must not receive it.
    pub fn await_all_votes(&mut self) {
        self.reports = Some(PromiseReports::default());
    }

    /// The voters' reports about their promises. Empty unless the transaction [awaits all
    /// votes](Self::await_all_votes).
    pub fn reports(&self) -> PromiseReports {
        self.reports.clone().unwrap_or_default()
    }

    fn is_committed_by_a_member(&self) -> bool {
        self.reports.as_ref().is_some_and(PromiseReports::prove_commit)
    }

    /// The id that this transaction runs under.
    pub fn id(&self) -> TransactionId {
        self.id
    }

    /// The hash of the request.
    pub fn request_hash(&self) -> RequestHash {
        self.request_hash
    }

    /// Every member.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The current phase.
    pub fn phase(&self) -> &TransactionPhase {
        &self.phase
    }

    /// The recorded decision, if the transaction has one.
    pub fn decision(&self) -> Option<&Decision> {
        match &self.phase {
            TransactionPhase::Preparing { .. } | TransactionPhase::Deciding { .. } => None,
            TransactionPhase::Completing { decision, .. } | TransactionPhase::Ended { decision } => {
                Some(decision)
            }
        }
    }

    /// The members that are known from this run to have applied the Commit. The answer to an initiator
    /// [waits for the others](crate::coordinator::unapplied).
    pub fn applied(&self) -> &Members {
        &self.applied
    }

    /// The command that records the acknowledgements so far. The driver proposes it when it defers the
    /// remaining deliveries to a later run, which then skips the members that have acknowledged. None if no
    /// member has acknowledged, or all have.
    pub fn acknowledged_so_far(&self) -> Option<Command> {
        let TransactionPhase::Completing { unacknowledged, .. } = &self.phase else {
            return None;
        };
        let participants: Members = self.members.difference(unacknowledged).cloned().collect();
        (!participants.is_empty()).then(|| self.acknowledgement(participants, self.acknowledged_at.clone()))
    }

    fn acknowledgement(&self, participants: Members, witnesses: BTreeMap<ParticipantId, Witness>) -> Command {
        Command::Acknowledge {
            transactions: vec![self.id],
            participants,
            witnesses,
        }
    }

    /// Applies one input. The driver executes the effects in order.
    pub fn step(&mut self, input: TransactionInput, now: Timestamp) -> Vec<TransactionEffect> {
        match input {
            TransactionInput::Voted {
                participant,
                vote,
                witness,
                promise,
            } => self.handle_vote(participant, vote, witness, promise, now),
            TransactionInput::TimerFired => self.handle_timer(now),
            TransactionInput::AbortRequested => self.handle_abort_request(now),
            TransactionInput::DecisionRecorded(record) => self.handle_record(record),
            TransactionInput::PromisesSuperseded { participants } => {
                self.handle_superseded_promises(&participants)
            }
            TransactionInput::Applied { participant } => self.handle_notice(participant),
            TransactionInput::Acknowledged { participant, witness } => {
                self.handle_acknowledgement(participant, witness)
            }
        }
    }

    fn handle_vote(
        &mut self,
        participant: ParticipantId,
        vote: Vote,
        witness: Option<Witness>,
        promise: Option<PromiseState>,
        now: Timestamp,
    ) -> Vec<TransactionEffect> {
        let TransactionPhase::Preparing { tally, .. } = &mut self.phase else {
            return self.ignore(&participant, IgnoreReason::LateVote);
        };
        let report = PromiseReport::of(&vote, promise);
        if !tally.count(&participant, vote) {
            return self.ignore(&participant, IgnoreReason::RepeatedVote);
        }
        if let Some(reports) = &mut self.reports {
            reports.add(participant.clone(), report);
        }
        let next_turn = self.turns.advance(&participant);
        if let Some(witness) = witness {
            self.witnesses.insert(participant, witness);
        }
        match tally.verdict() {
            Verdict::Pending if mutants::is_on(Mutant::M51) && next_turn.is_some() => {
                self.decide(Decision::Commit, now)
            }
            Verdict::Pending => Vec::from_iter(next_turn),
            Verdict::Unanimous if mutants::is_on(Mutant::M29) && self.members.len() > 1 => {
                self.decide(Decision::Abort(AbortReason::Requested), now)
            }
            Verdict::Unanimous => match tally.results() {
                Err((participant, reason)) if !self.is_committed_by_a_member() => {
                    self.decide(Decision::Abort(AbortReason::VotedNo { participant, reason }), now)
                }
                Ok(_) | Err(_) => self.decide(Decision::Commit, now),
            },
            Verdict::Refused { .. } if self.reports.is_some() && tally.is_incomplete() => {
                Vec::from_iter(next_turn)
            }
            Verdict::Refused { .. } if self.is_committed_by_a_member() => self.decide(Decision::Commit, now),
            Verdict::Refused { participant, reason } => {
                let reason = AbortReason::VotedNo { participant, reason };
                self.decide(Decision::Abort(reason), now)
            }
        }
    }

    fn handle_timer(&mut self, now: Timestamp) -> Vec<TransactionEffect> {
        match &self.phase {
            TransactionPhase::Preparing { .. } if self.is_committed_by_a_member() => {
                self.decide(Decision::Commit, now)
            }
            TransactionPhase::Preparing { tally, .. } => {
                let reason = match tally.verdict() {
                    Verdict::Refused { participant, reason } => AbortReason::VotedNo { participant, reason },
                    Verdict::Pending | Verdict::Unanimous => AbortReason::DeadlinePassed {
                        missing: self.awaited(),
                    },
                };
                self.decide(Decision::Abort(reason), now)
            }
            // The deadline bounds the voting phase only: a proposed decision may already be recorded, and a
            // recorded one is always delivered.
            TransactionPhase::Deciding { .. }
            | TransactionPhase::Completing { .. }
            | TransactionPhase::Ended { .. } => {
                vec![TransactionEffect::Ignored(IgnoreReason::LateTimer)]
            }
        }
    }

    fn handle_abort_request(&mut self, now: Timestamp) -> Vec<TransactionEffect> {
        match &self.phase {
            TransactionPhase::Preparing { .. } => self.decide(Decision::Abort(AbortReason::Requested), now),
            TransactionPhase::Deciding { .. } => {
                vec![TransactionEffect::Ignored(IgnoreReason::AlreadyDeciding)]
            }
            TransactionPhase::Completing { decision, .. } | TransactionPhase::Ended { decision } => {
                vec![TransactionEffect::Answer(decision.clone())]
            }
        }
    }

    /// Proposes the decision. No member or initiator may learn it before it is recorded (R2).
    fn decide(&mut self, decision: Decision, now: Timestamp) -> Vec<TransactionEffect> {
        let ended = TransactionPhase::Ended {
            decision: decision.clone(),
        };
        // `ended` is a placeholder, which is replaced below.
        let (tally, deadline) = match std::mem::replace(&mut self.phase, ended) {
            TransactionPhase::Preparing { tally, deadline } => (tally, deadline),
            phase => unreachable!("decide called outside the voting phase: {phase:?}"),
        };
        self.turns = Turns::AllAsked;
        let unacknowledged = tally.decision_recipients();
        let results = match decision {
            Decision::Commit => tally.results().unwrap_or_default(),
            Decision::Abort(_) => Results::new(),
        };
        self.phase = TransactionPhase::Deciding {
            proposed: decision.clone(),
            tally,
            deadline,
        };
        let proposal = Proposal {
            transaction: self.id,
            decision,
            results,
            request_hash: self.request_hash,
            members: self.members.clone(),
            unacknowledged,
            witnesses: self.witnesses.clone(),
            decided_at: now,
        };
        if mutants::is_on(Mutant::M8) {
            let mut effects = self.adopt_record(proposal.record());
            effects.insert(0, TransactionEffect::Decide(proposal));
            return effects;
        }
        vec![TransactionEffect::Decide(proposal)]
    }

    fn handle_record(&mut self, record: DecisionRecord) -> Vec<TransactionEffect> {
        match &self.phase {
            // The table may have a decision while members still vote: another leader decided, or the
            // initiator requested an abort through another node. The recorded decision is final.
            TransactionPhase::Preparing { .. } | TransactionPhase::Deciding { .. } => {
                self.adopt_record(record)
            }
            TransactionPhase::Completing { decision, .. } | TransactionPhase::Ended { decision } => {
                let recorded = record.decision_for(self.request_hash);
                if recorded.is_commit() == decision.is_commit() {
                    vec![TransactionEffect::Ignored(IgnoreReason::RepeatedDecision)]
                } else {
                    let known = decision.clone();
                    vec![TransactionEffect::Alarm(Violation::DecisionChanged {
                        known,
                        other: recorded,
                    })]
                }
            }
        }
    }

    /// Requests the votes of these members again, without operations: a member that has lost its promise must
    /// vote No.
    fn handle_superseded_promises(&mut self, participants: &Members) -> Vec<TransactionEffect> {
        let TransactionPhase::Deciding {
            proposed: Decision::Commit,
            tally,
            deadline,
        } = &mut self.phase
        else {
            return vec![TransactionEffect::Ignored(IgnoreReason::LateSupersession)];
        };
        tally.withdraw(participants);
        let asked = tally.missing();
        self.witnesses.retain(|member, _| !asked.contains(member));
        if let Some(reports) = &mut self.reports {
            reports.withdraw(&asked);
        }
        self.phase = TransactionPhase::Preparing {
            tally: tally.clone(),
            deadline: *deadline,
        };
        let ask = |participant| TransactionEffect::Prepare {
            participant,
            operation: None,
            receipt: None,
        };
        asked.into_iter().map(ask).collect()
    }

    fn adopt_record(&mut self, record: DecisionRecord) -> Vec<TransactionEffect> {
        self.turns = Turns::AllAsked;
        if !record.is_for(self.request_hash) {
            // The id belongs to another request, so this request can never commit. The leader delivers no
            // Abort, because an Abort names only the id and would reach members that promised for the other
            // request. Members that promised for this request get their Abort by an inquiry, which carries
            // the request hash.
            self.phase = TransactionPhase::Ended {
                decision: record.decision_for(self.request_hash),
            };
            return vec![TransactionEffect::AnswerMismatch {
                stored: record.request_hash,
            }];
        }
        let unacknowledged = if record.request_hash == self.request_hash {
            record.unacknowledged
        } else {
            // An abort without a request hash names only the members that its initiator knew, but others may
            // have promised, too. The Abort applies to all members, because nothing else was decided under
            // this id.
            self.members.clone()
        };
        let mut effects = vec![TransactionEffect::Answer(record.decision.clone())];
        effects.extend(self.complete(record.decision, unacknowledged));
        effects
    }

    fn complete(&mut self, decision: Decision, unacknowledged: Members) -> Vec<TransactionEffect> {
        assert!(
            unacknowledged.is_subset(&self.members),
            "only members acknowledge"
        );
        if unacknowledged.is_empty() {
            self.phase = TransactionPhase::Ended { decision };
            return Vec::new();
        }
        let deliver = |participant: &ParticipantId| TransactionEffect::Deliver {
            participant: participant.clone(),
            decision: decision.clone(),
        };
        let effects = unacknowledged.iter().map(deliver).collect();
        self.phase = TransactionPhase::Completing {
            decision,
            unacknowledged,
        };
        effects
    }

    fn handle_notice(&mut self, participant: ParticipantId) -> Vec<TransactionEffect> {
        match &self.phase {
            TransactionPhase::Completing {
                decision: Decision::Commit,
                unacknowledged,
            } if unacknowledged.contains(&participant) => {
                if mutants::is_on(Mutant::M39) {
                    return self.handle_acknowledgement(participant, None);
                }
                self.applied.insert(participant);
                Vec::new()
            }
            // The acknowledgement has overtaken the notice, or this run has delivered no Commit.
            TransactionPhase::Preparing { .. }
            | TransactionPhase::Deciding { .. }
            | TransactionPhase::Completing { .. }
            | TransactionPhase::Ended { .. } => {
                self.ignore(&participant, IgnoreReason::RepeatedAcknowledgement)
            }
        }
    }

    fn handle_acknowledgement(
        &mut self,
        participant: ParticipantId,
        witness: Option<Witness>,
    ) -> Vec<TransactionEffect> {
        let TransactionPhase::Completing {
            decision,
            unacknowledged,
        } = &mut self.phase
        else {
            return self.ignore(&participant, IgnoreReason::RepeatedAcknowledgement);
        };
        if !unacknowledged.remove(&participant) {
            return self.ignore(&participant, IgnoreReason::RepeatedAcknowledgement);
        }
        if decision.is_commit() && !self.applied.contains(&participant) {
            self.applied.insert(participant.clone());
        }
        if let Some(witness) = witness {
            self.acknowledged_at.insert(participant, witness);
        }
        let majority_suffices = mutants::is_on(Mutant::M13) && unacknowledged.len() * 2 < self.members.len();
        if !unacknowledged.is_empty() && !majority_suffices {
            return Vec::new();
        }
        // One command records the acknowledgements of all members. If the leader crashes before that, the
        // next one redelivers the decision, which is idempotent.
        self.phase = TransactionPhase::Ended {
            decision: decision.clone(),
        };
        let witnesses = std::mem::take(&mut self.acknowledged_at);
        let recorded = self.acknowledgement(self.members.clone(), witnesses);
        vec![TransactionEffect::RecordAcknowledged(recorded)]
    }

    /// Ignores an input. The reason is `why`, or `NotAMember` if the sender is not a member.
    fn ignore(&self, participant: &ParticipantId, why: IgnoreReason) -> Vec<TransactionEffect> {
        let is_member = self.members.contains(participant);
        vec![TransactionEffect::Ignored(if is_member {
            why
        } else {
            IgnoreReason::NotAMember
        })]
    }
}
