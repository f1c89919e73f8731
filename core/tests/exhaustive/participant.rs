//! A participant: the driver around [`Branch`], its disk, and its resource manager.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;

use bytes::Bytes;
use unanimo_core::participant::{
    Admission, CommitCall, JournalState, Recovery, Watermark, commit_witness, is_notice_due, must_apply,
    repeats_yes, vote_witness, without_promise,
};
use unanimo_core::registration::{RegistrationPurpose, RegistrationReply, RegistrationVerdict};
use unanimo_core::table::{Addresses, Command, CommandResult, RegistryEntry, Witness};
use unanimo_core::{
    AbortReason, Branch, BranchEffect, BranchEffects, BranchInput, BranchPhase, Decision, Finish, Generation,
    Position, PrepareRequest, Record, Resolution, TransactionId, Vote,
};

use super::Protocol;
use super::message::{Envelope, InquiryAnswer, MemberVote, Message};
use super::names::{DEADLINE, HORIZON, NOW};
use super::rule::{Rule, StepKind};
use super::state::State;

/// Work of the resource manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Work {
    Prepare(u8),
    Commit(u8),
    Abort,
}

/// The result of a piece of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum WorkResult {
    /// The answer to the operation.
    Answered(MemberVote),
    /// The resource manager votes Yes, but only after the deadline.
    LateYes,
    /// The commit is visible, but not durable. The work continues.
    Visible,
    /// The decision is applied.
    Applied,
}

/// Durable effects of the resource manager for a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct DurableEffects {
    pub(crate) request: u8,
    pub(crate) times: u8,
}

/// Effects that wait until a record is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct DeferredEffects {
    transaction: u8,
    then: BranchEffects,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Member {
    /// The durable records of the journal.
    pub(crate) disk: Vec<Record>,
    /// Durable effects of the resource manager.
    pub(crate) done: BTreeMap<u8, DurableEffects>,
    /// The cluster has refused the participant, which lacks records (R11).
    pub(crate) refused: bool,
    /// The promises that an administrator has rolled back in the resource manager.
    pub(crate) rolled_back: BTreeSet<u8>,

    /// Records that are not synced.
    pub(crate) tail: Vec<Record>,
    deferred: Vec<DeferredEffects>,
    pub(crate) branches: BTreeMap<u8, Branch>,
    /// Pending Prepares of each transaction, as node and request.
    callers: BTreeMap<u8, BTreeSet<(u8, u8)>>,
    /// Pending deliveries of decisions.
    pending_deliveries: BTreeMap<u8, BTreeSet<u8>>,
    /// The transactions with holds. In a `contended` scope there is at most one.
    pub(crate) holds: BTreeSet<u8>,
    pub(crate) work: BTreeSet<(u8, Work)>,
    /// The commits that are visible and await their forced write.
    pub(crate) unsynced: BTreeSet<u8>,
    pub(crate) knows_watermark: bool,
    pub(crate) generation: Generation,
    start_position: Position,
    /// The number of its processes that died.
    lost_processes: u8,
    /// The cluster has yet to confirm the addresses of the remaining processes.
    pub(crate) is_unlisted: bool,

    /// For rule checks: the aborts that this generation knows of.
    known_aborts: BTreeSet<u8>,
    /// For rule checks: commits requested from the resource manager in this generation.
    asked_to_commit: BTreeSet<u8>,
    /// For rule checks: votes of this generation.
    votes: BTreeMap<u8, MemberVote>,
    /// For rule checks: the disk was replaced by an old copy, so answers may contradict earlier ones.
    pub(crate) has_old_copy: bool,
}

impl Member {
    /// A participant at its first start. If the scope checks generations, its registration is already
    /// confirmed.
    pub(crate) fn new(model: &Protocol) -> Self {
        let generation = Generation::of_start(1, 0);
        let started = Record::Started {
            cluster: model.names.cluster(),
            generation,
        };
        let disk = match model.scope.generations {
            true => vec![
                started,
                Record::Registered {
                    generation,
                    identity: None,
                },
            ],
            false => Vec::new(),
        };
        Self {
            disk,
            generation,
            ..Self::default()
        }
    }

    /// The participant's addresses, which change after each lost process.
    pub(crate) fn addresses(&self, model: &Protocol) -> Addresses {
        let address = format!("p:{}", 1 + self.lost_processes);
        match model.scope.lost_processes {
            0 => Addresses::One(address),
            _ => Addresses::Shared([address].into()),
        }
    }

    pub(crate) fn in_doubt(&self, transaction: u8) -> bool {
        let branch = self.branches.get(&transaction);
        branch.is_some_and(|branch| branch.in_doubt().is_some())
    }

    /// Whether the participant's disk has a Closed record.
    pub(crate) fn has_closed(&self) -> bool {
        let closed = |record: &Record| matches!(record, Record::Closed { .. });
        self.disk.iter().any(closed)
    }

    /// Whether the disk has the promise or the commit of this request.
    pub(crate) fn remembers(&self, model: &Protocol, request: u8) -> bool {
        let id = model.names.id(model.names.transaction_of(request));
        let hash = model.names.hash(Some(request));
        self.disk.iter().any(|record| match record {
            Record::Prepared(of, prepared) => *of == id && prepared.request_hash == hash,
            Record::Committed {
                transaction,
                request_hash,
            } => *transaction == id && *request_hash == hash,
            _ => false,
        })
    }

    fn has_committed(&self, id: TransactionId) -> bool {
        self.disk
            .iter()
            .any(|record| matches!(record, Record::Committed { transaction, .. } if *transaction == id))
    }

    /// Whether no work is running or waiting for a sync.
    pub(crate) fn is_quiet(&self) -> bool {
        self.tail.is_empty() && self.work.is_empty()
    }
}

impl State {
    /// A message arrives at a member.
    pub(crate) fn deliver_to_member(&mut self, model: &Protocol, envelope: Envelope) {
        let Envelope {
            node,
            member,
            transaction,
            message,
        } = envelope;
        let input = match message {
            Message::Prepare {
                request,
                members,
                with_operation,
            } => {
                let asked = model.names.request(request);
                let operation = asked.branches().get(model.names.participant(member));
                let prepare = PrepareRequest {
                    cluster: model.names.cluster(),
                    members: model.names.members(members),
                    request_hash: asked.hash(),
                    operation: operation.filter(|_| with_operation).cloned(),
                    receipt: None,
                    deadline: DEADLINE,
                };
                self.count_prepare(model, member, transaction);
                let callers = self.member_mut(member).callers.entry(transaction).or_default();
                callers.insert((node, request));
                BranchInput::Prepare(prepare)
            }
            Message::Commit { request } => {
                self.add_pending_delivery(member, transaction, node);
                let request_hash = model.names.hash(Some(request));
                BranchInput::Commit { request_hash }
            }
            Message::Abort { .. } => {
                self.add_pending_delivery(member, transaction, node);
                BranchInput::Abort
            }
            Message::Answered { request, answer } => BranchInput::Answered {
                request_hash: model.names.hash(Some(request)),
                decision: match answer {
                    InquiryAnswer::Committed => Decision::Commit,
                    InquiryAnswer::Aborted => Decision::Abort(AbortReason::Presumed),
                },
            },
            Message::Inquire { .. }
            | Message::Voted { .. }
            | Message::Expired
            | Message::Applied
            | Message::Acknowledged { .. } => {
                unreachable!("message for a coordinator delivered to a participant")
            }
        };
        if self.reject_if_closed(model, (node, member, transaction), &input) {
            return;
        }
        let at = self.member(member);
        let needs_check = at
            .branches
            .get(&transaction)
            .is_some_and(|branch| repeats_yes(branch, &input));
        if needs_check && at.rolled_back.contains(&transaction) {
            model.tally.increment(StepKind::PromiseMissed);
            let (_, effects) = without_promise(model.names.id(transaction)).step(input, NOW);
            return self.execute_branch_effects(model, member, transaction, effects, Some(node));
        }
        let aborts = |input: &BranchInput| match input {
            BranchInput::Abort => true,
            BranchInput::Answered { decision, .. } => {
                !decision.is_commit() && self.member(member).in_doubt(transaction)
            }
            _ => false,
        };
        if aborts(&input) {
            self.member_mut(member).known_aborts.insert(transaction);
        }
        self.step_branch(model, member, transaction, input, Some(node));
    }

    fn add_pending_delivery(&mut self, member: u8, transaction: u8, node: u8) {
        let pending_deliveries = self
            .member_mut(member)
            .pending_deliveries
            .entry(transaction)
            .or_default();
        pending_deliveries.insert(node);
    }

    fn count_prepare(&self, model: &Protocol, member: u8, transaction: u8) {
        let branch = self.member(member).branches.get(&transaction);
        match branch.map(Branch::phase) {
            Some(BranchPhase::Prepared(_)) => model.tally.increment(StepKind::PrepareInDoubt),
            Some(BranchPhase::Finished(Finish::Aborted { .. })) => {
                model.tally.increment(StepKind::PrepareMetTombstone)
            }
            _ => {}
        }
    }

    /// Refuses to start work for a closed id: a missing branch may have been forgotten (R7). Returns true if
    /// it answered the message.
    fn reject_if_closed(
        &mut self,
        model: &Protocol,
        (node, member, transaction): (u8, u8, u8),
        input: &BranchInput,
    ) -> bool {
        let from = self.member(member);
        if from.branches.contains_key(&transaction) {
            return false;
        }
        let horizon = |is_known: bool| Watermark::new(is_known.then_some(TransactionId::first_at(HORIZON)));
        let durable = || horizon(from.has_closed());
        let id = model.names.id(transaction);
        let message = match horizon(from.knows_watermark).admit(id, input, NOW, durable) {
            Admission::Step => return false,
            Admission::Acknowledge => {
                if matches!(input, BranchInput::Commit { .. }) {
                    model.tally.increment(StepKind::UnknownAcknowledged);
                }
                Message::Acknowledged { witness: None }
            }
            Admission::Expired => {
                model.tally.increment(StepKind::ExpiredToLeader);
                Message::Expired
            }
            Admission::Premature => unreachable!("no id of the model is far ahead"),
        };
        self.member_mut(member).callers.remove(&transaction);
        self.member_mut(member).pending_deliveries.remove(&transaction);
        self.send(Envelope {
            node,
            member,
            transaction,
            message,
        });
        true
    }

    /// Fires the branch's in-doubt timer, so that the branch sends an inquiry to this node.
    pub(crate) fn fire_inquiry_timer(&mut self, model: &Protocol, member: u8, transaction: u8, node: u8) {
        self.step_branch(model, member, transaction, BranchInput::TimerFired, Some(node));
    }

    /// The resource manager finishes a piece of work.
    pub(crate) fn finish(
        &mut self,
        model: &Protocol,
        member: u8,
        (transaction, work): (u8, Work),
        end: WorkResult,
    ) {
        if end == WorkResult::Visible {
            self.member_mut(member).unsynced.insert(transaction);
            let facts = std::sync::Arc::make_mut(&mut self.facts);
            facts.visible.insert((member, transaction));
            return self.send_notices(model, member, transaction);
        }
        let run = matches!(work, Work::Prepare(_)).then(|| self.count_run(model, member, transaction));
        let run = run.flatten();
        let changed = self.member_mut(member);
        changed.work.remove(&(transaction, work));
        changed.unsynced.remove(&transaction);
        let input = match (work, end) {
            (Work::Prepare(request), WorkResult::Answered(MemberVote::Yes) | WorkResult::LateYes) => {
                changed.holds.insert(transaction);
                let (redo, result) = (Bytes::from_iter(once(request).chain(run)), model.output(run));
                BranchInput::Resolved(Resolution::Yes { redo, result })
            }
            (Work::Prepare(_), WorkResult::Answered(MemberVote::ReadOnly)) => {
                BranchInput::Resolved(Resolution::ReadOnly)
            }
            (Work::Prepare(_), WorkResult::Answered(MemberVote::No)) => {
                changed.known_aborts.insert(transaction);
                let reason = model.reason(run);
                BranchInput::Resolved(Resolution::No { reason })
            }
            (Work::Commit(request), WorkResult::Applied) => {
                self.commit(model, member, transaction, request);
                BranchInput::Applied
            }
            (Work::Abort, WorkResult::Applied) => {
                changed.holds.remove(&transaction);
                BranchInput::Applied
            }
            (Work::Prepare(_) | Work::Commit(_) | Work::Abort, _) => {
                unreachable!("{work:?} does not end with {end:?}")
            }
        };
        let now = if end == WorkResult::LateYes { DEADLINE } else { NOW };
        self.step_branch_at(model, member, transaction, input, None, now);
    }

    /// Tells the nodes that wait for an acknowledgement if the commit is applied.
    fn send_notices(&mut self, model: &Protocol, member: u8, transaction: u8) {
        let from = self.member(member);
        let call = match from.unsynced.contains(&transaction) {
            true => CommitCall::Returned,
            false => CommitCall::Pending,
        };
        let is_due = |branch| is_notice_due(branch, call);
        if !model.sends_notices(member) || !from.branches.get(&transaction).is_some_and(is_due) {
            return;
        }
        let waiting = from.pending_deliveries.get(&transaction).cloned();
        for node in waiting.unwrap_or_default() {
            self.send(Envelope {
                node,
                member,
                transaction,
                message: Message::Applied,
            });
        }
    }

    /// Applies the effect idempotently.
    fn commit(&mut self, model: &Protocol, member: u8, transaction: u8, request: u8) {
        if self.member(member).rolled_back.contains(&transaction) {
            return self.record_violation(
                Rule::Atomicity,
                "a transaction commits without a member's promise",
            );
        }
        let changed = self.member_mut(member);
        changed.holds.remove(&transaction);
        let done = changed
            .done
            .entry(transaction)
            .or_insert(DurableEffects { request, times: 0 });
        if !must_apply(done.times > 0) {
            return model.tally.increment(StepKind::CommitRepeatedByResource);
        }
        done.times += 1;
        if done.times > 1 {
            self.record_violation(Rule::Once, "effect applied twice");
        }
        match self.facts.decided.get(&transaction).copied() {
            Some(outcome) if outcome.commits(request) => {
                if model.members_of(request) & (1 << member) == 0 {
                    self.record_violation(Rule::Atomicity, "effect applied at a non-member");
                }
            }
            Some(_) => self.record_violation(Rule::Atomicity, "a transaction without a Commit takes effect"),
            None => self.record_violation(Rule::Atomicity, "an undecided transaction takes effect"),
        }
    }

    /// Syncs the journal, and then executes the deferred effects.
    pub(crate) fn sync(&mut self, model: &Protocol, member: u8) {
        let changed = self.member_mut(member);
        let written = std::mem::take(&mut changed.tail);
        changed.disk.extend(written);
        for deferred in std::mem::take(&mut changed.deferred) {
            self.execute_branch_effects(model, member, deferred.transaction, deferred.then, None);
            self.step_branch(model, member, deferred.transaction, BranchInput::Recorded, None);
        }
    }

    /// Power loss and restart: the disk has the synced records and the first `keep` of the unsynced ones.
    pub(crate) fn crash(&mut self, model: &Protocol, member: u8, keep: usize) {
        self.drop_volatile_state(model, member, keep);
        self.restart(model, member);
    }

    /// A process crashes and loses its memory. Another process that shares the durable state takes over, in
    /// the same generation.
    pub(crate) fn lose_process(&mut self, model: &Protocol, member: u8, keep: usize) {
        self.drop_volatile_state(model, member, keep);
        self.recover(model, member);
        let survivor = self.member_mut(member);
        (survivor.lost_processes, survivor.is_unlisted) = (survivor.lost_processes + 1, true);
        // Each change of the addresses advances the journal position.
        survivor.disk.push(survivor.registered_record());
    }

    /// Drops the volatile state. The first `keep` unsynced records survive.
    fn drop_volatile_state(&mut self, model: &Protocol, member: u8, keep: usize) {
        let crashed = self.member_mut(member);
        if crashed
            .branches
            .values()
            .any(|branch| branch.in_doubt().is_some())
        {
            model.tally.increment(StepKind::CrashInDoubt);
        }
        let lost = crashed.tail.split_off(keep);
        for record in &lost {
            match record {
                Record::Prepared(..) => model.tally.increment(StepKind::CrashLostPromise),
                Record::Aborted { .. } => model.tally.increment(StepKind::CrashLostTombstone),
                _ => {}
            }
        }
        let kept = std::mem::take(&mut crashed.tail);
        crashed.disk.extend(kept);
    }

    /// The disk and the data of the resource manager are replaced by an old copy.
    pub(crate) fn restore_old_copy(&mut self, model: &Protocol, member: u8, records: usize) {
        let crashed = self.member_mut(member);
        crashed.disk.truncate(records);
        let disk = crashed.disk.clone();
        let committed = |transaction: &u8| {
            let id = model.names.id(*transaction);
            let is = |record: &Record| matches!(record, Record::Committed { transaction, .. } if *transaction == id);
            disk.iter().any(is)
        };
        crashed.done.retain(|transaction, _| committed(transaction));
        crashed.has_old_copy = true;
        self.restart(model, member);
    }

    fn restart(&mut self, model: &Protocol, member: u8) {
        self.recover(model, member);
        if model.scope.generations {
            let before = self.member(member).generation;
            self.member_mut(member).begin_generation(model, before);
        }
    }

    /// Rebuilds the branches from the journal, and restores their holds before any message arrives.
    fn recover(&mut self, model: &Protocol, member: u8) {
        let before = self.member(member).clone();
        let records = (1..).map(Position).zip(before.disk.iter().cloned());
        let Ok(recovery) = Recovery::of(records) else {
            return self.record_violation(
                Rule::NoAlarm,
                "the participant's journal records contradict each other",
            );
        };
        let mut after = Member {
            generation: before.generation,
            start_position: before.start_position,
            lost_processes: before.lost_processes,
            is_unlisted: before.is_unlisted,
            knows_watermark: before.has_closed(),
            disk: before.disk,
            done: before.done,
            rolled_back: before.rolled_back,
            has_old_copy: before.has_old_copy,
            ..Member::default()
        };
        for recovered in recovery.into_branches() {
            let transaction = model.names.transaction(recovered.branch.transaction());
            let transaction = transaction.expect("all transactions are known");
            if recovered.redo_to_restore().is_some() {
                after.holds.insert(transaction);
            }
            let branch = recovered.branch;
            if matches!(branch.phase(), BranchPhase::Finished(Finish::Aborted { .. })) {
                after.known_aborts.insert(transaction);
            }
            after.branches.insert(transaction, branch);
        }
        *self.member_mut(member) = after;
    }

    /// Proposes a registration.
    pub(crate) fn register(&mut self, model: &Protocol, member: u8, node: u8) {
        let from = self.member(member);
        let registration = RegistryEntry {
            addresses: from.addresses(model),
            witness: from.witness_to_register(),
        };
        if self.must_wait(model, member, registration.witness) {
            return;
        }
        let participant = model.names.participant(member).clone();
        self.propose(
            node,
            Command::Register {
                participant,
                registration,
            },
        );
    }

    /// Handles the reply to a registration. Ignores replies for earlier generations.
    pub(crate) fn handle_registration_reply(
        &mut self,
        model: &Protocol,
        member: u8,
        registration: &RegistryEntry,
        result: &CommandResult,
    ) {
        let (offered, changed) = (registration.witness, self.member_mut(member));
        if changed.generation != offered.generation {
            return;
        }
        let purpose = match offered == changed.start() {
            true => RegistrationPurpose::Start,
            false => RegistrationPurpose::Renewal,
        };
        let reply = RegistrationReply::of(purpose, registration, result);
        if let RegistrationReply::LaterPosition(_) = reply {
            model.tally.increment(StepKind::RenewalOvertaken);
        }
        match reply.verdict(offered, changed.witness_to_register()) {
            RegistrationVerdict::Confirmed => {
                changed.is_unlisted &= registration.addresses != changed.addresses(model);
                let record = changed.registered_record();
                if !changed.is_registered() && !changed.tail.contains(&record) {
                    changed.tail.push(record);
                }
            }
            // The participant retries until the cluster has its generation and its addresses.
            RegistrationVerdict::Overtaken | RegistrationVerdict::Inconclusive => {}
            RegistrationVerdict::Refused | RegistrationVerdict::MissingPosition(_) => {
                model.tally.increment(StepKind::OldCopyRefused);
                changed.refused = true;
                if !changed.has_old_copy {
                    self.record_violation(Rule::NoAlarm, "the newest data was refused as an old copy");
                }
            }
        }
    }

    /// The participant learns the watermark from a message, and records it.
    pub(crate) fn learn_watermark(&mut self, model: &Protocol, member: u8) {
        let record = Record::Closed {
            cluster: model.names.cluster(),
            generation: self.member(member).generation,
            identity: None,
            below: TransactionId::first_at(HORIZON),
        };
        let changed = self.member_mut(member);
        changed.knows_watermark = true;
        changed.tail.push(record);
    }

    /// Forgets closed transactions that have ended, in memory and on disk. Promises are kept.
    pub(crate) fn forget(&mut self, model: &Protocol, member: u8) {
        let changed = self.member_mut(member);
        let over = |branch: &Branch| matches!(branch.phase(), BranchPhase::Finished(_));
        let forgotten: Vec<u8> = changed
            .branches
            .iter()
            .filter(|(_, branch)| over(branch))
            .map(|(transaction, _)| *transaction)
            .collect();
        for transaction in forgotten {
            let id = model.names.id(transaction);
            changed.branches.remove(&transaction);
            changed.disk.retain(|record| match record {
                Record::Prepared(of, _) => *of != id,
                Record::Committed { transaction, .. } | Record::Aborted { transaction, .. } => {
                    *transaction != id
                }
                Record::Started { .. } | Record::Registered { .. } | Record::Closed { .. } => true,
            });
        }
    }

    fn step_branch(
        &mut self,
        model: &Protocol,
        member: u8,
        transaction: u8,
        input: BranchInput,
        node: Option<u8>,
    ) {
        self.step_branch_at(model, member, transaction, input, node, NOW);
    }

    fn step_branch_at(
        &mut self,
        model: &Protocol,
        member: u8,
        transaction: u8,
        input: BranchInput,
        node: Option<u8>,
        now: unanimo_core::Timestamp,
    ) {
        let id = model.names.id(transaction);
        let known = self.member(member).branches.get(&transaction).cloned();
        let before = known.unwrap_or_else(|| Branch::unknown(id));
        let was_abort = input == BranchInput::Abort;
        let (after, effects) = before.clone().step(input, now);
        count_move(model, before.phase(), after.phase(), was_abort);
        self.check_move(model, member, transaction, before.phase(), after.phase());
        if *after.phase() != BranchPhase::Unknown {
            self.member_mut(member).branches.insert(transaction, after);
        }
        self.execute_branch_effects(model, member, transaction, effects, node);
        self.send_notices(model, member, transaction);
    }

    /// Only the decision releases a promise (R3), and a member that promised never aborts a committed
    /// transaction.
    fn check_move(
        &mut self,
        model: &Protocol,
        member: u8,
        transaction: u8,
        from: &BranchPhase,
        to: &BranchPhase,
    ) {
        if from == to {
            return;
        }
        if let BranchPhase::Prepared(prepared) = from {
            let request = model.names.number_of_request(prepared.request_hash);
            let request = request.expect("a prepared branch has had a Prepare");
            match (to, self.commits(model, transaction, request)) {
                (BranchPhase::Committing(_), Some(true)) | (BranchPhase::Aborting { .. }, Some(false)) => {}
                _ => self.record_violation(Rule::Promise, "a promise ends without its decision"),
            }
        }
        let aborts = matches!(
            to,
            BranchPhase::Cancelling
                | BranchPhase::Aborting { .. }
                | BranchPhase::Finished(Finish::Aborted { .. })
        );
        let committed = self.facts.decided.get(&transaction).copied();
        let committed = committed.filter(|outcome| outcome.commit);
        if let Some(request) = committed.and_then(|outcome| outcome.request)
            && aborts
            && !self.member(member).has_old_copy
            && self.has_voted(member, request, MemberVote::Yes)
        {
            self.record_violation(
                Rule::Atomicity,
                "a member that voted Yes aborts a committed transaction",
            );
        }
    }

    /// Executes the effects in order; those after a record wait for the sync.
    fn execute_branch_effects(
        &mut self,
        model: &Protocol,
        member: u8,
        transaction: u8,
        effects: BranchEffects,
        node: Option<u8>,
    ) {
        let mut effects = effects.into_iter();
        while let Some(effect) = effects.next() {
            let changed = self.member_mut(member);
            match effect {
                BranchEffect::Prepare(operation) => {
                    let request = model.names.request_in(operation.as_bytes());
                    changed.work.insert((transaction, Work::Prepare(request)));
                    if changed.known_aborts.contains(&transaction) {
                        self.record_violation(Rule::NoIsRemembered, "an aborted branch is prepared");
                    }
                }
                BranchEffect::Commit { redo } => {
                    let request = model.names.request_in(&redo);
                    changed.work.insert((transaction, Work::Commit(request)));
                    let first = changed.asked_to_commit.insert(transaction);
                    if !first || changed.has_committed(model.names.id(transaction)) {
                        self.record_violation(Rule::Once, "duplicate commit call to the resource manager");
                    }
                    self.check_committed_run(model, member, transaction, redo.get(1).copied());
                }
                BranchEffect::Abort { .. } => _ = changed.work.insert((transaction, Work::Abort)),
                BranchEffect::RecordUnforced(record) => changed.tail.push(record),
                BranchEffect::Record(record) => {
                    let confirms_early = !record.must_be_durable();
                    changed.tail.push(record);
                    let then = effects.collect();
                    if confirms_early {
                        self.execute_branch_effects(model, member, transaction, then, None);
                        return self.step_branch(model, member, transaction, BranchInput::Recorded, None);
                    }
                    changed.deferred.push(DeferredEffects { transaction, then });
                    return;
                }
                BranchEffect::Vote(vote) => {
                    let waiting = changed.callers.remove(&transaction);
                    for caller in waiting.unwrap_or_default() {
                        self.reply_vote(model, member, transaction, caller, &vote);
                    }
                }
                BranchEffect::Answer(vote) => {
                    let node = node.expect("only a Prepare is answered, and some node has sent it");
                    for caller in self.take_callers_of(member, transaction, node) {
                        self.reply_vote(model, member, transaction, caller, &vote);
                    }
                }
                BranchEffect::Acknowledge => {
                    let waiting = changed.pending_deliveries.remove(&transaction);
                    for node in waiting.unwrap_or_default() {
                        self.acknowledge(model, node, member, transaction);
                    }
                }
                BranchEffect::Inquire => {
                    let node = node.expect("an inquiry has a target node");
                    self.inquire(model, member, transaction, node);
                }
                BranchEffect::Refuse(_) => {
                    changed.pending_deliveries.remove(&transaction);
                    // An old copy lacks its promise, and may get the decision before the cluster refuses the
                    // copy.
                    if changed.has_old_copy {
                        continue;
                    }
                    self.record_violation(Rule::NoAlarm, "a member raises an alarm");
                }
                BranchEffect::Ignored(_) => {}
                BranchEffect::Join(_)
                | BranchEffect::Extend { .. }
                | BranchEffect::RequestVote { .. }
                | BranchEffect::AnswerPendingJoin(_)
                | BranchEffect::AnswerJoin(_) => unreachable!("the model has no joins"),
            }
        }
    }

    /// Takes the pending calls of this node. A node runs one request per id, so all these calls are for the
    /// same request.
    fn take_callers_of(&mut self, member: u8, transaction: u8, node: u8) -> Vec<(u8, u8)> {
        let changed = self.member_mut(member);
        let waiting = changed.callers.remove(&transaction).unwrap_or_default();
        let (answered, still): (BTreeSet<_>, BTreeSet<_>) =
            waiting.into_iter().partition(|(caller, _)| *caller == node);
        if !still.is_empty() {
            changed.callers.insert(transaction, still);
        }
        answered.into_iter().collect()
    }

    fn inquire(&mut self, model: &Protocol, member: u8, transaction: u8, node: u8) {
        let branch = &self.member(member).branches[&transaction];
        let promise = branch.in_doubt().expect("only a branch in doubt inquires");
        let request = model.names.number_of_request(promise.request_hash);
        let message = Message::Inquire {
            request: request.expect("a prepared branch has had a Prepare"),
            members: model.names.bits(&promise.members),
        };
        self.send(Envelope {
            node,
            member,
            transaction,
            message,
        });
    }

    fn reply_vote(
        &mut self,
        model: &Protocol,
        member: u8,
        transaction: u8,
        (node, request): (u8, u8),
        vote: &Vote,
    ) {
        let from = self.member(member);
        let witness = vote_witness(vote, from.promised_at(model.names.id(transaction)), from.start());
        // In scopes that do not check generations, positions would only enlarge the state space.
        let witness = witness.filter(|_| model.scope.generations);
        let run = self.run_in_vote(model, vote);
        let vote = match vote {
            Vote::Yes | Vote::YesWith(_) => MemberVote::Yes,
            Vote::ReadOnly => MemberVote::ReadOnly,
            Vote::No { .. } => MemberVote::No,
        };
        self.check_vote(model, member, transaction, request, vote);
        self.send(Envelope {
            node,
            member,
            transaction,
            message: Message::Voted {
                request,
                vote,
                run,
                witness,
            },
        });
    }

    /// A Yes has a durable record (R3), and a duplicate Prepare gets the same vote (R9).
    fn check_vote(&mut self, model: &Protocol, member: u8, transaction: u8, request: u8, vote: MemberVote) {
        if vote == MemberVote::Yes && !self.member(member).remembers(model, request) {
            self.record_violation(Rule::Promise, "a Yes without a durable promise");
        }
        let is_lost = self.member(member).rolled_back.contains(&transaction);
        let aborted = is_lost || self.commits(model, transaction, request) == Some(false);
        let promised = self.has_voted(member, request, MemberVote::Yes);
        if promised && vote != MemberVote::Yes && !aborted && !self.member(member).has_old_copy {
            self.record_violation(Rule::Once, "member retracted its Yes without an Abort decision");
        }
        if self.has_voted(member, request, MemberVote::ReadOnly) && vote == MemberVote::Yes {
            model.tally.increment(StepKind::ReadOnlyThenPromised);
        }
        let before = self.member_mut(member).votes.insert(request, vote);
        let same = match (before, vote) {
            (None, _) => true,
            // A No may follow a Yes only after an Abort, which replaces the promise with a tombstone.
            (Some(MemberVote::Yes), MemberVote::No) => aborted,
            (Some(before), vote) => before == vote,
        };
        if !same {
            self.record_violation(Rule::Once, "a duplicate Prepare got a different vote");
        }
        let is_rival = |other: u8| other != request && model.names.transaction_of(other) == transaction;
        if vote == MemberVote::No && self.member(member).votes.keys().copied().any(is_rival) {
            model.tally.increment(StepKind::PrepareMismatch);
        }
    }

    fn acknowledge(&mut self, model: &Protocol, node: u8, member: u8, transaction: u8) {
        let from = self.member(member);
        let committed = match self.facts.decided.get(&transaction) {
            Some(outcome) => outcome.request.filter(|_| outcome.commit),
            None => {
                return self
                    .record_violation(Rule::WriteAheadDecision, "a Commit or Abort without a decision");
            }
        };
        let durable = from.has_committed(model.names.id(transaction));
        let promised = committed.is_some_and(|request| self.has_voted(member, request, MemberVote::Yes));
        if promised && !durable && !from.has_old_copy {
            self.record_violation(Rule::Once, "commit acknowledged before sync");
        }
        let from = self.member(member);
        let (generation, durable) = (from.generation, Position(from.disk.len() as u64));
        let witness = commit_witness(from.is_registered(), generation, durable);
        let envelope = Envelope {
            node,
            member,
            transaction,
            message: Message::Acknowledged { witness },
        };
        if self.network.contains(&envelope) {
            model.tally.increment(StepKind::DuplicateAcknowledgement);
        }
        self.send(envelope);
    }
}

impl Member {
    /// The generation, and the end of the journal with which it registers.
    fn start(&self) -> Witness {
        Witness {
            generation: self.generation,
            position: self.start_position,
        }
    }

    fn registered_record(&self) -> Record {
        Record::Registered {
            generation: self.generation,
            identity: None,
        }
    }

    /// Whether the confirmation of its generation is durable.
    pub(crate) fn is_registered(&self) -> bool {
        self.disk.contains(&self.registered_record())
    }

    /// The witness for a registration: the journal's end at startup until the generation is confirmed, and
    /// its current end after that.
    fn witness_to_register(&self) -> Witness {
        match self.is_registered() {
            true => Witness {
                position: Position(self.disk.len() as u64),
                ..self.start()
            },
            false => self.start(),
        }
    }

    /// The position of the promise.
    fn promised_at(&self, id: TransactionId) -> Option<Position> {
        let promise = |record: &Record| matches!(record, Record::Prepared(of, _) if *of == id);
        let index = self.disk.iter().position(promise);
        index.map(|index| Position(index as u64 + 1))
    }

    /// Begins the next generation, and makes it durable before any message is sent.
    fn begin_generation(&mut self, model: &Protocol, before: Generation) {
        let mut state = JournalState::default();
        for (position, record) in (1..).map(Position).zip(&self.disk) {
            state.apply(position, record);
        }
        self.start_position = state.registered_position(Position(self.disk.len() as u64));
        // The random half differs in each generation, even after a start on an old copy.
        let random = before.0 as u32 + 1;
        self.generation = state.generation.next(random);
        self.disk.push(Record::Started {
            cluster: model.names.cluster(),
            generation: self.generation,
        });
    }
}

fn count_move(model: &Protocol, from: &BranchPhase, to: &BranchPhase, was_abort: bool) {
    match (from, to) {
        (BranchPhase::Unknown, BranchPhase::Finished(Finish::Aborted { .. })) if was_abort => {
            model.tally.increment(StepKind::AbortOvertookPrepare);
        }
        (BranchPhase::Preparing(_), BranchPhase::Cancelling) => {
            model.tally.increment(StepKind::AbortWhileWorking)
        }
        (BranchPhase::Promising(_), BranchPhase::Aborting { .. }) => {
            model.tally.increment(StepKind::AbortWhilePromising)
        }
        _ => {}
    }
}
