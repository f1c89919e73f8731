//! Calls between the processes of one participant: a branch that holds work belongs to the process with its database connection.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tonic::transport::Channel;
use unanimo_core::{BranchInput, ClusterId, ParticipantId, TransactionId, Vote};
use unanimo_proto::transport::{Clock, Connector, MAX_MESSAGE_BYTES};
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_proto::{
    AbortMessage, ParticipantAnswer, ParticipantReply, PrepareMessage, PrepareVote, describe,
};

use crate::failure_log::FailureLog;

/// Maximum number of cached channels. A full cache is cleared, because some channels lead to processes that have died.
const MAX_CHANNELS: usize = 64;

/// The answer of another process.
pub(crate) enum PeerAnswer {
    /// Its branch has voted.
    Voted(PrepareVote),
    /// It has acknowledged the Abort: its branch holds nothing.
    Acknowledged,
}

pub(crate) struct Peers {
    cluster: ClusterId,
    participant: ParticipantId,
    connector: Arc<dyn Connector>,
    clock: Arc<dyn Clock>,
    channels: Mutex<HashMap<String, Channel>>,
    failures: FailureLog,
}

/// Drop guard: removes a cached channel if its call is cancelled. The connection may be dead, and TCP takes a quarter of an hour to detect
/// that while data is unacknowledged.
struct EvictionGuard<'a> {
    peers: &'a Peers,
    address: &'a str,
}

impl Drop for EvictionGuard<'_> {
    fn drop(&mut self) {
        self.peers.channels().remove(self.address);
    }
}

impl Peers {
    pub(crate) fn new(
        cluster: ClusterId,
        participant: ParticipantId,
        connector: Arc<dyn Connector>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            cluster,
            participant,
            connector,
            clock,
            channels: Mutex::default(),
            failures: FailureLog::default(),
        }
    }

    /// Forwards a coordinator's message to the process at this address. None if it does not answer.
    pub(crate) async fn forward(
        &self,
        address: &str,
        transaction: TransactionId,
        input: &BranchInput,
    ) -> Option<PeerAnswer> {
        let mut client = ParticipantClient::new(self.channel(address)?)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let answered = match input {
            BranchInput::Prepare(request) => {
                let message = PrepareMessage {
                    transaction,
                    participant: self.participant.clone(),
                    members: request.members.clone(),
                    request_hash: request.request_hash,
                    operation: request.operation.clone(),
                    remaining: request.deadline.since(self.clock.now()),
                    epoch: 0,
                    watermark: None,
                };
                let voted = self
                    .evict_if_cancelled(address, client.prepare(message.to_wire(&self.cluster)))
                    .await;
                voted.map(|vote| ParticipantAnswer::of_vote(vote.into_inner(), transaction))
            }
            BranchInput::Abort => {
                let message = AbortMessage {
                    transaction,
                    participant: self.participant.clone(),
                    epoch: 0,
                    watermark: None,
                };
                let aborted = self
                    .evict_if_cancelled(address, client.abort(message.to_wire(&self.cluster)))
                    .await;
                aborted.map(|reply| ParticipantAnswer::of_abort(reply.into_inner(), transaction))
            }
            _ => return None,
        };
        match answered {
            Ok(Ok(answer)) => match answer.reply {
                ParticipantReply::Voted(vote) => Some(PeerAnswer::Voted(PrepareVote {
                    holder: (vote.vote == Vote::Yes).then(|| address.to_owned()),
                    ..vote
                })),
                ParticipantReply::Aborted => Some(PeerAnswer::Acknowledged),
                ParticipantReply::Committed { .. } => None,
            },
            Ok(Err(error)) => {
                tracing::warn!(%transaction, address, %error, "malformed reply from another process of the participant");
                None
            }
            Err(error) => {
                if let Some(omitted) = self.failures.admit() {
                    tracing::warn!(
                        %transaction, address, error = describe(&error), omitted,
                        "forwarding to another process of the participant failed; if this lasts, check that they can reach each other"
                    );
                }
                None
            }
        }
    }

    async fn evict_if_cancelled<T>(&self, address: &str, call: impl Future<Output = T>) -> T {
        let guard = EvictionGuard { peers: self, address };
        let reply = call.await;
        std::mem::forget(guard);
        reply
    }

    fn channel(&self, address: &str) -> Option<Channel> {
        let mut channels = self.channels();
        if let Some(channel) = channels.get(address) {
            return Some(channel.clone());
        }
        let channel = self
            .connector
            .participant_channel(&self.participant, address)
            .ok()?;
        if channels.len() >= MAX_CHANNELS {
            channels.clear();
        }
        channels.insert(address.to_owned(), channel.clone());
        Some(channel)
    }

    fn channels(&self) -> MutexGuard<'_, HashMap<String, Channel>> {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
