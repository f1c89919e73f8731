//! Commands of the replicated log, their results, and the changes that they make in the table.

use std::collections::BTreeMap;

use super::{
    AuditEntry, AuditId, DecisionRecord, Horizon, KeyBinding, KeySlot, RegistryEntry, Revocation, Setting,
    Settings, Witness,
};
use crate::access::SerialNumber;
use crate::{
    Decision, IdempotencyKey, Members, ParticipantId, RequestHash, Results, Timestamp, TransactionId,
};

/// A decision that the leader asks the table to record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// The transaction to decide.
    pub transaction: TransactionId,
    /// The proposed decision. The table may have an earlier one.
    pub decision: Decision,
    /// The results in the votes of a commit.
    pub results: Results,
    /// Hash of the request.
    pub request_hash: RequestHash,
    /// Every member.
    pub members: Members,
    /// The members that must acknowledge the decision.
    pub unacknowledged: Members,
    /// Generations and journal positions of the votes on which the decision is based.
    pub witnesses: BTreeMap<ParticipantId, Witness>,
    /// The time by the proposing leader's clock.
    pub decided_at: Timestamp,
}

impl Proposal {
    /// The record that the table stores if the transaction has no earlier decision.
    pub fn record(&self) -> DecisionRecord {
        DecisionRecord {
            decision: self.decision.clone(),
            results: self.results.clone(),
            request_hash: self.request_hash,
            members: self.members.clone(),
            unacknowledged: self.unacknowledged.clone(),
            decided_at: self.decided_at,
            recorded: Timestamp::default(),
        }
    }
}

/// A command of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Record a decision, unless the transaction has one.
    Decide(Proposal),
    /// Record that these members have acknowledged the decisions of these transactions.
    Acknowledge {
        /// The transactions; duplicates have no effect.
        transactions: Vec<TransactionId>,
        /// The members that have acknowledged all of them.
        participants: Members,
        /// The durable end of each member's journal when it acknowledged, which covers its records of these
        /// decisions. A member may omit it.
        witnesses: BTreeMap<ParticipantId, Witness>,
    },
    /// Register a participant.
    Register {
        /// The name to register under.
        participant: ParticipantId,
        /// Its address, generation and journal position.
        registration: RegistryEntry,
    },
    /// Advance the cluster time and the watermark.
    Advance(Horizon),
    /// Forget these transactions, if they are closed, their retention window has passed, and no member needs
    /// their records.
    Forget {
        /// The candidates for removal.
        transactions: Vec<TransactionId>,
    },
    /// Bind an idempotency key to a transaction, unless the client's key is bound already, and does not
    /// [pass](crate::attempt).
    Bind {
        /// The idempotency key that the client chose.
        key: IdempotencyKey,
        /// The transaction, its request and its client.
        binding: KeyBinding,
        /// The aborted attempt that the transaction follows.
        after: Option<TransactionId>,
    },
    /// Release each key that is still bound to its transaction, if the transaction is forgotten.
    Release {
        /// The keys with their transactions.
        keys: Vec<(KeySlot, TransactionId)>,
    },
    /// Change a setting of the cluster. From [`Level::SETTINGS`](super::Level::SETTINGS) on.
    Configure(Setting),
    /// Remove a participant. From [`Level::SETTINGS`](super::Level::SETTINGS) on.
    Unregister {
        /// The name whose registration is removed.
        participant: ParticipantId,
    },
    /// Record a command of an operator. From [`Level::AUDIT`](super::Level::AUDIT) on.
    Audit(AuditEntry),
    /// Revoke a certificate. From [`Level::AUDIT`](super::Level::AUDIT) on.
    Revoke {
        /// Serial number of the certificate to revoke.
        serial: SerialNumber,
        /// Its expiry, and the revoking operator. An expiry at the epoch undoes an earlier revocation.
        revocation: Revocation,
    },
}

/// The result of a command, for its proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandResult {
    /// The recorded decision: the proposed or an earlier one.
    Decided(DecisionRecord),
    /// Not recorded: the Commit is based on votes of earlier generations of these participants, which may
    /// have lost their promises. Their votes must be requested again (R11).
    Superseded {
        /// The members that must vote again.
        participants: Members,
    },
    /// Not recorded: the transaction is closed and has no record (R7). It may have been decided and
    /// forgotten, or never have started.
    Expired {
        /// Transactions below it are closed.
        watermark: TransactionId,
    },
    /// The acknowledgement is recorded, except for unknown transactions and for members that have restarted
    /// since.
    Acknowledged,
    /// Cluster time and watermark are at least the proposed ones.
    Advanced,
    /// The table has forgotten the eligible transactions.
    Forgotten,
    /// The binding of the key: the proposed or an earlier one.
    Bound(KeyBinding),
    /// The table has released the eligible keys.
    Released,
    /// The participant is registered.
    Registered,
    /// Not registered: the participant lacks records that it once had, or runs on a second copy of its data
    /// (R11).
    Outdated {
        /// The registration that the table keeps.
        known: RegistryEntry,
    },
    /// The settings after the command, if the cluster has any.
    Configured(Option<Settings>),
    /// The table has removed the participant's addresses, if it had any, and keeps its witness.
    Unregistered,
    /// The entry is in the audit trail, or was evicted by later entries.
    Audited,
    /// The certificate is revoked or has already expired, or its revocation is undone.
    Revoked,
    /// Not revoked: see [`may_revoke`](super::may_revoke).
    TooManyRevoked {
        /// How many certificates are revoked.
        revoked: usize,
    },
}

/// A change of one entry of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The decision record of a transaction.
    Record(TransactionId, DecisionRecord),
    /// The registration of a participant.
    Registration(ParticipantId, RegistryEntry),
    /// The witness of a registered participant.
    Witness(ParticipantId, Witness),
    /// New cluster time and watermark.
    Horizon(Horizon),
    /// The decision record of a transaction is removed.
    Forgotten(TransactionId),
    /// A key is bound to a transaction.
    KeyBinding(KeySlot, KeyBinding),
    /// A key is released from this transaction.
    Released(KeySlot, TransactionId),
    /// The settings of the cluster.
    Settings(Settings),
    /// An entry is added to the audit trail.
    Audited(AuditEntry),
    /// An entry is removed from the audit trail.
    AuditEvicted(AuditId),
    /// A certificate is revoked until it expires.
    Revoked(SerialNumber, Revocation),
    /// A revocation is removed, because the certificate has expired or an operator has undone the revocation.
    RevocationEnded(SerialNumber),
}
