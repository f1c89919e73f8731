//! The coordinator calls recorded by the participants' taps, and the state of each transaction that follows
//! from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message as _;
use unanimo_core::{Members, ParticipantId};
use unanimo_proto::{decode_members, v1};

use super::answers::MessageSituation;
use super::tap_calls::call_tap;
use super::{channel, participants};
use crate::cluster::{Caller, Cluster, Member};
use crate::history::Tx;
use crate::late::{DeliveryKind, KnownOutcome};
use crate::nemesis::NemesisError;
use crate::tap::tap_client::TapClient;
use crate::tap::{Call, TakeRequest};

/// Maximum number of recorded calls; the oldest are dropped.
const MAX_CALLS: usize = 60_000;

#[derive(Clone, Debug)]
pub(super) struct RecordedCall {
    /// The participant that received the call.
    pub(super) to: Member,
    /// The process id of the receiver.
    pub(super) process: u32,
    pub(super) transaction: Tx,
    pub(super) message: Message,
    /// Whether it was held and never delivered.
    pub(super) held: bool,
    /// The participant's reply.
    pub(super) answer: String,
}

#[derive(Clone, Debug)]
pub(super) enum Message {
    Prepare(v1::PrepareRequest),
    Commit(v1::CommitRequest),
    Abort(v1::AbortRequest),
}

impl Message {
    pub(super) fn method(&self) -> &'static str {
        match self {
            Self::Prepare(_) => "Prepare",
            Self::Commit(_) => "Commit",
            Self::Abort(_) => "Abort",
        }
    }

    fn watermark(&self) -> &str {
        match self {
            Self::Prepare(message) => &message.watermark,
            Self::Commit(message) => &message.watermark,
            Self::Abort(message) => &message.watermark,
        }
    }

    /// The message with another cluster's name.
    pub(super) fn of_cluster(mut self, cluster: &str) -> Self {
        match &mut self {
            Self::Prepare(message) => cluster.clone_into(&mut message.cluster),
            Self::Commit(message) => cluster.clone_into(&mut message.cluster),
            Self::Abort(message) => cluster.clone_into(&mut message.cluster),
        }
        self
    }
}

/// The recorded calls, shared by several faults, because the tap returns each call once. Only the active
/// fault uses them.
#[derive(Clone, Default)]
pub(super) struct SharedCalls(Arc<Mutex<RecordedCalls>>);

impl SharedCalls {
    /// Swaps the recorded calls with `call_log`. A fault calls this twice: to borrow the calls and to return
    /// them.
    pub(super) fn swap(&self, call_log: &mut RecordedCalls) {
        std::mem::swap(&mut *self.0.lock(), call_log);
    }
}

/// The recorded calls of all participants.
#[derive(Default)]
pub(super) struct RecordedCalls {
    recorded: Vec<RecordedCall>,
    /// The outcome that each participant has confirmed for a transaction, by an acknowledgement or a No vote,
    /// and the id of the process that replied.
    ends: BTreeMap<(Member, Tx), (KnownOutcome, u32)>,
    /// The hash of each transaction's first request.
    requests: BTreeMap<Tx, bytes::Bytes>,
    /// Transactions with several requests under one id.
    contested: BTreeSet<Tx>,
    /// Read-only branches, which ignore decisions.
    read_only: BTreeSet<(Member, Tx)>,
    /// Decisions that coordinators have sent.
    decisions: BTreeMap<Tx, KnownOutcome>,
    /// The highest watermark that each participant has received.
    watermarks: BTreeMap<Member, Tx>,
}

impl RecordedCalls {
    /// Fetches new calls from the participants. Fails at the first participant that does not answer.
    pub(super) async fn refresh(&mut self, cluster: &Cluster) -> Result<(), NemesisError> {
        for member in participants(cluster) {
            for recorded in take(cluster, member).await? {
                self.add(recorded);
            }
        }
        Ok(())
    }

    pub(super) fn add(&mut self, recorded: RecordedCall) {
        let (key, process) = ((recorded.to, recorded.transaction), recorded.process);
        let end = match (&recorded.message, recorded.answer.as_str()) {
            (Message::Commit(_), "acknowledged") => Some(KnownOutcome::Committed),
            (Message::Abort(_), "acknowledged") | (Message::Prepare(_), "no") => Some(KnownOutcome::Aborted),
            (Message::Prepare(_), "read only") => {
                self.read_only.insert(key);
                None
            }
            _ => None,
        };
        if let Some(end) = end {
            self.ends.entry(key).or_insert((end, process));
        }
        match &recorded.message {
            Message::Commit(_) => drop(
                self.decisions
                    .insert(recorded.transaction, KnownOutcome::Committed),
            ),
            Message::Abort(_) => drop(self.decisions.insert(recorded.transaction, KnownOutcome::Aborted)),
            Message::Prepare(prepare) => {
                let first = self.requests.entry(recorded.transaction);
                let first = first.or_insert_with(|| prepare.request_hash.clone());
                if *first != prepare.request_hash {
                    self.contested.insert(recorded.transaction);
                }
            }
        }
        if let Ok(watermark_sent) = recorded.message.watermark().parse().map(Tx) {
            let watermark = self.watermarks.entry(recorded.to).or_insert(watermark_sent);
            *watermark = (*watermark).max(watermark_sent);
        }
        if self.recorded.len() == MAX_CALLS {
            self.recorded.drain(..MAX_CALLS / 4);
        }
        self.recorded.push(recorded);
    }

    pub(super) fn recorded(&self) -> &[RecordedCall] {
        &self.recorded
    }

    /// The decision that a coordinator has sent, if any.
    pub(super) fn decision(&self, transaction: Tx) -> KnownOutcome {
        self.decisions
            .get(&transaction)
            .copied()
            .unwrap_or(KnownOutcome::Open)
    }

    /// Classifies a message for process `process` of participant `to`: its kind of delivery, its
    /// transaction's known outcome, and whether the transaction is below the watermark.
    pub(super) fn about(
        &self,
        to: Member,
        transaction: Tx,
        delivery: DeliveryKind,
        process: u32,
    ) -> MessageSituation {
        // If two requests have the same id, the refusal of one does not determine the other's outcome.
        let key = (to, transaction);
        let clear = !self.contested.contains(&transaction) && !self.read_only.contains(&key);
        let (ended, replied_by) = match self.ends.get(&key).filter(|_| clear) {
            Some((ended, process)) => (*ended, Some(*process)),
            None => (KnownOutcome::Open, None),
        };
        let delivery = match replied_by {
            Some(replied_by) if replied_by != process => DeliveryKind::AfterRestart,
            _ => delivery,
        };
        MessageSituation {
            delivery,
            ended,
            forgotten: self.watermarks.get(&to) > Some(&transaction),
        }
    }

    /// The complete request of a transaction, if the operations of all members are known. None for an
    /// interactive transaction.
    pub(super) fn request(&self, transaction: Tx) -> Option<Vec<v1::Branch>> {
        let mut branches: BTreeMap<String, v1::Branch> = BTreeMap::new();
        let mut members = BTreeSet::new();
        for recorded in self
            .recorded
            .iter()
            .filter(|recorded| recorded.transaction == transaction)
        {
            let Message::Prepare(prepare) = &recorded.message else {
                continue;
            };
            members.extend(members_of(prepare));
            if let Some(operation) = &prepare.operation {
                let branch = v1::Branch {
                    participant: prepare.participant.clone(),
                    operation: operation.clone(),
                };
                branches.insert(prepare.participant.clone(), branch);
            }
        }
        let whole = !members.is_empty() && branches.keys().eq(members.iter().map(ParticipantId::as_str));
        let asked_once = !self.contested.contains(&transaction);
        (whole && asked_once).then(|| branches.into_values().collect())
    }

    /// Whether the transaction is below every participant's watermark.
    pub(super) fn is_closed(&self, cluster: &Cluster, transaction: Tx) -> bool {
        participants(cluster)
            .iter()
            .all(|member| self.watermarks.get(member) > Some(&transaction))
    }
}

pub(super) fn members_of(prepare: &v1::PrepareRequest) -> Members {
    decode_members("members", prepare.members.as_ref()).unwrap_or_default()
}

/// Drains the recorded calls from a participant's tap.
pub(super) async fn take(cluster: &Cluster, member: Member) -> Result<Vec<RecordedCall>, NemesisError> {
    let channel = channel(cluster, &Caller::Client, member)?;
    let send = |request| {
        let mut tap = TapClient::new(channel.clone());
        async move { tap.take(request).await }
    };
    let mut recorded = Vec::new();
    loop {
        let page = call_tap(member, TakeRequest {}, send).await?;
        if page.calls.is_empty() {
            return Ok(recorded);
        }
        for call in page.calls {
            recorded.extend(read(member, page.process, call));
        }
    }
}

fn read(to: Member, process: u32, call: Call) -> Option<RecordedCall> {
    let (message, transaction) = match call.method.as_str() {
        "Prepare" => {
            let message = v1::PrepareRequest::decode(call.message).ok()?;
            let transaction = message.transaction.parse().ok()?;
            (Message::Prepare(message), transaction)
        }
        "Commit" => {
            let message = v1::CommitRequest::decode(call.message).ok()?;
            let transaction = message.transaction.parse().ok()?;
            (Message::Commit(message), transaction)
        }
        _ => {
            let message = v1::AbortRequest::decode(call.message).ok()?;
            let transaction = message.transaction.parse().ok()?;
            (Message::Abort(message), transaction)
        }
    };
    Some(RecordedCall {
        to,
        process,
        transaction: Tx(transaction),
        message,
        held: call.held,
        answer: call.answer,
    })
}

#[cfg(test)]
mod tests {
    use unanimo_core::{Timestamp, TransactionId};

    use super::*;

    fn tx(number: u64) -> Tx {
        Tx(TransactionId::new(Timestamp::from_unix_ms(number), 0))
    }

    fn recorded(message: Message, number: u64, answer: &str) -> RecordedCall {
        RecordedCall {
            to: Member::Participant(1),
            process: 10,
            transaction: tx(number),
            message,
            held: false,
            answer: answer.to_owned(),
        }
    }

    #[test]
    fn decisions_are_recorded_with_their_sources() {
        let p1 = Member::Participant(1);
        let mut call_log = RecordedCalls::default();
        let commit = v1::CommitRequest {
            watermark: tx(2).to_string(),
            ..v1::CommitRequest::default()
        };
        call_log.add(recorded(Message::Commit(commit), 1, "acknowledged"));
        call_log.add(recorded(Message::Prepare(v1::PrepareRequest::default()), 3, "no"));
        call_log.add(recorded(
            Message::Abort(v1::AbortRequest::default()),
            4,
            "nothing (Cancelled)",
        ));
        let about = |number, process| call_log.about(p1, tx(number), DeliveryKind::Again, process);
        assert_eq!(
            about(1, 10),
            MessageSituation {
                delivery: DeliveryKind::Again,
                ended: KnownOutcome::Committed,
                forgotten: true
            }
        );
        assert_eq!(about(1, 11).delivery, DeliveryKind::AfterRestart);
        assert_eq!(about(3, 10).ended, KnownOutcome::Aborted);
        assert!(!about(3, 10).forgotten);
        assert_eq!(about(4, 10), MessageSituation::nothing(DeliveryKind::Again));
        assert_eq!(call_log.decision(tx(1)), KnownOutcome::Committed);
        assert_eq!(call_log.decision(tx(3)), KnownOutcome::Open);
        assert_eq!(call_log.decision(tx(4)), KnownOutcome::Aborted);
    }
}
