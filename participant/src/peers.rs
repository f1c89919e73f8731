//! Calls between the processes of one participant: a branch that holds work belongs to the process with its
//! database connection.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Request, Status};
use unanimo_core::{BranchInput, ClusterId, Generation, ParticipantId, TransactionId};
use unanimo_proto::identity::{IdentityHeader, add_cluster_identity};
use unanimo_proto::v1::GetBranchRequest;
use unanimo_proto::v1::branch_status::State;
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_proto::{
    AbortMessage, ParticipantAnswer, ParticipantReply, PrepareMessage, PrepareVote, describe,
};
use unanimo_trace::LogLimiter;
use unanimo_transport::{Clock, ConnectionAge, Connector, MAX_MESSAGE_BYTES, is_misdirected};

use crate::database::LocalHealth;
use crate::shared_journal::SharedState;

/// Maximum number of cached channels. A full cache is cleared, because some channels lead to processes that
/// have died.
const MAX_CHANNELS: usize = 256;

/// Timeout of a query for a branch. The caller retries with a new list of processes, because the queried
/// process may have died.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether another process has received a decision that it has not finished applying.
pub(crate) enum UnappliedDecision {
    /// No process has such a decision, and all processes refuse further messages of the lost cluster.
    None,
    /// The process at this address is applying such a decision.
    At(String),
    /// A process has not answered conclusively, or may be unlisted.
    Unknown,
}

/// The answer of another process.
pub(crate) enum PeerAnswer {
    /// Its branch has voted.
    Voted(PrepareVote),
    /// It has acknowledged the Abort: its branch holds nothing.
    Acknowledged,
}

pub(crate) struct Peers {
    cluster: ClusterId,
    identity: IdentityHeader,
    participant: ParticipantId,
    connector: Arc<dyn Connector>,
    clock: Arc<dyn Clock>,
    channels: Mutex<HashMap<String, (Channel, ConnectionAge)>>,
    list: Mutex<PeerList>,
    failures: LogLimiter,
}

/// Drop guard: removes a cached channel if its call is cancelled. The connection may be dead, and TCP takes a
/// quarter of an hour to detect that while data is unacknowledged.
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
        identity: IdentityHeader,
        participant: ParticipantId,
        connector: Arc<dyn Connector>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            cluster,
            identity,
            participant,
            connector,
            clock,
            channels: Mutex::default(),
            list: Mutex::default(),
            failures: LogLimiter::default(),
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
                    receipt: request.receipt.clone(),
                    remaining: request.deadline.since(self.clock.now()),
                    epoch: 0,
                    watermark: None,
                };
                let voted = self
                    .watch_channel(
                        address,
                        client.prepare(self.request(message.to_wire(&self.cluster))),
                    )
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
                    .watch_channel(
                        address,
                        client.abort(self.request(message.to_wire(&self.cluster))),
                    )
                    .await;
                aborted.map(|reply| ParticipantAnswer::of_abort(reply.into_inner(), transaction))
            }
            _ => return None,
        };
        match answered {
            Ok(Ok(answer)) => match answer.reply {
                ParticipantReply::Voted(vote) => Some(PeerAnswer::Voted(PrepareVote {
                    holder: vote.vote.is_yes().then(|| address.to_owned()),
                    ..vote
                })),
                ParticipantReply::Aborted => Some(PeerAnswer::Acknowledged),
                ParticipantReply::Applied | ParticipantReply::Committed { .. } => None,
            },
            Ok(Err(error)) => {
                tracing::warn!(%transaction, address, %error, "malformed reply from another process of the participant");
                None
            }
            Err(error) => {
                if let Some(omitted) = self.failures.admit() {
                    tracing::warn!(
                        %transaction, address, error = describe(&error), omitted,
                        "forwarding to another process of the participant failed; if this persists, check that they can reach each other"
                    );
                }
                None
            }
        }
    }

    /// Updates the list of the other processes.
    pub(crate) fn note_heartbeat(&self, state: &SharedState, own_address: &str) {
        self.list()
            .note_heartbeat(state.witness.generation, &state.addresses, own_address);
    }

    /// Asks all other processes for a lost cluster's decision. Each process answers only once it has adopted
    /// the same cluster as this process.
    pub(crate) async fn find_decision(&self, transaction: TransactionId) -> UnappliedDecision {
        let Some(addresses) = self.list().complete() else {
            if let Some(omitted) = self.failures.admit() {
                tracing::warn!(
                    %transaction, omitted,
                    "vote delayed until the list of the participant's processes is stable; if this persists, check the database's latency, \
                     and that each process has its own address"
                );
            }
            return UnappliedDecision::Unknown;
        };
        let queries = addresses
            .iter()
            .map(|address| self.query_branch(address, transaction));
        let mut found = UnappliedDecision::None;
        for (address, state) in addresses.iter().zip(join_all(queries).await) {
            match state {
                Ok(State::Applying | State::SetAside) => return UnappliedDecision::At(address.clone()),
                Ok(State::Unknown | State::Joined | State::Promised | State::Finished) => {}
                // An Abort may be waiting for the end of the operation.
                Ok(State::Executing | State::Unspecified) => found = UnappliedDecision::Unknown,
                Err(error) => {
                    if let Some(omitted) = self.failures.admit() {
                        tracing::warn!(
                            %transaction, address, error = describe(&error), omitted,
                            "cannot ask another process of the participant for the lost cluster's decision; if this persists, stop it"
                        );
                    }
                    found = UnappliedDecision::Unknown;
                }
            }
        }
        found
    }

    async fn query_branch(&self, address: &str, transaction: TransactionId) -> Result<State, Status> {
        let channel = self.channel(address);
        let mut client =
            ParticipantClient::new(channel.ok_or_else(|| Status::unavailable("malformed address"))?);
        let request = self.request(GetBranchRequest {
            cluster: self.cluster.as_str().into(),
            transaction: transaction.into(),
            participant: self.participant.as_str().into(),
        });
        let reply = timeout(
            QUERY_TIMEOUT,
            self.watch_channel(address, client.get_branch(request)),
        )
        .await;
        let reply = reply.map_err(|_| Status::deadline_exceeded("the query timed out"))??;
        Ok(reply.into_inner().branch.unwrap_or_default().state())
    }

    /// Builds a request with this process's cluster identity, so that a process of another cluster refuses
    /// it.
    fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        if let Some(identity) = self.identity.known() {
            add_cluster_identity(request.metadata_mut(), identity);
        }
        request
    }

    /// Awaits a call, and evicts its channel if the call is cancelled or misdirected.
    async fn watch_channel<T>(
        &self,
        address: &str,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let guard = EvictionGuard { peers: self, address };
        let reply = call.await;
        std::mem::forget(guard);
        if reply.as_ref().is_err_and(is_misdirected) {
            self.channels()
                .retain(|known, (_, age)| known != address || !age.allows_reconnect());
        }
        reply
    }

    fn channel(&self, address: &str) -> Option<Channel> {
        let mut channels = self.channels();
        if let Some((channel, _)) = channels.get(address) {
            return Some(channel.clone());
        }
        let channel = self
            .connector
            .participant_channel(&self.participant, address)
            .ok()?;
        if channels.len() >= MAX_CHANNELS {
            channels.clear();
        }
        channels.insert(address.to_owned(), (channel.clone(), ConnectionAge::start()));
        Some(channel)
    }

    fn list(&self) -> MutexGuard<'_, PeerList> {
        self.list.lock()
    }

    fn channels(&self) -> MutexGuard<'_, HashMap<String, (Channel, ConnectionAge)>> {
        self.channels.lock()
    }
}

/// The addresses of the other processes. A live process is unlisted from the loss of its database connection
/// until its next heartbeat. So the list counts as complete only after some seconds in which the database had
/// no outage and no process left. The list is also incomplete while processes share an address, because a
/// call reaches only one of them.
#[derive(Default)]
struct PeerList {
    addresses: Vec<String>,
    generation: Generation,
    /// The heartbeats since the last departure or new generation.
    health: LocalHealth,
    is_complete: bool,
}

impl PeerList {
    fn note_heartbeat(&mut self, generation: Generation, all: &[String], own_address: &str) {
        let addresses: Vec<String> = all
            .iter()
            .filter(|address| *address != own_address)
            .cloned()
            .collect();
        if generation != self.generation || self.addresses.iter().any(|known| !addresses.contains(known)) {
            self.health = LocalHealth::default();
        }
        self.is_complete = self.health.note_heartbeat() && all.windows(2).all(|pair| pair[0] != pair[1]);
        (self.generation, self.addresses) = (generation, addresses);
    }

    /// None while a live process may be missing.
    fn complete(&self) -> Option<Vec<String>> {
        self.is_complete.then(|| self.addresses.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_list_is_incomplete_for_three_seconds_after_a_process_may_have_lost_its_connection() {
        let mut list = PeerList::default();
        for (event, silence, generation, addresses, incomplete) in [
            ("start", 0, 1, "a", 3),
            ("arrival", 0, 1, "a b", 0),
            ("departure", 0, 1, "b", 3),
            ("restart of the server", 0, 2, "b", 3),
            ("outage", 5, 2, "b", 3),
            ("reuse of an address", 0, 2, "b b", 5),
            ("reuse of the own address", 0, 2, "b own own", 5),
        ] {
            advance(Duration::from_secs(silence)).await;
            let addresses: Vec<String> = addresses.split(' ').map(str::to_owned).collect();
            for second in 0..5 {
                list.note_heartbeat(Generation(generation), &addresses, "own");
                let expected = (second >= incomplete).then(|| addresses.clone());
                assert_eq!(list.complete(), expected, "{second} s after the {event}");
                advance(Duration::from_secs(1)).await;
            }
        }
    }
}
