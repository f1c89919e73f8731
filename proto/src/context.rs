//! Context propagation: the metadata that an interactive transaction adds to the application's own calls.
//!
//! ```text
//! request   unanimo-context: 1;shop;019aa5e2-…;1763712005000;4870;9f1c2ab4d0e35a77
//!                            version;cluster;transaction;deadline;remaining_ms;tag
//! request   unanimo-call:    4
//!                            the call's number, unique in the transaction
//! request   unanimo-path:    orders,stock
//!                            the participants whose handlers wait for this call; absent if there are none
//! reply     unanimo-branch:  2;shop;019aa5e2-…;seats;3;joined;4;1;5be2c7a1900d4f62
//!                            version;cluster;transaction;participant;generation;state;call;operations;tag
//! reply     unanimo-hold-ms: 300000
//!                            only if the participant holds work for a shorter time than remaining_ms
//! ```
//!
//! A reply may have several reports, in several headers or separated by commas.
//! [`CallReports`](crate::CallReports) reads them, and also the forms that are about calls and tickets.
//!
//! The tag is a checksum, the first eight bytes of a SHA-256 over the other fields. It detects corruption,
//! truncation and manual edits. It is not a signature: computing it needs no key. TLS and the services' own
//! authentication prevent forgery, as for every other field of a call.

use std::fmt::Write as _;
use std::time::Duration;

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use sha2::{Digest, Sha256};
use thiserror::Error;
use tonic::Status;
use unanimo_core::{CallNumber, ClusterId, Generation, ParticipantId, Timestamp, TransactionId};

use crate::call_summary::CallSummary;
use crate::{ErrorReason, refusal};

/// Metadata key of the context in a request.
pub const CONTEXT_KEY: &str = "unanimo-context";
/// Metadata key of the [`CallNumber`] in a request.
pub const CALL_KEY: &str = "unanimo-call";
/// Metadata key of the participants whose handlers wait for a nested call.
pub const PATH_KEY: &str = "unanimo-path";
/// Metadata key of the branch report in a reply.
pub const BRANCH_KEY: &str = "unanimo-branch";
/// Metadata key of a reply's hold time in milliseconds, counted from the first call that joined. Sent only if
/// it is shorter than the transaction's remaining time.
pub const JOIN_LIMIT_KEY: &str = "unanimo-hold-ms";

/// Format version of the context.
const VERSION: &str = "1";
/// Format version of the report on a branch.
const REPORT_VERSION: &str = "2";
/// Maximum length of a value. Valid ones are shorter: the longest is a summary with a text and a refusal.
const MAX_VALUE_BYTES: usize = 4096;

/// The transaction that a call belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Context {
    /// The cluster that the transaction belongs to.
    pub cluster: ClusterId,
    /// The id under which the callee joins.
    pub transaction: TransactionId,
    /// The deadline by the initiator's clock. For logs only: it is never compared with another clock (R8).
    pub deadline: Timestamp,
    /// The remaining time when the call was sent.
    pub remaining: Duration,
}

/// The participant's report on its branch, in the reply to a call with a context.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BranchReport {
    /// The cluster that the participant belongs to.
    pub cluster: ClusterId,
    /// The transaction of the call.
    pub transaction: TransactionId,
    /// The participant that the call reached.
    pub participant: ParticipantId,
    /// The participant's generation. Work that joined in an earlier generation is lost.
    pub generation: Generation,
    /// The state of the branch after the call.
    pub state: BranchState,
    /// What the call has added to the branch.
    pub work: CallWork,
}

/// What a call has added to a branch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallWork {
    /// The number of the call.
    pub call: CallNumber,
    /// How many operations the call has joined.
    pub operations: u32,
}

/// The state of a branch after a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BranchState {
    /// No operation was started.
    Untouched,
    /// Every operation of the call has succeeded.
    Joined,
    /// An operation failed, or its outcome is unknown. The transaction can only be aborted.
    Refused,
}

/// An invalid context or report. A participant refuses a call with an invalid context, which has no effect on
/// the transaction. An invalid report leaves the effect of its call unknown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BadContext {
    /// The metadata value is missing, repeated, or not ASCII.
    #[error("{key} must be given once, in ASCII")]
    Unreadable {
        /// The key of the metadata.
        key: &'static str,
    },
    /// The format is unknown.
    #[error(
        "{key} has an unknown format ({fields} fields, version {version:?}); docs/reference/interactive.md has the formats"
    )]
    OtherForm {
        /// The key of the metadata.
        key: &'static str,
        /// How many fields it has.
        fields: usize,
        /// Its version, shortened.
        version: String,
    },
    /// The tag does not match the other fields.
    #[error("{key} is corrupt or was edited: checksum mismatch")]
    WrongTag {
        /// The key of the metadata.
        key: &'static str,
    },
    /// The tag matches, but a field is malformed.
    #[error("field {field} of {key} is malformed")]
    Malformed {
        /// The key of the metadata.
        key: &'static str,
        /// Name of the malformed field.
        field: &'static str,
    },
    /// The transaction belongs to another cluster (R11).
    #[error("the transaction belongs to cluster {found}, this is cluster {ours}")]
    OtherCluster {
        /// The receiver's cluster.
        ours: ClusterId,
        /// The cluster of the context.
        found: ClusterId,
    },
    /// The deadline has passed.
    #[error("the deadline of transaction {transaction} has passed")]
    Expired {
        /// The id in the rejected context.
        transaction: TransactionId,
    },
    /// The timestamp in the transaction's id is so far in the future that its records would be retained for
    /// too long (R7).
    #[error("transaction {transaction} is at least {ahead:?} ahead of the local clock")]
    Ahead {
        /// The id in the rejected context.
        transaction: TransactionId,
        /// How far in the future an id's timestamp must be for the id to be rejected.
        ahead: Duration,
    },
}

impl From<BadContext> for Status {
    fn from(error: BadContext) -> Self {
        let reason = match error {
            BadContext::OtherCluster { .. } => ErrorReason::WrongCluster,
            BadContext::Unreadable { .. }
            | BadContext::OtherForm { .. }
            | BadContext::WrongTag { .. }
            | BadContext::Malformed { .. }
            | BadContext::Expired { .. } => ErrorReason::BadContext,
            BadContext::Ahead { .. } => ErrorReason::Premature,
        };
        refusal(reason, format!("{error}; nothing was done"))
    }
}

/// Whether these are the headers of a gRPC call.
pub fn is_grpc(request: &HeaderMap) -> bool {
    let content_type = request.get(CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

impl Context {
    /// Encodes the context as a gRPC metadata value.
    pub fn to_wire(&self) -> String {
        seal(
            CONTEXT_KEY,
            VERSION,
            &[
                self.cluster.as_str(),
                &self.transaction.to_string(),
                &self.deadline.unix_ms().to_string(),
                &self.remaining.as_millis().to_string(),
            ],
        )
    }

    /// Takes the context and the call's number out of the headers of a call, so that a copy of the headers
    /// joins no other service. None if the call belongs to no transaction.
    pub fn take_from(
        headers: &mut HeaderMap,
        ours: &ClusterId,
    ) -> Result<Option<(Self, CallNumber)>, BadContext> {
        let Some(context) = single_value(headers, CONTEXT_KEY)? else {
            return Ok(None);
        };
        let context = Self::from_wire(context, ours)?;
        let (key, field) = (CALL_KEY, "number");
        let call = single_value(headers, key)?.ok_or(BadContext::Unreadable { key })?;
        let call = call.parse().map_err(|_| BadContext::Malformed { key, field })?;
        headers.remove(CONTEXT_KEY);
        headers.remove(CALL_KEY);
        Ok(Some((context, call)))
    }

    /// Takes the participants whose handlers wait for a call out of its headers.
    pub fn take_path(headers: &mut HeaderMap) -> Result<Vec<ParticipantId>, BadContext> {
        let malformed = |field| BadContext::Malformed { key: PATH_KEY, field };
        let path = single_value(headers, PATH_KEY)?.filter(|path| !path.is_empty());
        let names = path.into_iter().flat_map(|path| path.split(','));
        let names = names.take(CallNumber::MAX_PARTS).map(|name| name.trim().parse());
        let path: Vec<_> = names
            .collect::<Result<_, _>>()
            .map_err(|_| malformed("participant"))?;
        if path.len() == CallNumber::MAX_PARTS {
            return Err(malformed("length"));
        }
        headers.remove(PATH_KEY);
        Ok(path)
    }

    /// Parses a context for this cluster, and refuses one whose deadline has passed.
    pub fn from_wire(text: &str, ours: &ClusterId) -> Result<Self, BadContext> {
        let key = CONTEXT_KEY;
        let [cluster, transaction, deadline, remaining] = open(key, VERSION, text)?;
        let malformed = |field| BadContext::Malformed { key, field };
        let number = |text: &str, field| text.parse::<u64>().map_err(|_| malformed(field));
        let context = Self {
            cluster: cluster.parse().map_err(|_| malformed("cluster"))?,
            transaction: transaction.parse().map_err(|_| malformed("transaction"))?,
            deadline: Timestamp::from_unix_ms(number(deadline, "deadline")?),
            remaining: Duration::from_millis(number(remaining, "remaining_ms")?),
        };
        if context.cluster != *ours {
            let (ours, found) = (ours.clone(), context.cluster);
            return Err(BadContext::OtherCluster { ours, found });
        }
        if context.remaining.is_zero() {
            let transaction = context.transaction;
            return Err(BadContext::Expired { transaction });
        }
        Ok(context)
    }
}

impl BranchReport {
    /// Encodes the report as a gRPC metadata value.
    pub fn to_wire(&self) -> String {
        seal(
            BRANCH_KEY,
            REPORT_VERSION,
            &[
                self.cluster.as_str(),
                &self.transaction.to_string(),
                self.participant.as_str(),
                &self.generation.0.to_string(),
                self.state.as_str(),
                &self.work.call.to_string(),
                &self.work.operations.to_string(),
            ],
        )
    }

    /// Parses all reports on branches in the headers of a reply.
    pub fn all_in(headers: &HeaderMap) -> impl Iterator<Item = Result<Self, BadContext>> {
        let reports = split_reports(report_values(headers));
        reports
            .filter(|text| !CallSummary::is_form_of(text))
            .map(Self::from_wire)
    }

    /// Parses a report.
    pub fn from_wire(text: &str) -> Result<Self, BadContext> {
        let key = BRANCH_KEY;
        let malformed = |field| BadContext::Malformed { key, field };
        let [
            cluster,
            transaction,
            participant,
            generation,
            state,
            call,
            operations,
        ] = open(key, REPORT_VERSION, text)?;
        let generation = generation.parse().map_err(|_| malformed("generation"))?;
        Ok(Self {
            cluster: cluster.parse().map_err(|_| malformed("cluster"))?,
            transaction: transaction.parse().map_err(|_| malformed("transaction"))?,
            participant: participant.parse().map_err(|_| malformed("participant"))?,
            generation: Generation(generation),
            state: BranchState::parse(state).ok_or_else(|| malformed("state"))?,
            work: CallWork {
                call: call.parse().map_err(|_| malformed("call"))?,
                operations: operations.parse().map_err(|_| malformed("operations"))?,
            },
        })
    }
}

impl BranchState {
    const ALL: [Self; 3] = [Self::Untouched, Self::Joined, Self::Refused];

    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Untouched => "untouched",
            Self::Joined => "joined",
            Self::Refused => "refused",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.as_str() == text)
    }
}

/// The values of `unanimo-branch`. One that is not ASCII is read as an empty one, which is malformed.
pub(crate) fn report_values(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(BRANCH_KEY).iter();
    values.map(|value| value.to_str().unwrap_or_default())
}

/// The single reports in values of `unanimo-branch`.
pub(crate) fn split_reports<'a>(values: impl IntoIterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    values
        .into_iter()
        .flat_map(|value| value.split(','))
        .map(str::trim)
}

/// The value of a header that may be given once.
fn single_value<'a>(headers: &'a HeaderMap, key: &'static str) -> Result<Option<&'a str>, BadContext> {
    let mut values = headers.get_all(key).iter();
    match (values.next().map(|value| value.to_str()), values.next()) {
        (None, _) => Ok(None),
        (Some(Ok(text)), None) => Ok(Some(text)),
        (Some(_), _) => Err(BadContext::Unreadable { key }),
    }
}

/// Prepends the version to the fields, and appends the tag.
pub(crate) fn seal(key: &'static str, version: &str, fields: &[&str]) -> String {
    let body = format!("{version};{}", fields.join(";"));
    let tag = tag(key, &body);
    format!("{body};{tag}")
}

/// Checks version and tag, and returns the fields between them.
pub(crate) fn open<'a, const N: usize>(
    key: &'static str,
    expected: &str,
    text: &'a str,
) -> Result<[&'a str; N], BadContext> {
    let fields: Vec<&str> = text.split(';').take(MAX_VALUE_BYTES).collect();
    let version = fields[0];
    if version != expected || fields.len() != N + 2 || text.len() > MAX_VALUE_BYTES {
        return Err(BadContext::OtherForm {
            key,
            fields: fields.len(),
            version: version.chars().take(16).collect(),
        });
    }
    let known = text
        .rsplit_once(';')
        .map(|(body, claimed)| (tag(key, body), claimed));
    if known.is_none_or(|(tag, claimed)| tag != claimed) {
        return Err(BadContext::WrongTag { key });
    }
    let mut inner = [""; N];
    inner.copy_from_slice(&fields[1..=N]);
    Ok(inner)
}

/// The tag also covers the key, so that a context is never read as a report.
fn tag(key: &'static str, body: &str) -> String {
    let mut hasher = Sha256::new_with_prefix(key);
    hasher.update(b"\n");
    hasher.update(body);
    let mut text = String::with_capacity(16);
    for byte in &hasher.finalize()[..8] {
        // Writing to a String does not fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context() -> Context {
        Context {
            cluster: "shop".parse().unwrap(),
            transaction: TransactionId::new(Timestamp::from_unix_ms(1_763_712_000_000), 7),
            deadline: Timestamp::from_unix_ms(1_763_712_005_000),
            remaining: Duration::from_millis(4_870),
        }
    }

    fn report() -> BranchReport {
        BranchReport {
            cluster: "shop".parse().unwrap(),
            transaction: context().transaction,
            participant: "seats".parse().unwrap(),
            generation: Generation(3),
            state: BranchState::Joined,
            work: CallWork {
                call: "4.1".parse().unwrap(),
                operations: 2,
            },
        }
    }

    #[test]
    fn a_call_or_a_report_without_a_number_is_refused() {
        let (mut headers, context) = (HeaderMap::new(), context());
        headers.insert(CONTEXT_KEY, context.to_wire().parse().unwrap());
        let taken = Context::take_from(&mut headers, &context.cluster);
        assert_eq!(taken, Err(BadContext::Unreadable { key: CALL_KEY }));
        let fields = ["shop", &context.transaction.to_string(), "seats", "3", "joined"];
        let report = BranchReport::from_wire(&seal(BRANCH_KEY, "1", &fields));
        assert!(matches!(report, Err(BadContext::OtherForm { .. })), "{report:?}");
    }

    #[test]
    fn a_proxy_may_join_reports_with_commas() {
        let (mut headers, wire) = (HeaderMap::new(), report().to_wire());
        for value in [format!("{wire}, {wire}"), wire] {
            headers.append(BRANCH_KEY, value.parse().unwrap());
        }
        let reports: Vec<_> = BranchReport::all_in(&headers).collect();
        assert_eq!(reports, vec![Ok(report()); 3]);
    }

    #[test]
    fn contexts_and_reports_round_trip() {
        assert_eq!(
            Context::from_wire(&context().to_wire(), &context().cluster),
            Ok(context())
        );
        for state in BranchState::ALL {
            let report = BranchReport { state, ..report() };
            assert_eq!(BranchReport::from_wire(&report.to_wire()), Ok(report));
        }
    }

    #[test]
    fn every_changed_byte_is_detected() {
        let ours = context().cluster;
        for (wire, refused) in [
            (
                context().to_wire(),
                (|text| Context::from_wire(text, &"shop".parse().unwrap()).is_err()) as fn(&str) -> bool,
            ),
            (report().to_wire(), |text| BranchReport::from_wire(text).is_err()),
        ] {
            for index in 0..wire.len() {
                for other in *b"01;x" {
                    let mut bytes = wire.clone().into_bytes();
                    if bytes[index] != other {
                        bytes[index] = other;
                        let text = String::from_utf8(bytes).unwrap();
                        assert!(refused(&text), "{text} was accepted instead of {wire}");
                    }
                }
                assert!(refused(&wire[..index]), "the first {index} bytes of {wire}");
            }
        }
        assert!(Context::from_wire(&report().to_wire(), &ours).is_err());
    }

    #[test]
    fn a_context_of_another_cluster_or_past_its_deadline_is_refused() {
        let text = context().to_wire();
        let elsewhere: ClusterId = "elsewhere".parse().unwrap();
        let error = Context::from_wire(&text, &elsewhere).unwrap_err();
        assert_eq!(crate::reason_of(&error.into()), Some(ErrorReason::WrongCluster));
        let late = Context {
            remaining: Duration::ZERO,
            ..context()
        };
        let error = Context::from_wire(&late.to_wire(), &late.cluster).unwrap_err();
        assert!(matches!(error, BadContext::Expired { .. }));
        assert_eq!(crate::reason_of(&error.into()), Some(ErrorReason::BadContext));
    }

    #[test]
    fn malformed_values_are_refused() {
        let ours = context().cluster;
        let long = format!("1;{}", "x;".repeat(100_000));
        for text in ["", ";", "1", "2;shop;x;1;1;0123456789abcdef", &long] {
            assert!(
                matches!(Context::from_wire(text, &ours), Err(BadContext::OtherForm { .. })),
                "{}",
                &text[..text.len().min(80)]
            );
        }
        // The tag matches, but a field is malformed.
        for fields in [
            ["Shop", "x", "1", "1"],
            ["shop", "x", "1", "1"],
            ["shop", &context().transaction.to_string(), "-1", "1"],
        ] {
            let text = seal(CONTEXT_KEY, VERSION, &fields);
            assert!(matches!(
                Context::from_wire(&text, &ours),
                Err(BadContext::Malformed { .. })
            ));
        }
    }
}
