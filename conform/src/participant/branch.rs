//! The kit as the leader of one transaction, which sends its messages in any order.

use std::error::Error;
use std::fmt::{self, Debug};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_proto::v1::prepare_reply::{No, Vote, Yes};
use unanimo_proto::v1::{AbortRequest, Cause, CommitRequest, PrepareRequest};
use unanimo_proto::{ErrorReason, encode_names, identity, reason_of};

use super::Peer;
use super::coordinator::IDENTITY;
use crate::process::CLUSTER;
use crate::{PATIENCE, Result, poll};

/// The other member of every transaction.
pub(super) const OTHER_MEMBER: &str = "other";

/// A call's error that a repetition would not change.
#[derive(Debug)]
struct Refusal(&'static str, Status);

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(method, status) = self;
        let reason = reason_of(status).map_or("no reason".to_owned(), |reason| format!("{reason:?}"));
        write!(
            formatter,
            "{method} fails with {:?} and {reason}: {}",
            status.code(),
            status.message()
        )
    }
}

impl Error for Refusal {}

pub(super) fn expect_refusal<T: Debug>(answer: Result<T>, call: &str, reason: ErrorReason) -> Result {
    let found = match answer {
        Ok(reply) => format!("it is accepted: {reply:?}"),
        Err(error)
            if error
                .downcast_ref::<Refusal>()
                .is_some_and(|refusal| reason_of(&refusal.1) == Some(reason)) =>
        {
            return Ok(());
        }
        Err(error) => error.to_string(),
    };
    Err(format!("{call} is not refused as {reason:?}; {found}").into())
}

/// Returns a UUID of version 7 with a time in the past.
pub(super) fn transaction_id(age: Duration) -> String {
    let time = (SystemTime::now() - age)
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis();
    let (time, random) = (format!("{time:012x}"), format!("{:032x}", rand::random::<u128>()));
    format!(
        "{}-{}-7{}-8{}-{}",
        &time[..8],
        &time[8..],
        &random[..3],
        &random[3..6],
        &random[6..18]
    )
}

/// What the messages about a branch carry. A case may change any of it.
#[derive(Clone)]
pub(super) struct Branch {
    pub(super) cluster: &'static str,
    pub(super) identity: &'static str,
    pub(super) participant: String,
    pub(super) transaction: String,
    pub(super) request_hash: [u8; 32],
    pub(super) operation: Option<Value>,
    pub(super) remaining: Duration,
    pub(super) watermark: String,
}

impl Branch {
    pub(super) fn new(peer: &Peer, operation: Value) -> Self {
        Self {
            cluster: CLUSTER,
            identity: IDENTITY,
            participant: peer.name.clone(),
            transaction: transaction_id(Duration::ZERO),
            request_hash: rand::random(),
            operation: Some(operation),
            remaining: PATIENCE,
            watermark: String::new(),
        }
    }

    pub(super) fn add(peer: &Peer, counter: &str) -> Self {
        Self::new(peer, json!({"add": counter}))
    }

    /// The branch as a new leader knows it.
    pub(super) fn without_operation(&self) -> Self {
        Self {
            operation: None,
            ..self.clone()
        }
    }

    /// Repeats a call as a leader does, while the participant is unreachable or not ready.
    async fn call<M: Clone, R>(
        &self,
        peer: &Peer,
        (method, message): (&'static str, M),
        send: impl AsyncFn(ParticipantClient<Channel>, Request<M>) -> std::result::Result<Response<R>, Status>,
    ) -> Result<R> {
        let endpoint = Endpoint::from_shared(format!("http://{}", peer.address))?.timeout(PATIENCE);
        let answer = poll(PATIENCE, async || {
            let mut request = Request::new(message.clone());
            request
                .metadata_mut()
                .insert(identity::CLUSTER, self.identity.parse()?);
            match send(ParticipantClient::new(endpoint.connect().await?), request).await {
                Err(status) if may_pass(&status) => Err(Refusal(method, status).into()),
                answer => Ok(answer),
            }
        });
        Ok(answer
            .await?
            .map_err(|status| Refusal(method, status))?
            .into_inner())
    }

    fn check_names(&self, names: [&String; 3]) -> Result {
        let expected = [self.cluster, &self.transaction, &self.participant];
        ensure!(names == expected, "a reply names {names:?}, not {expected:?}");
        Ok(())
    }

    /// Checks the generation of a vote or an acknowledgement, and notes its position as the cluster would.
    fn note(peer: &Peer, generation: u64, position: u64) -> Result {
        let registered = peer.registration()?.generation;
        ensure!(
            generation == registered,
            "a reply has the generation {generation}, but {registered} is registered"
        );
        let mut state = peer.coordinator.state();
        state.position = state.position.max(position);
        Ok(())
    }

    pub(super) async fn prepare(&self, peer: &Peer) -> Result<Vote> {
        let request = PrepareRequest {
            cluster: self.cluster.into(),
            transaction: self.transaction.clone(),
            participant: self.participant.clone(),
            members: Some(encode_names([&*self.participant, OTHER_MEMBER])),
            request_hash: self.request_hash.to_vec().into(),
            operation: self
                .operation
                .as_ref()
                .map(|operation| operation.to_string().into()),
            remaining_ms: self.remaining.as_millis().try_into()?,
            epoch: 1,
            watermark: self.watermark.clone(),
            receipt: None,
        };
        let reply = self
            .call(peer, ("Prepare", request), async |mut client, request| {
                client.prepare(request).await
            })
            .await?;
        self.check_names([&reply.cluster, &reply.transaction, &reply.participant])?;
        if let Some(Vote::Yes(yes)) = &reply.vote {
            Self::note(peer, yes.generation, yes.position)?;
        }
        Ok(reply.vote.ok_or("the reply to Prepare has no vote")?)
    }

    /// Checks that the vote is a Yes with this result.
    pub(super) async fn expect_yes(&self, peer: &Peer, value: u64) -> Result<Yes> {
        match self.prepare(peer).await? {
            Vote::Yes(yes) if yes.result.as_deref() == Some(value.to_string().as_bytes()) => Ok(yes),
            vote => Err(format!("the vote is not a Yes with the result {value}, but {vote:?}").into()),
        }
    }

    /// Checks that the vote is a No, with this cause if there is one. `situation` is for the failure's text.
    pub(super) async fn expect_no(&self, peer: &Peer, situation: &str, cause: Option<Cause>) -> Result<No> {
        match self.prepare(peer).await? {
            Vote::No(no) if cause.is_none_or(|cause| no.cause() == cause) => Ok(no),
            Vote::No(no) => {
                Err(format!("{situation} the No has the cause {:?}: {}", no.cause(), no.reason).into())
            }
            vote => Err(format!("{situation} the vote is {vote:?}").into()),
        }
    }

    /// Returns the position in the acknowledgement.
    pub(super) async fn commit(&self, peer: &Peer) -> Result<u64> {
        let request = CommitRequest {
            cluster: self.cluster.into(),
            transaction: self.transaction.clone(),
            participant: self.participant.clone(),
            request_hash: self.request_hash.to_vec().into(),
            epoch: 1,
            watermark: self.watermark.clone(),
        };
        let reply = self
            .call(peer, ("Commit", request), async |mut client, request| {
                client.commit(request).await
            })
            .await?;
        self.check_names([&reply.cluster, &reply.transaction, &reply.participant])?;
        let reached = reply.reached.ok_or("the reply to Commit lacks `reached`")?;
        Self::note(peer, reached.generation, reached.position)?;
        Ok(reached.position)
    }

    pub(super) async fn abort(&self, peer: &Peer) -> Result {
        let request = AbortRequest {
            cluster: self.cluster.into(),
            transaction: self.transaction.clone(),
            participant: self.participant.clone(),
            epoch: 1,
            watermark: self.watermark.clone(),
        };
        let reply = self
            .call(peer, ("Abort", request), async |mut client, request| {
                client.abort(request).await
            })
            .await?;
        self.check_names([&reply.cluster, &reply.transaction, &reply.participant])
    }
}

fn may_pass(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::ResourceExhausted)
        || reason_of(status) == Some(ErrorReason::BadState)
}
