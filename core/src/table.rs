//! The decision table: the replicated state of a cluster.
//!
//! Every coordinator node has a replica of the table. A leader changes it by proposing a [`Command`] to Raft,
//! and every replica passes the same commands, in the same order, to [`apply`]. That function reads the table
//! through a [`View`], and returns the [`Change`]s to store, so the replicas on disk and the
//! [`DecisionTable`] in memory share all rules.
//!
//! The table has a [`DecisionRecord`] for each decided transaction, a [`RegistryEntry`] for each participant
//! ([R11](crate::registration)), and a [`KeyBinding`] for each idempotency key ([R12](crate::coordinator)).
//! It also has the cluster's [`Horizon`], [`Settings`], audit trail and revoked certificates.
//!
//! # R1: one decision
//!
//! Several decisions may be proposed for one transaction: by a deposed leader and its successor, or by a
//! leader that has all votes while the initiator asks for an abort. So each record is a write-once register.
//! The first [`Decide`](Command::Decide) that is applied wins, and every later one gets the stored decision
//! as its result. The entry of that first command in Raft's log is the transaction's commit point.
//!
//! # R7: retention
//!
//! The table cannot keep every record for ever. But if it merely dropped one, a late retry would find the id
//! undecided, and run the transaction again. So ids begin with a timestamp, and the table has a *watermark*
//! that follows cluster time at the distance of the retention window. An id below the watermark is *closed*:
//! the table accepts no decision for it.
//!
//! A record [may be forgotten](DecisionRecord::may_be_forgotten) once its id is closed and it has been kept
//! for a whole window. A commit also stays until every member has acknowledged it. So a member that is still
//! in doubt about a closed id without a record can be told to abort. An initiator that asks about such an id
//! is told that the outcome has expired, because it may have been a commit.
//!
//! # Replay
//!
//! A replica that restarts from an older durable state replays the log over it, and must end with the same
//! table. So commands are idempotent and monotone. This relies on the order of the leaders' proposals: they
//! propose an acknowledgement only after its decision, a `Forget` only after the watermark has passed the
//! transaction, and a `Bind` or `Release` only if the table allows it.
//!
//! Replicas never replay an entry over the effects of *later* entries. Such a replay could change the table
//! in two cases. If a key has been released, the replay would bind it to a refused request or an earlier
//! attempt whose id is not closed yet. The replay would also restore a revocation that an operator has
//! undone, or that the limit refused.
//!
//! During an upgrade, replicas of two versions apply the same log. So each change of [`apply`] waits for a
//! [`Level`], which the cluster reaches when all its nodes support it.

mod audit;
mod binding;
mod command;
mod identity;
mod merge;
mod record;
mod registration;
mod revocation;
mod settings;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use crate::access::SerialNumber;
use crate::mutants::{self, Mutant};
use crate::{AbortReason, Decision, Members, ParticipantId, Reason, Timestamp, TransactionId};

pub use audit::{AUDIT_TRAIL_LENGTH, AuditEntry, AuditId, CommandOutcome};
pub use binding::find_binding;
pub use binding::{HolderId, KeyBinding, KeySlot};
pub(crate) use binding::{Lookup, look_up, may_pass_key};
pub use command::{Change, Command, CommandResult, Proposal};
pub use identity::{ClusterIdentity, IdentityError, Predecessors};
pub use record::{DecisionRecord, Horizon, Witness};
pub use registration::{Addresses, RegistryEntry};
pub use revocation::{Revocation, may_revoke, revoked_until};
pub(crate) use settings::{CATCH_UP, max_time_step};
pub use settings::{Level, Setting, Settings, retained_for, time_step};

/// Read access to a table, in memory or on disk.
pub trait View {
    /// The error of a failed read.
    type Error;

    /// The record of a transaction, if it is decided.
    fn record(&self, transaction: TransactionId) -> Result<Option<DecisionRecord>, Self::Error>;

    /// The registration of a participant, if it has ever registered.
    fn registration(&self, participant: &ParticipantId) -> Result<Option<RegistryEntry>, Self::Error>;

    /// Whether a participant is registered and has not been removed. Hot path, as is
    /// [`witness`](Self::witness).
    fn is_registered(&self, participant: &ParticipantId) -> Result<bool, Self::Error> {
        let known = self.registration(participant)?;
        Ok(known.is_some_and(|known| !known.is_removed()))
    }

    /// The highest known generation and journal position of a participant, if it has ever registered. Hot
    /// path: read for each member of each decision.
    fn witness(&self, participant: &ParticipantId) -> Result<Option<Witness>, Self::Error> {
        Ok(self.registration(participant)?.map(|known| known.witness))
    }

    /// Cluster time and watermark.
    fn horizon(&self) -> Result<Horizon, Self::Error>;

    /// The binding in this slot, if there is one.
    fn binding(&self, slot: &KeySlot) -> Result<Option<KeyBinding>, Self::Error>;

    /// The settings of the cluster; none at [`Level::FIRST`].
    fn settings(&self) -> Result<Option<Settings>, Self::Error>;

    /// The entries of the audit trail with this outcome.
    fn audited(&self, outcome: CommandOutcome) -> Result<BTreeSet<AuditId>, Self::Error>;

    /// All revocations, by the certificate's serial number.
    fn revoked(&self) -> Result<BTreeMap<SerialNumber, Revocation>, Self::Error>;
}

/// Applies one command: returns the changes of the table, and the result for the proposer. Pure except for
/// the reads.
pub fn apply<V: View>(view: &V, command: &Command) -> Result<(Vec<Change>, CommandResult), V::Error> {
    match command {
        Command::Decide(proposal) => decide(view, proposal),
        Command::Acknowledge {
            transactions,
            participants,
            witnesses,
        } => acknowledge(view, transactions, participants, witnesses),
        Command::Register {
            participant,
            registration,
        } => register(view, participant, registration),
        Command::Advance(horizon) => advance(view, *horizon),
        Command::Forget { transactions } => forget(view, transactions),
        Command::Bind { key, binding, after } => binding::bind(view, key, binding, *after),
        Command::Release { keys } => binding::release(view, keys),
        Command::Configure(setting) => configure(view, *setting),
        Command::Unregister { participant } => unregister(view, participant),
        Command::Audit(entry) => {
            let known = view.audited(entry.outcome())?;
            Ok((audit::add(&known, entry), CommandResult::Audited))
        }
        Command::Revoke { serial, revocation } => revocation::revoke(view, serial, revocation),
    }
}

/// Whether the cluster has reached a level. Until it has, commands keep the effect that they have at its
/// current level, because a stored log may be replayed.
fn has_reached<V: View>(view: &V, level: Level) -> Result<bool, V::Error> {
    Ok(view.settings()?.is_some_and(|settings| settings.level >= level))
}

fn decide<V: View>(view: &V, proposal: &Proposal) -> Result<(Vec<Change>, CommandResult), V::Error> {
    // The first applied decision wins (R1).
    let key = key_of(proposal);
    if let Some(stored) = view.record(key)?.filter(|_| !mutants::is_on(Mutant::M6)) {
        return Ok((Vec::new(), CommandResult::Decided(stored)));
    }
    // Below the watermark a missing record is inconclusive, because the table may have forgotten it (R7).
    let horizon = view.horizon()?;
    if horizon.has_closed(proposal.transaction) {
        let watermark = horizon.watermark;
        return Ok((Vec::new(), CommandResult::Expired { watermark }));
    }
    let participants = if proposal.decision.is_commit() && !mutants::is_on(Mutant::M16) {
        superseded_participants(view, &proposal.witnesses)?
    } else {
        Members::new()
    };
    if !participants.is_empty() {
        return Ok((Vec::new(), CommandResult::Superseded { participants }));
    }
    let mut record = proposal.record();
    let settings = view.settings()?;
    if settings.is_some() {
        record.recorded = horizon.time;
    }
    // A log that was written below this level has to give the records that it gave then.
    if settings.is_none_or(|settings| settings.level < Level::ANSWERS) {
        record.results.clear();
        if let Decision::Abort(AbortReason::VotedNo { reason, .. }) = &mut record.decision {
            *reason = Reason::of_record(reason.to_string());
        }
    }
    let mut changes = vec![Change::Record(key, record.clone())];
    for (participant, witness) in &proposal.witnesses {
        changes.extend(raise_witness(view, participant, *witness)?);
    }
    Ok((changes, CommandResult::Decided(record)))
}

/// The key of a decision record: the transaction.
fn key_of(proposal: &Proposal) -> TransactionId {
    let transaction = proposal.transaction;
    if mutants::is_on(Mutant::M7) && !proposal.decision.is_commit() {
        return TransactionId::from_u128(transaction.as_u128() ^ 1).unwrap_or(transaction);
    }
    transaction
}

/// Raises the known journal position of a participant (R11).
fn raise_witness<V: View>(
    view: &V,
    participant: &ParticipantId,
    witness: Witness,
) -> Result<Option<Change>, V::Error> {
    // Only a witness of the registered generation raises the position. A witness of a later generation would
    // make that generation's pending registration look outdated. A witness of an earlier generation is not
    // needed, because the later registration proved that no decided promise is missing. It could also do
    // harm: an abort may carry the witness of a vote that the participant has lost, which would make the next
    // registration look outdated.
    let known = view.witness(participant)?;
    let known = known.filter(|known| witness.generation == known.generation);
    let highest = known.map(|known| known.highest(witness));
    Ok(highest
        .filter(|_| highest != known)
        .map(|highest| Change::Witness(participant.clone(), highest)))
}

/// The participants that have registered a later generation than that of their witness. A superseded witness
/// stays superseded, because generations only rise. So the table does not depend on how often a replica
/// replays the log.
fn superseded_participants<V: View>(
    view: &V,
    witnesses: &BTreeMap<ParticipantId, Witness>,
) -> Result<Members, V::Error> {
    let mut participants = Members::new();
    for (participant, witness) in witnesses {
        let known = view.witness(participant)?;
        if known.is_some_and(|known| witness.generation < known.generation) {
            participants.insert(participant.clone());
        }
    }
    Ok(participants)
}

fn acknowledge<V: View>(
    view: &V,
    transactions: &[TransactionId],
    participants: &Members,
    witnesses: &BTreeMap<ParticipantId, Witness>,
) -> Result<(Vec<Change>, CommandResult), V::Error> {
    let mut changes = Vec::new();
    // A participant that has restarted since it acknowledged may run on a copy of its data that lacks the
    // decision. Its acknowledgement is ignored, so it gets the decision again.
    let superseded = superseded_participants(view, witnesses)?;
    let current: Members = if superseded.is_empty() {
        participants.clone()
    } else {
        participants.difference(&superseded).cloned().collect()
    };
    let mut acknowledged = Members::new();
    for &transaction in transactions {
        let Some(mut record) = view.record(transaction)? else {
            continue;
        };
        let before = record.unacknowledged.len();
        if record.unacknowledged == current {
            // The common case: all members have acknowledged.
            record.unacknowledged = Members::new();
            acknowledged = current.clone();
        } else {
            for participant in &current {
                if record.unacknowledged.remove(participant) {
                    acknowledged.insert(participant.clone());
                }
            }
        }
        if record.unacknowledged.len() < before {
            let forgets_early = mutants::is_on(Mutant::M13);
            changes.push(
                if forgets_early || may_be_forgotten(view, transaction, &record)? {
                    // The record was kept only for these acknowledgements.
                    Change::Forgotten(transaction)
                } else {
                    Change::Record(transaction, record)
                },
            );
        }
    }
    // The cluster cannot redeliver a decision that it has forgotten, so it must refuse the registration of an
    // older copy of the participant's data (R7).
    for (participant, witness) in witnesses
        .iter()
        .filter(|(member, _)| acknowledged.contains(*member))
    {
        changes.extend(raise_witness(view, participant, *witness)?);
    }
    Ok((changes, CommandResult::Acknowledged))
}

fn may_be_forgotten<V: View>(
    view: &V,
    transaction: TransactionId,
    record: &DecisionRecord,
) -> Result<bool, V::Error> {
    Ok(record.may_be_forgotten(transaction, view.horizon()?, view.settings()?))
}

fn advance<V: View>(view: &V, horizon: Horizon) -> Result<(Vec<Change>, CommandResult), V::Error> {
    let known = view.horizon()?;
    let highest = known.highest(horizon);
    if highest == known {
        return Ok((Vec::new(), CommandResult::Advanced));
    }
    let mut changes = vec![Change::Horizon(highest)];
    let revoked = view.revoked()?.into_iter();
    let expired = revoked.filter(|(_, revocation)| revocation.expires <= highest.time);
    changes.extend(expired.map(|(serial, _)| Change::RevocationEnded(serial)));
    // Stores the first cluster time. The retention window of all earlier records counts from it.
    if let Some(settings) = view.settings()?
        && settings.since == Timestamp::default()
    {
        let since = highest.time;
        changes.push(Change::Settings(Settings { since, ..settings }));
    }
    Ok((changes, CommandResult::Advanced))
}

fn configure<V: View>(view: &V, setting: Setting) -> Result<(Vec<Change>, CommandResult), V::Error> {
    let known = view.settings()?;
    let settings = setting.applied_to(known, view.horizon()?.time);
    let changed = settings.filter(|_| settings != known).map(Change::Settings);
    Ok((changed.into_iter().collect(), CommandResult::Configured(settings)))
}

/// Removes the address of a participant. The table keeps its witness, because the participant may restart on
/// a copy of its data, and its votes may still be in flight (R11).
fn unregister<V: View>(
    view: &V,
    participant: &ParticipantId,
) -> Result<(Vec<Change>, CommandResult), V::Error> {
    let known = view
        .registration(participant)?
        .filter(|known| !known.is_removed());
    let changes = known.map(|RegistryEntry { witness, .. }| {
        let removed = RegistryEntry {
            addresses: Addresses::None,
            witness,
        };
        Change::Registration(participant.clone(), removed)
    });
    Ok((changes.into_iter().collect(), CommandResult::Unregistered))
}

fn forget<V: View>(
    view: &V,
    transactions: &[TransactionId],
) -> Result<(Vec<Change>, CommandResult), V::Error> {
    let mut changes = Vec::new();
    for transaction in transactions {
        if let Some(record) = view.record(*transaction)?
            && may_be_forgotten(view, *transaction, &record)?
        {
            changes.push(Change::Forgotten(*transaction));
        }
    }
    Ok((changes, CommandResult::Forgotten))
}

fn register<V: View>(
    view: &V,
    participant: &ParticipantId,
    new: &RegistryEntry,
) -> Result<(Vec<Change>, CommandResult), V::Error> {
    let Some(known) = view.registration(participant)? else {
        return Ok((
            vec![Change::Registration(participant.clone(), new.clone())],
            CommandResult::Registered,
        ));
    };
    let refused = match new.witness.generation.cmp(&known.witness.generation) {
        // Each start raises the generation, and the journal must extend to the position of every known vote.
        // Otherwise records are missing.
        Ordering::Less => true,
        Ordering::Greater => new.witness.position < known.witness.position,
        // Accepts a retry, or the registration of another process that shares the journal. Refuses any other
        // change of address, which indicates a second copy of the data. Also refuses a shorter journal: that
        // registration either comes from a copy with the same number of starts, or is delayed and would
        // restore earlier addresses of a shared journal.
        Ordering::Equal => {
            let is_late = new.witness.position < known.witness.position;
            let is_shared = matches!(new.addresses, Addresses::Shared(_));
            !new.addresses.may_replace(&known.addresses)
                || (is_late && !(is_shared && mutants::is_on(Mutant::M35)))
        }
    };
    if refused && !mutants::is_on(Mutant::M25) {
        return Ok((Vec::new(), CommandResult::Outdated { known }));
    }
    let registration = RegistryEntry {
        witness: known.witness.highest(new.witness),
        ..new.clone()
    };
    let changes = if registration == known {
        Vec::new()
    } else {
        vec![Change::Registration(participant.clone(), registration)]
    };
    Ok((changes, CommandResult::Registered))
}

/// The table in memory, for tests and simulations, with the same [`apply`] as the replicas on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DecisionTable {
    records: BTreeMap<TransactionId, DecisionRecord>,
    registrations: BTreeMap<ParticipantId, RegistryEntry>,
    bindings: BTreeMap<KeySlot, KeyBinding>,
    horizon: Horizon,
    settings: Option<Settings>,
    audit_trail: BTreeMap<AuditId, AuditEntry>,
    revoked: BTreeMap<SerialNumber, Revocation>,
}

impl DecisionTable {
    /// Creates a table without entries.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies one command.
    pub fn apply(&mut self, command: &Command) -> CommandResult {
        let Ok((changes, applied)) = apply(self, command);
        for change in changes {
            match change {
                Change::Record(transaction, record) => {
                    self.records.insert(transaction, record);
                }
                Change::Registration(participant, registration) => {
                    self.registrations.insert(participant, registration);
                }
                Change::Witness(participant, witness) => {
                    if let Some(registration) = self.registrations.get_mut(&participant) {
                        registration.witness = witness;
                    }
                }
                Change::Horizon(horizon) => self.horizon = horizon,
                Change::Forgotten(transaction) => drop(self.records.remove(&transaction)),
                Change::KeyBinding(slot, binding) => drop(self.bindings.insert(slot, binding)),
                Change::Released(slot, _) => drop(self.bindings.remove(&slot)),
                Change::Settings(settings) => self.settings = Some(settings),
                Change::Audited(entry) => drop(self.audit_trail.insert(entry.id(), entry)),
                Change::AuditEvicted(id) => drop(self.audit_trail.remove(&id)),
                Change::Revoked(serial, revocation) => drop(self.revoked.insert(serial, revocation)),
                Change::RevocationEnded(serial) => drop(self.revoked.remove(&serial)),
            }
        }
        applied
    }

    /// All bindings of idempotency keys.
    pub fn bindings(&self) -> &BTreeMap<KeySlot, KeyBinding> {
        &self.bindings
    }

    /// The audit trail: the successful commands, then the failed ones, each by time.
    pub fn audit_trail(&self) -> impl Iterator<Item = &AuditEntry> {
        self.audit_trail.values()
    }

    /// All decision records, by transaction id.
    pub fn records(&self) -> &BTreeMap<TransactionId, DecisionRecord> {
        &self.records
    }
}

impl View for DecisionTable {
    type Error = Infallible;

    fn record(&self, transaction: TransactionId) -> Result<Option<DecisionRecord>, Infallible> {
        Ok(self.records.get(&transaction).cloned())
    }

    fn registration(&self, participant: &ParticipantId) -> Result<Option<RegistryEntry>, Infallible> {
        Ok(self.registrations.get(participant).cloned())
    }

    fn horizon(&self) -> Result<Horizon, Infallible> {
        Ok(self.horizon)
    }

    fn binding(&self, slot: &KeySlot) -> Result<Option<KeyBinding>, Infallible> {
        Ok(self.bindings.get(slot).cloned())
    }

    fn settings(&self) -> Result<Option<Settings>, Infallible> {
        Ok(self.settings)
    }

    fn audited(&self, outcome: CommandOutcome) -> Result<BTreeSet<AuditId>, Infallible> {
        let known = self.audit_trail.keys().filter(|id| id.outcome == outcome);
        Ok(known.copied().collect())
    }

    fn revoked(&self) -> Result<BTreeMap<SerialNumber, Revocation>, Infallible> {
        Ok(self.revoked.clone())
    }
}
