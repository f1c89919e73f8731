//! Late, misdirected and contradictory messages for participants, made from recorded calls.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tonic::transport::Channel;
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_proto::v1::{AbortRequest, CommitRequest};

use super::answers::{MessageAnswer, MessageSituation};
use super::recorded_calls::{Message, RecordedCall, RecordedCalls};
use super::{CONCURRENT, TIMEOUT, channel, participants};
use crate::cluster::{Caller, Cluster, Member};
use crate::late::{DeliveryKind, KnownOutcome, Reaction};
use crate::nemesis::NemesisError;
use crate::store::LATE;

pub(super) struct ParticipantEnvelope {
    pub(super) to: Member,
    pub(super) about: MessageSituation,
    pub(super) recorded: RecordedCall,
}

/// Sends all messages, in random order, with bounded concurrency. The replies are unordered.
pub(super) async fn send(
    cluster: &Cluster,
    mut envelopes: Vec<ParticipantEnvelope>,
    random: &mut StdRng,
) -> Result<Vec<MessageAnswer>, NemesisError> {
    envelopes.shuffle(random);
    let mut in_flight = Vec::new();
    for envelope in envelopes {
        in_flight.push(deliver(channel(cluster, &Caller::Node, envelope.to)?, envelope));
    }
    let answers = stream::iter(in_flight).buffer_unordered(CONCURRENT);
    Ok(answers.collect().await)
}

async fn deliver(channel: Channel, envelope: ParticipantEnvelope) -> MessageAnswer {
    let mut client = ParticipantClient::new(channel);
    let method = envelope.recorded.message.method();
    let answered = tokio::time::timeout(TIMEOUT, async {
        match envelope.recorded.message {
            Message::Prepare(message) => Reaction::to_prepare(
                &client
                    .prepare(late(message))
                    .await
                    .map(tonic::Response::into_inner),
            ),
            Message::Commit(message) => Reaction::to_decision(&client.commit(late(message)).await),
            Message::Abort(message) => Reaction::to_decision(&client.abort(late(message)).await),
        }
    });
    MessageAnswer {
        to: envelope.to,
        method,
        about: envelope.about,
        transaction: Some(envelope.recorded.transaction),
        answer: answered
            .await
            .unwrap_or_else(|_| Reaction::Nothing("timeout".to_owned())),
    }
}

/// Marks a message as replayed, so that the tap forwards it without recording or holding it.
pub(crate) fn late<M>(message: M) -> tonic::Request<M> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(TIMEOUT + Duration::from_secs(1));
    request
        .metadata_mut()
        .insert(LATE, tonic::metadata::MetadataValue::from_static("1"));
    request
}

/// One to three copies of the message, addressed to its original receiver.
pub(super) fn duplicates(
    call_log: &RecordedCalls,
    process: u32,
    recorded: &RecordedCall,
    delivery: DeliveryKind,
    random: &mut StdRng,
) -> Vec<ParticipantEnvelope> {
    let about = call_log.about(recorded.to, recorded.transaction, delivery, process);
    (0..random.random_range(1..=3))
        .map(|_| ParticipantEnvelope {
            to: recorded.to,
            about,
            recorded: recorded.clone(),
        })
        .collect()
}

/// Copies of the message, addressed to every other participant.
pub(super) fn misdirect(cluster: &Cluster, recorded: &RecordedCall) -> Vec<ParticipantEnvelope> {
    let others = participants(cluster).into_iter().filter(|to| *to != recorded.to);
    others
        .map(|to| ParticipantEnvelope {
            to,
            about: MessageSituation::nothing(DeliveryKind::Misdirected),
            recorded: recorded.clone(),
        })
        .collect()
}

/// The message with another cluster's name.
pub(super) fn from_another_cluster(cluster: &str, recorded: &RecordedCall) -> ParticipantEnvelope {
    ParticipantEnvelope {
        to: recorded.to,
        about: MessageSituation::nothing(DeliveryKind::FromAnotherCluster),
        recorded: RecordedCall {
            message: recorded.message.clone().of_cluster(cluster),
            ..recorded.clone()
        },
    }
}

/// A message with the opposite decision, if this process of the participant has confirmed the real outcome.
pub(super) fn contradiction(
    call_log: &RecordedCalls,
    process: u32,
    recorded: &RecordedCall,
) -> Option<ParticipantEnvelope> {
    let Message::Prepare(prepare) = &recorded.message else {
        return None;
    };
    let about = call_log.about(
        recorded.to,
        recorded.transaction,
        DeliveryKind::Contradicting,
        process,
    );
    let voted = matches!(recorded.answer.as_str(), "yes" | "no");
    if about.delivery != DeliveryKind::Contradicting || !voted {
        return None;
    }
    let message = match about.ended {
        KnownOutcome::Open => return None,
        KnownOutcome::Committed => Message::Abort(AbortRequest {
            cluster: prepare.cluster.clone(),
            transaction: prepare.transaction.clone(),
            participant: prepare.participant.clone(),
            epoch: prepare.epoch,
            watermark: String::new(),
        }),
        KnownOutcome::Aborted => Message::Commit(CommitRequest {
            cluster: prepare.cluster.clone(),
            transaction: prepare.transaction.clone(),
            participant: prepare.participant.clone(),
            request_hash: prepare.request_hash.clone(),
            epoch: prepare.epoch,
            watermark: String::new(),
        }),
    };
    Some(ParticipantEnvelope {
        to: recorded.to,
        about,
        recorded: RecordedCall {
            message,
            ..recorded.clone()
        },
    })
}
