//! The types of `unanimo-core` that are reachable from released items.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::{Deref, DerefMut};
use std::str::FromStr;
use std::time::Duration;

use unanimo_core::table::{Registration, Witness};
use unanimo_core::{
    AbortReason, ClusterId, Contradiction, Decision, Generation, IdError, IdempotencyKey, KeyError, Limits, Members, Operation,
    ParticipantId, Position, RequestHash, Timestamp, TransactionId,
};
use unanimo_participant::Bytes;

use crate::{AutoTraits, any};

fn abort_reason() {
    variants!(AbortReason {
        VotedNo { participant: ParticipantId, reason: String },
        DeadlinePassed { missing: Members },
        Requested,
        Presumed,
    });
    implements!(AbortReason: Clone + Debug + Display + Hash + Ord + AutoTraits);
}

fn cluster_id() {
    implements!(ClusterId: Clone + Debug + Display + Hash + Ord + AutoTraits);
    implements!(ClusterId: FromStr<Err = IdError>);
    let _: fn(&str) -> Result<ClusterId, IdError> = ClusterId::new;
    let _: fn(&ClusterId) -> &str = ClusterId::as_str;
}

fn contradiction() {
    fields!(Contradiction { transaction: TransactionId, known: &'static str, found: &'static str });
    implements!(Contradiction: Clone + Eq + Error + AutoTraits);
}

fn decision() {
    variants!(Decision { Commit, Abort(AbortReason) });
    implements!(Decision: Clone + Debug + Display + Hash + Ord + AutoTraits);
    let _: fn(&Decision) -> bool = Decision::is_commit;
}

fn generation() {
    let _: fn(u64) -> Generation = Generation;
    let Generation(_) = any();
    implements!(Generation: Copy + Debug + Default + Display + Hash + Ord + AutoTraits);
    const fn of_start(a: u32, b: u32) -> Generation { Generation::of_start(a, b) }
    const fn starts(a: Generation) -> u32 { Generation::starts(a) }
    let _: fn(Generation, u32) -> Generation = Generation::next;
}

fn id_error() {
    variants!(IdError { NotAUuid { text: String }, NotVersion7 { bits: u128 }, BadName { what: &'static str, name: String } });
    implements!(IdError: Clone + Eq + Error + AutoTraits);
}

fn idempotency_key() {
    implements!(IdempotencyKey: Clone + Debug + Display + Hash + Ord + AutoTraits);
    implements!(IdempotencyKey: FromStr<Err = KeyError>);
    let _: fn(&str) -> Result<IdempotencyKey, KeyError> = IdempotencyKey::new;
    let _: fn(&IdempotencyKey) -> &str = IdempotencyKey::as_str;
}

fn key_error() {
    implements!(KeyError: Clone + Eq + Error + AutoTraits);
}

fn limits() {
    fields!(Limits { members: usize, operation_bytes: usize });
    implements!(Limits: Copy + Debug + Default + Eq + AutoTraits);
}

fn members() {
    implements!(Members: Clone + Debug + Default + DerefMut + Hash + Ord + AutoTraits);
    implements!(Members: Deref<Target = BTreeSet<ParticipantId>>);
    implements!(Members: FromIterator<ParticipantId>);
    implements!(Members: From<[ParticipantId; 2]>);
    implements!(Members: IntoIterator<Item = ParticipantId>);
    implements!(&'static Members: IntoIterator<Item = &'static ParticipantId>);
    let _: fn() -> Members = Members::new;
}

fn operation() {
    implements!(Operation: Clone + Debug + Default + Hash + Ord + AutoTraits);
    fn new(a: impl Into<Bytes>) -> Operation { Operation::new(a) }
    let _: fn(&Operation) -> &[u8] = Operation::as_bytes;
    let _: fn(&Operation) -> Bytes = Operation::to_shared;
}

fn participant_id() {
    implements!(ParticipantId: Clone + Debug + Display + Hash + Ord + AutoTraits);
    implements!(ParticipantId: FromStr<Err = IdError>);
    let _: fn(&str) -> Result<ParticipantId, IdError> = ParticipantId::new;
    let _: fn(&ParticipantId) -> &str = ParticipantId::as_str;
}

fn position() {
    let _: fn(u64) -> Position = Position;
    let Position(_) = any();
    implements!(Position: Copy + Debug + Default + Display + Hash + Ord + AutoTraits);
}

fn registration() {
    fields!(Registration { address: String, witness: Witness });
    implements!(Registration: Clone + Debug + Eq + Hash + AutoTraits);
}

fn request_hash() {
    implements!(RequestHash: Copy + Debug + Display + Hash + Ord + AutoTraits);
    const _: RequestHash = RequestHash::NONE;
    fn of_branches<'a>(a: impl IntoIterator<Item = (&'a ParticipantId, &'a Operation)>) -> RequestHash { RequestHash::of_branches(a) }
    let _: fn(&Members) -> RequestHash = RequestHash::of_members;
    const fn from_bytes(a: [u8; 32]) -> RequestHash { RequestHash::from_bytes(a) }
    const fn as_bytes(a: &RequestHash) -> &[u8; 32] { RequestHash::as_bytes(a) }
}

fn timestamp() {
    implements!(Timestamp: Copy + Debug + Default + Display + Hash + Ord + AutoTraits);
    const fn from_unix_ms(a: u64) -> Timestamp { Timestamp::from_unix_ms(a) }
    const fn unix_ms(a: Timestamp) -> u64 { Timestamp::unix_ms(a) }
    let _: fn(Timestamp, Duration) -> Timestamp = Timestamp::after;
    let _: fn(Timestamp, Duration) -> Timestamp = Timestamp::before;
    let _: fn(Timestamp, Timestamp) -> Duration = Timestamp::since;
}

fn transaction_id() {
    implements!(TransactionId: Copy + Debug + Display + Hash + Ord + AutoTraits);
    implements!(String: From<TransactionId>);
    implements!(TransactionId: FromStr<Err = IdError>);
    let _: fn(u128) -> Result<TransactionId, IdError> = TransactionId::from_u128;
    let _: fn(Timestamp, u128) -> TransactionId = TransactionId::new;
    let _: fn(Timestamp) -> TransactionId = TransactionId::first_at;
    const fn as_u128(a: TransactionId) -> u128 { TransactionId::as_u128(a) }
    let _: fn(TransactionId) -> Timestamp = TransactionId::timestamp;
}

fn witness() {
    fields!(Witness { generation: Generation, position: Position });
    implements!(Witness: Copy + Debug + Default + Hash + Ord + AutoTraits);
}
