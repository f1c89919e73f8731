//! Late and modified messages for coordinators, made from recorded calls.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tonic::transport::Channel;
use unanimo_core::RequestHash;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::v1::inquiry_answer::Answer as InquiryAnswer;
use unanimo_proto::{members_to_wire, v1};

use super::answers::{MessageAnswer, MessageSituation};
use super::recorded_calls::{Message, RecordedCall, RecordedCalls, members_of};
use super::{CONCURRENT, TIMEOUT, channel, nodes};
use crate::cluster::{CLUSTER, Caller, Cluster, Member};
use crate::history::Tx;
use crate::late::{DeliveryKind, KnownOutcome, Reaction};
use crate::nemesis::NemesisError;

#[derive(Clone)]
pub(super) struct CoordinatorEnvelope {
    pub(super) about: MessageSituation,
    pub(super) transaction: Option<Tx>,
    pub(super) message: CoordinatorMessageKind,
}

#[derive(Clone)]
pub(super) enum CoordinatorMessageKind {
    Submit(v1::SubmitRequest),
    Commit(v1::CommitTransactionRequest),
    Abort(v1::AbortTransactionRequest),
    GetOutcome(v1::GetOutcomeRequest),
    Inquire(v1::InquireRequest),
    Register(v1::RegisterRequest),
}

impl CoordinatorMessageKind {
    fn method(&self) -> &'static str {
        match self {
            Self::Submit(_) => "Submit",
            Self::Commit(_) => "CommitTransaction",
            Self::Abort(_) => "AbortTransaction",
            Self::GetOutcome(_) => "GetOutcome",
            Self::Inquire(_) => "Inquire",
            Self::Register(_) => "Register",
        }
    }

    /// The role in which this message is sent.
    fn caller(&self) -> Caller {
        match self {
            Self::Submit(_) | Self::Commit(_) | Self::Abort(_) | Self::GetOutcome(_) => Caller::Client,
            Self::Inquire(message) => Caller::Participant(message.participant.to_string()),
            Self::Register(message) => Caller::Participant(message.participant.to_string()),
        }
    }

    /// The message with another cluster's name.
    pub(super) fn of_cluster(mut self, name: &str) -> Self {
        let cluster = match &mut self {
            Self::Submit(message) => &mut message.cluster,
            Self::Commit(message) => &mut message.cluster,
            Self::Abort(message) => &mut message.cluster,
            Self::GetOutcome(message) => &mut message.cluster,
            Self::Inquire(message) => &mut message.cluster,
            Self::Register(message) => &mut message.cluster,
        };
        name.clone_into(cluster);
        self
    }

    async fn send(self, channel: Channel) -> Reaction {
        let mut client = CoordinatorClient::new(channel);
        match self {
            Self::Submit(message) => {
                let reply = client.submit(message).await;
                Reaction::outcome(reply.map(|reply| reply.into_inner().outcome))
            }
            Self::Commit(message) => {
                let reply = client.commit(message).await;
                Reaction::outcome(reply.map(|reply| reply.into_inner().outcome))
            }
            Self::Abort(message) => {
                let reply = client.abort(message).await;
                Reaction::outcome(reply.map(|reply| reply.into_inner().outcome))
            }
            Self::GetOutcome(message) => match client.get_outcome(message).await {
                Ok(reply) => match reply.into_inner().known {
                    Some(v1::get_outcome_reply::Known::Outcome(outcome)) => {
                        Reaction::outcome(Ok(Some(outcome)))
                    }
                    Some(v1::get_outcome_reply::Known::Undecided(_)) => Reaction::Undecided,
                    None => Reaction::Nothing("no outcome".to_owned()),
                },
                Err(status) => Reaction::refusal(&status),
            },
            Self::Inquire(message) => match client.inquire(message).await {
                Ok(reply) => reaction_of(reply.into_inner()),
                Err(status) => Reaction::refusal(&status),
            },
            Self::Register(message) => match client.register(message).await {
                Ok(_) => Reaction::Done,
                Err(status) => Reaction::refusal(&status),
            },
        }
    }
}

fn reaction_of(reply: v1::InquireReply) -> Reaction {
    let first = reply.answers.into_iter().next();
    match first.and_then(|answer| answer.answer) {
        Some(InquiryAnswer::Committed(_)) => Reaction::Committed,
        Some(InquiryAnswer::Aborted(_)) => Reaction::Aborted,
        Some(InquiryAnswer::Undecided(_)) => Reaction::Undecided,
        Some(InquiryAnswer::Refused(refused)) => Reaction::Refused(refused.reason),
        None => Reaction::Nothing("no answer".to_owned()),
    }
}

/// Sends each message to every node, in random order, with bounded concurrency.
pub(super) async fn send(
    cluster: &Cluster,
    envelopes: &[CoordinatorEnvelope],
    random: &mut StdRng,
) -> Result<Vec<MessageAnswer>, NemesisError> {
    let mut in_flight: Vec<BoxFuture<'_, MessageAnswer>> = Vec::new();
    for node in nodes(cluster) {
        let mut channels = BTreeMap::new();
        for envelope in envelopes {
            let caller = envelope.message.caller();
            let channel = match channels.entry(caller) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    let channel = channel(cluster, new.key(), node)?;
                    new.insert(channel)
                }
            };
            in_flight.push(deliver(node, channel.clone(), envelope.clone()).boxed());
        }
    }
    in_flight.shuffle(random);
    let answers = stream::iter(in_flight).buffer_unordered(CONCURRENT);
    Ok(answers.collect().await)
}

async fn deliver(to: Member, channel: Channel, envelope: CoordinatorEnvelope) -> MessageAnswer {
    let method = envelope.message.method();
    let answered = tokio::time::timeout(TIMEOUT, envelope.message.send(channel));
    MessageAnswer {
        to,
        method,
        about: envelope.about,
        transaction: envelope.transaction,
        answer: answered
            .await
            .unwrap_or_else(|_| Reaction::Nothing("timeout".to_owned())),
    }
}

/// All messages that an initiator or participant may have sent about a decided transaction, unchanged and
/// modified. Empty unless the transaction is known to be decided, because the messages could change the
/// outcome of an undecided one.
pub(super) fn about(
    call_log: &RecordedCalls,
    recorded: &RecordedCall,
    watermark: Option<Tx>,
) -> Vec<CoordinatorEnvelope> {
    let Message::Prepare(prepare) = &recorded.message else {
        return Vec::new();
    };
    let ended = call_log.decision(recorded.transaction);
    if ended == KnownOutcome::Open {
        return Vec::new();
    }
    let forgotten = watermark > Some(recorded.transaction);
    let mut envelopes = Vec::new();
    let mut add = |delivery, message| {
        envelopes.push(CoordinatorEnvelope {
            about: MessageSituation {
                delivery,
                ended,
                forgotten,
            },
            transaction: Some(recorded.transaction),
            message,
        });
    };
    if let Some(branches) = call_log.request(recorded.transaction) {
        let submit = v1::SubmitRequest {
            cluster: CLUSTER.to_owned(),
            transaction: recorded.transaction.to_string(),
            branches,
            ..v1::SubmitRequest::default()
        };
        let mut other = submit.clone();
        other.branches[0].operation = bytes::Bytes::from_static(b"\x0a\x02\x0a\x00");
        add(DeliveryKind::Again, CoordinatorMessageKind::Submit(submit));
        add(
            DeliveryKind::WithAnotherRequest,
            CoordinatorMessageKind::Submit(other),
        );
    }
    let members = members_of(prepare);
    // Also with tickets, a Commit that names only the members repeats the request.
    let hash = prepare.request_hash[..].try_into().map(RequestHash::from_bytes);
    let is_interactive = hash.is_ok_and(|hash| hash.is_of_members(&members));
    let delivery = match is_interactive {
        true => DeliveryKind::Again,
        false => DeliveryKind::WithAnotherRequest,
    };
    let commit = v1::CommitTransactionRequest {
        cluster: CLUSTER.to_owned(),
        transaction: recorded.transaction.to_string(),
        participants: members_to_wire(&members),
        ..Default::default()
    };
    add(delivery, CoordinatorMessageKind::Commit(commit));
    let delivery = match ended {
        KnownOutcome::Committed => DeliveryKind::Contradicting,
        KnownOutcome::Aborted | KnownOutcome::Open => DeliveryKind::Again,
    };
    let abort = v1::AbortTransactionRequest {
        cluster: CLUSTER.to_owned(),
        transaction: recorded.transaction.to_string(),
        participants: members_to_wire(&members),
        attempt: Default::default(),
        idempotency_key: String::new(),
        identity: String::new(),
    };
    add(delivery, CoordinatorMessageKind::Abort(abort));
    let inquire = |request_hash| {
        CoordinatorMessageKind::Inquire(v1::InquireRequest {
            cluster: CLUSTER.to_owned(),
            participant: prepare.participant.clone(),
            inquiries: vec![v1::Inquiry {
                transaction: recorded.transaction.to_string(),
                request_hash,
                members: prepare.members.clone(),
            }],
        })
    };
    add(DeliveryKind::Again, inquire(prepare.request_hash.clone()));
    add(
        DeliveryKind::WithAnotherRequest,
        inquire(bytes::Bytes::from_static(&[7; 32])),
    );
    envelopes
}

/// One registration for each participant, with a lower generation than the registered one.
pub(super) async fn earlier_registrations(cluster: &Cluster) -> Vec<CoordinatorEnvelope> {
    let mut envelopes = Vec::new();
    let Some(status) = latest_status(cluster).await else {
        return envelopes;
    };
    for known in status.participants {
        let Some(generation) = known.generation.checked_sub(1) else {
            continue;
        };
        let register = v1::RegisterRequest {
            cluster: CLUSTER.to_owned(),
            participant: known.participant,
            address: known.address,
            generation,
            position: known.position,
            ..v1::RegisterRequest::default()
        };
        envelopes.push(CoordinatorEnvelope {
            about: MessageSituation::nothing(DeliveryKind::StaleGeneration),
            transaction: None,
            message: CoordinatorMessageKind::Register(register),
        });
    }
    envelopes
}

/// The highest watermark of any node.
pub(super) async fn watermark(cluster: &Cluster) -> Option<Tx> {
    let statuses = cluster.addresses().nodes().map(|(node, _)| cluster.status(node));
    let statuses = futures::future::join_all(statuses).await;
    let known = statuses
        .into_iter()
        .flatten()
        .filter_map(|status| status.watermark.parse().ok());
    known.map(Tx).max()
}

/// The status of the leader, or else of the node that has applied the most entries.
async fn latest_status(cluster: &Cluster) -> Option<v1::GetStatusReply> {
    let statuses = cluster.addresses().nodes().map(|(node, _)| cluster.status(node));
    let statuses = futures::future::join_all(statuses).await;
    statuses
        .into_iter()
        .flatten()
        .max_by_key(|status| (status.ready, status.applied_index))
}
