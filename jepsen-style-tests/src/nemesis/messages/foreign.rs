//! Sends messages that name another cluster to every participant and node, posing as that cluster's
//! coordinators, initiators, participants, operators and nodes. Apart from the cluster name, the messages are
//! valid.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::Instant;
use tonic::transport::Channel;
use unanimo_proto::internal::raft_client::RaftClient;
use unanimo_proto::internal::{AppendRequest, LogId, TransferLeadershipRequest, Vote, VoteRequest};
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::{
    GetOutcomeRequest, RegisterRequest, RemoveNodeRequest, TakeSnapshotRequest, TransferLeaderRequest,
};

use super::answers::{Answers, MessageAnswer, MessageSituation};
use super::recorded_calls::{Message, RecordedCall, RecordedCalls, SharedCalls};
use super::to_coordinators::{CoordinatorEnvelope, CoordinatorMessageKind};
use super::{FIRST_CALL_TIMEOUT, TIMEOUT, channel, nodes, participants, to_coordinators, to_participants};
use crate::cluster::{Caller, Cluster, Member};
use crate::late::{DeliveryKind, LateAnswers, Reaction};
use crate::nemesis::{Fault, FaultEffect, NemesisError};

/// The name of a cluster that does not exist.
const FOREIGN_CLUSTER: &str = "elsewhere";
/// Maximum number of messages made from recorded calls. Applies separately to participants and to
/// coordinators.
const CALLS: usize = 30;
/// A Raft term higher than any that the cluster reaches.
const TERM: u64 = 1_000_000;

pub(super) struct OtherCluster {
    shared: SharedCalls,
    /// The shared recorded calls, while this fault is active.
    call_log: RecordedCalls,
    answers: Answers,
    latest: Option<String>,
}

impl OtherCluster {
    pub(super) fn new(shared: SharedCalls) -> Self {
        Self {
            shared,
            call_log: RecordedCalls::default(),
            answers: Answers::default(),
            latest: None,
        }
    }

    async fn wait_for_commit(&mut self, cluster: &Cluster) -> Result<(), NemesisError> {
        let deadline = Instant::now() + FIRST_CALL_TIMEOUT;
        loop {
            self.call_log.refresh(cluster).await?;
            let committed = |recorded: &RecordedCall| matches!(recorded.message, Message::Commit(_));
            if self.call_log.recorded().iter().any(committed) || Instant::now() >= deadline {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Messages for participants and coordinators that are valid except for their cluster name.
    async fn envelopes(
        &self,
        cluster: &Cluster,
        random: &mut StdRng,
    ) -> (
        Vec<to_participants::ParticipantEnvelope>,
        Vec<CoordinatorEnvelope>,
    ) {
        let recorded: Vec<&RecordedCall> = self.call_log.recorded().sample(random, CALLS).collect();
        let to_participants = recorded
            .iter()
            .map(|recorded| to_participants::from_another_cluster(FOREIGN_CLUSTER, recorded))
            .collect();
        let about = MessageSituation::nothing(DeliveryKind::FromAnotherCluster);
        let mut envelopes: Vec<CoordinatorEnvelope> = recorded
            .iter()
            .flat_map(|recorded| to_coordinators::about(&self.call_log, recorded, None))
            .take(CALLS)
            .collect();
        if let Some(recorded) = recorded.first() {
            envelopes.push(CoordinatorEnvelope {
                about,
                transaction: Some(recorded.transaction),
                message: CoordinatorMessageKind::GetOutcome(GetOutcomeRequest {
                    cluster: String::new(),
                    transaction: recorded.transaction.to_string(),
                    idempotency_key: String::new(),
                    identity: String::new(),
                }),
            });
        }
        envelopes.extend(
            foreign_registrations(cluster)
                .into_iter()
                .map(|message| CoordinatorEnvelope {
                    about,
                    transaction: None,
                    message: CoordinatorMessageKind::Register(message),
                }),
        );
        for envelope in &mut envelopes {
            envelope.about = about;
            envelope.message = envelope.message.clone().of_cluster(FOREIGN_CLUSTER);
        }
        (to_participants, envelopes)
    }

    /// Sends all messages. Returns the description of the fault.
    async fn send(&mut self, cluster: &Cluster, random: &mut StdRng) -> Result<String, NemesisError> {
        self.latest = None;
        self.wait_for_commit(cluster).await?;
        let (to_participants, to_coordinators) = self.envelopes(cluster, random).await;
        let mut answers = Answers::default();
        answers.add(to_participants::send(cluster, to_participants, random).await?);
        answers.add(to_coordinators::send(cluster, &to_coordinators, random).await?);
        for node in nodes(cluster) {
            let as_node = channel(cluster, &Caller::Node, node)?;
            let as_operator = channel(cluster, &Caller::Operator, node)?;
            answers.add(to_node(node, as_node, as_operator).await);
        }
        self.latest = answers
            .has_reply_to_recorded(false)
            .then(|| answers.summary())
            .flatten();
        self.answers.merge(answers);
        Ok(format!(
            "messages of the cluster {FOREIGN_CLUSTER:?} to all processes"
        ))
    }
}

/// Registrations under our participants' names, with much higher generation numbers.
fn foreign_registrations(cluster: &Cluster) -> Vec<RegisterRequest> {
    let participants = participants(cluster).into_iter();
    participants
        .map(|participant| RegisterRequest {
            cluster: String::new(),
            participant: participant.to_string(),
            address: cluster.addresses().of(participant).to_owned(),
            generation: u64::from(u32::MAX) << 32,
            position: u64::MAX,
            ..RegisterRequest::default()
        })
        .collect()
}

/// Sends messages of the other cluster's operators and nodes to a node.
async fn to_node(to: Member, as_node: Channel, as_operator: Channel) -> Vec<MessageAnswer> {
    let Member::Coordinator(target) = to else {
        return Vec::new();
    };
    let cluster = FOREIGN_CLUSTER.to_owned();
    let vote = Some(Vote {
        term: TERM,
        node: target % 3 + 1,
        committed: false,
    });
    let request = VoteRequest {
        cluster: cluster.clone(),
        target,
        vote,
        last_log: Some(LogId {
            term: TERM,
            index: TERM,
        }),
        leadership_transfer: true,
    };
    let mut raft = RaftClient::new(as_node);
    let mut admin = AdminClient::new(as_operator);
    let append = AppendRequest {
        cluster: cluster.clone(),
        target,
        vote: vote.map(|vote| Vote {
            committed: true,
            ..vote
        }),
        ..AppendRequest::default()
    };
    let appended = async {
        let replies = raft.clone().append(stream::iter([append])).await?;
        let first = replies.into_inner().next().await;
        first.unwrap_or_else(|| Err(tonic::Status::cancelled("no reply")))
    };
    let transfer = TransferLeadershipRequest {
        cluster: cluster.clone(),
        target,
        ..TransferLeadershipRequest::default()
    };
    let remove = RemoveNodeRequest {
        cluster: cluster.clone(),
        node: target % 3 + 1,
    };
    let lead = TransferLeaderRequest {
        cluster: cluster.clone(),
        to: target % 3 + 1,
    };
    let answers = [
        ("Raft.Append", await_reaction(appended).await),
        (
            "Raft.PreVote",
            await_reaction(raft.clone().pre_vote(request.clone())).await,
        ),
        ("Raft.Vote", await_reaction(raft.clone().vote(request)).await),
        (
            "Raft.TransferLeader",
            await_reaction(raft.transfer_leader(transfer)).await,
        ),
        (
            "RemoveNode",
            await_reaction(admin.clone().remove_node(remove)).await,
        ),
        (
            "TransferLeader",
            await_reaction(admin.clone().transfer_leader(lead)).await,
        ),
        (
            "TakeSnapshot",
            await_reaction(admin.take_snapshot(TakeSnapshotRequest { cluster })).await,
        ),
    ];
    let answer = |(method, answer)| MessageAnswer {
        to,
        method,
        about: MessageSituation::nothing(DeliveryKind::FromAnotherCluster),
        transaction: None,
        answer,
    };
    answers.into_iter().map(answer).collect()
}

/// Classifies a reply as done or refused.
async fn await_reaction<A>(call: impl Future<Output = Result<A, tonic::Status>>) -> Reaction {
    match tokio::time::timeout(TIMEOUT, call).await {
        Ok(Ok(_)) => Reaction::Done,
        Ok(Err(status)) => Reaction::refusal(&status),
        Err(_) => Reaction::Nothing("timeout".to_owned()),
    }
}

impl Fault for OtherCluster {
    fn name(&self) -> &'static str {
        "other-cluster"
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(100..500))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            self.shared.swap(&mut self.call_log);
            let begun = self.send(cluster, random).await;
            self.shared.swap(&mut self.call_log);
            begun
        }
        .boxed()
    }

    fn end<'a>(&'a mut self, _: &'a mut Cluster) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move { Ok(self.latest.take().map(FaultEffect::from)) }.boxed()
    }

    fn answers(&self) -> Vec<LateAnswers> {
        self.answers.of(self.name())
    }
}
