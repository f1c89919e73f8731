//! The service and its participant between a start and a crash.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;
use unanimo_core::{
    ClusterId, Operation, ParticipantId, RequestHash, Timestamp, TransactionId, Vote, error_chain,
};
use unanimo_journal::SimulatedDisk;
use unanimo_participant::{
    Bytes, DiskExecutor, Endpoint, Participant, ParticipantOptions, Parts, ResourceManager, StopReason,
};
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_proto::v1::participant_server::ParticipantServer;
use unanimo_proto::{ParticipantAnswer, ParticipantReply, PrepareMessage, v1};
use unanimo_table::MemoryTable;
use unanimo_transport::SystemClock;

use crate::coordinator::{CLUSTER, InMemoryConnector};
use crate::crash_points::{CrashTrigger, Gate, WatchedManager};
use crate::prepare_calls::PrepareCalls;
use crate::{Service, Storage};

const NAME: &str = "service";

/// Timeout of a start or a call. It outlasts a disk that stalls for ten seconds.
const TIMEOUT: Duration = Duration::from_secs(20);

/// How long a commit may take while operations wait for resources that its transaction holds. A busy machine
/// may exceed it: see `Rule::trials`.
const CONTENDED_COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The n-th transaction of a run.
pub(crate) fn transaction(number: u8) -> TransactionId {
    // The timestamp is earlier than any real clock's time, and the random part has the distribution of real
    // ids.
    let at = Timestamp::from_unix_ms(1_700_000_000_000 + u64::from(number));
    TransactionId::new(at, u128::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn hash() -> RequestHash {
    RequestHash::from_bytes([7; 32])
}

pub(crate) enum CallResult<T> {
    /// The call returned this value.
    Answered(T),
    /// A temporary refusal; the caller has to retry.
    Refused(String),
    /// The participant has to be restarted.
    Down(Outage),
}

pub(crate) enum Outage {
    PowerCut,
    /// The participant has stopped, because the resource manager reported this failure of its storage.
    Failure(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    Prepare(u8, Bytes),
    Commit(u8),
    Abort(u8),
}

/// The participant's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Voted(Vote),
    Acknowledged,
}

impl Answer {
    pub(crate) fn is_yes(&self) -> bool {
        matches!(self, Self::Voted(vote) if vote.is_yes())
    }
}

/// The result of a Prepare that was overtaken by its Abort.
pub(crate) struct OvertakenPrepare {
    pub(crate) vote: Vote,
    /// Whether the resource manager was executing the Prepare when the Abort arrived.
    pub(crate) was_in_flight: bool,
}

/// A running service. Dropping it cancels all its tasks.
pub(crate) struct RunningService<M> {
    runtime: Runtime,
    participant: Participant,
    pub(crate) manager: Arc<M>,
    prepares: Arc<PrepareCalls>,
    committed: Arc<AtomicBool>,
    crashed: watch::Receiver<bool>,
}

impl<M: ResourceManager> RunningService<M> {
    /// Starts the service and its participant; returns when the registration is confirmed.
    pub(crate) fn start<S: Service<Manager = M>>(world: &World<S>) -> Result<CallResult<Self>, String> {
        let built = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = built.map_err(|error| format!("cannot create a runtime: {error}"))?;
        let (crash, mut crashed) = watch::channel(false);
        world.storage.set_crash_sender(crash.clone());
        let prepares = Arc::<PrepareCalls>::default();
        let committed = Arc::<AtomicBool>::default();
        let starting = async {
            let opened = world.service.open(&world.storage).await;
            let manager = Arc::new(opened.map_err(|error| format!("cannot open the service: {error}"))?);
            let watched = WatchedManager {
                manager: Arc::clone(&manager),
                crash_trigger: Arc::clone(&world.crash_trigger),
                prepares: Arc::clone(&prepares),
                committed: Arc::clone(&committed),
                crashed: crash,
            };
            let started = Participant::start_with(options()?, parts(world), watched).await;
            let participant = started.map_err(|error| format!("cannot start the participant: {error}"))?;
            let registered = async {
                while !participant.statistics().registered {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::select! {
                () = registered => {}
                reason = participant.stopped() => return Err(format!("the participant stopped: {reason:?}")),
            }
            Ok::<_, String>((participant, manager))
        };
        let started = runtime.block_on(async {
            tokio::select! {
                biased;
                _ = crashed.wait_for(|crashed| *crashed) => None,
                started = timeout(TIMEOUT, starting) => Some(started),
            }
        });
        let (participant, manager) = match started {
            None => return Ok(CallResult::Down(Outage::PowerCut)),
            Some(Ok(Ok(started))) => started,
            Some(Ok(Err(why))) => return Ok(CallResult::Refused(why)),
            Some(Err(_)) => {
                return Ok(CallResult::Refused("the service's start timed out".to_owned()));
            }
        };
        Ok(CallResult::Answered(Self {
            runtime,
            participant,
            manager,
            prepares,
            committed,
            crashed,
        }))
    }

    pub(crate) fn send(&mut self, message: &Message) -> CallResult<Answer> {
        let client = ParticipantClient::new(self.participant.service());
        let (crashed, participant) = (&mut self.crashed, &self.participant);
        let answered = until_crashed(crashed, participant, call_participant(client, message));
        self.runtime.block_on(answered)
    }

    /// Sends a Prepare, and its Abort once the resource manager has reached the gate. The gate opens after
    /// the reply to the Prepare. After the Abort, the participant sends that reply without waiting for the
    /// resource manager; it replies to the Abort only after the blocked call has returned.
    pub(crate) fn send_overtaking(
        &mut self,
        prepare: &Message,
        abort: &Message,
        gate: &Gate,
    ) -> CallResult<OvertakenPrepare> {
        let client = || ParticipantClient::new(self.participant.service());
        let (preparing, aborting) = (
            call_participant(client(), prepare),
            call_participant(client(), abort),
        );
        let answered = Notify::new();
        let preparing = async {
            let voted = preparing.await;
            answered.notify_one();
            gate.open();
            voted
        };
        let aborting = async {
            let was_in_flight = tokio::select! {
                biased;
                () = gate.reached() => true,
                () = answered.notified() => false,
            };
            aborting.await.map(|_| was_in_flight)
        };
        let both = async {
            let (voted, aborted) = tokio::join!(preparing, aborting);
            let was_in_flight = aborted?;
            match voted? {
                Answer::Voted(vote) => Ok(OvertakenPrepare { vote, was_in_flight }),
                Answer::Acknowledged => Err(malformed("a Prepare got an acknowledgement instead of a vote")),
            }
        };
        let (crashed, participant) = (&mut self.crashed, &self.participant);
        self.runtime.block_on(until_crashed(crashed, participant, both))
    }

    /// Sends a Commit while other transactions run; each of them gets a Prepare, and an Abort after its vote.
    /// Returns whether the Commit was acknowledged in time. If it was not, first cancels the other
    /// transactions' `prepare` calls and waits for the acknowledgement.
    pub(crate) fn commit_contended(
        &mut self,
        commit: &Message,
        others: Vec<(Message, Message)>,
    ) -> CallResult<bool> {
        let client = || ParticipantClient::new(self.participant.service());
        let all = async {
            let mut prepares = self.prepares.started();
            let expected = *prepares.borrow() + others.len();
            let mut running = JoinSet::new();
            for (prepare, abort) in others {
                let client = client();
                running.spawn(async move {
                    // Aborts after any vote, so that no hold remains.
                    let _ = call_participant(client.clone(), &prepare).await;
                    call_participant(client, &abort).await
                });
            }
            // The wait needs a timeout, because calls that the participant refuses never reach the resource
            // manager.
            let _ = timeout(
                CONTENDED_COMMIT_TIMEOUT,
                prepares.wait_for(|prepares| *prepares >= expected),
            )
            .await;
            let mut committing = pin!(call_participant(client(), commit));
            let in_time = match timeout(CONTENDED_COMMIT_TIMEOUT, &mut committing).await {
                Ok(answered) => answered.map(|_| true)?,
                Err(_) => {
                    self.prepares.cancel();
                    committing.await.map(|_| false)?
                }
            };
            while let Some(ended) = running.join_next().await {
                ended.map_err(malformed)??;
            }
            Ok(in_time)
        };
        let (crashed, participant) = (&mut self.crashed, &self.participant);
        self.runtime.block_on(until_crashed(crashed, participant, all))
    }

    /// Runs a future of the service on this runtime.
    pub(crate) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Runs a call of the service on this runtime; fails if it times out.
    pub(crate) fn call<T>(&self, name: &str, call: impl Future<Output = T>) -> Result<T, String> {
        // The timer has to be created inside the runtime.
        let result = self.run(async { timeout(TIMEOUT, call).await });
        result.map_err(|_| format!("the service's `{name}` timed out after {TIMEOUT:?}"))
    }

    /// Whether the resource manager has executed a commit since the start.
    pub(crate) fn has_committed(&self) -> bool {
        self.committed.load(Ordering::SeqCst)
    }

    /// Number of messages refused as protocol violations.
    pub(crate) fn violations(&self) -> u64 {
        self.participant.statistics().violations
    }
}

async fn until_crashed<T>(
    crashed: &mut watch::Receiver<bool>,
    participant: &Participant,
    call: impl Future<Output = Result<T, Status>>,
) -> CallResult<T> {
    tokio::select! {
        biased;
        _ = crashed.wait_for(|crashed| *crashed) => CallResult::Down(Outage::PowerCut),
        reason = participant.stopped() => match reason {
            StopReason::ResourceManagerFailed { source } => CallResult::Down(Outage::Failure(error_chain(&*source))),
            _ => CallResult::Down(Outage::PowerCut),
        },
        answered = timeout(TIMEOUT, call) => match answered {
            Ok(Ok(answer)) => CallResult::Answered(answer),
            Ok(Err(status)) => CallResult::Refused(status.to_string()),
            Err(_) => CallResult::Refused("the call timed out".to_owned()),
        },
    }
}

fn options() -> Result<ParticipantOptions, String> {
    let bad = |error: unanimo_core::IdError| error.to_string();
    let (cluster, name) = (CLUSTER.parse().map_err(bad)?, NAME.parse().map_err(bad)?);
    let mut options = ParticipantOptions::new(cluster, name, "service:1", ["coordinator:1"], "/nowhere");
    options.segment_bytes = 256 * 1024;
    // The kit sends decisions itself.
    options.inquiry_after = Duration::from_secs(3600);
    options.retry_pause_max = Duration::from_millis(5);
    // No linger, because no other commit would share the sync.
    options.sync_after = Duration::ZERO;
    // The power is cut between writes, which tasks of this single-threaded runtime perform. A call of the
    // resource manager in its own task queues with those tasks; an inline call would run ahead of them.
    options.calls_at_once = false;
    Ok(options)
}

fn parts<S>(world: &World<S>) -> Parts {
    Parts {
        disk: Arc::new(world.disk.clone()),
        table: Arc::new(world.branches.clone()),
        connector: InMemoryConnector::shared(),
        clock: SystemClock::shared(),
        seed: 1,
        random: world.incarnations,
        writing: DiskExecutor::Tasks,
    }
}

type Client = ParticipantClient<ParticipantServer<Endpoint>>;

async fn call_participant(mut client: Client, message: &Message) -> Result<Answer, Status> {
    match message {
        Message::Prepare(number, operation) => {
            let cluster: ClusterId = CLUSTER.parse().map_err(malformed)?;
            let name: ParticipantId = NAME.parse().map_err(malformed)?;
            let prepare = PrepareMessage {
                transaction: transaction(*number),
                participant: name.clone(),
                members: [name.clone()].into(),
                request_hash: hash(),
                operation: Some(Operation::new(operation.clone())),
                receipt: None,
                remaining: TIMEOUT,
                epoch: 1,
                watermark: None,
            };
            let reply = client.prepare(prepare.to_wire(&cluster)).await?.into_inner();
            let answer = ParticipantAnswer::of_vote(reply, transaction(*number)).map_err(malformed)?;
            match answer.reply {
                ParticipantReply::Voted(voted) => Ok(Answer::Voted(voted.vote)),
                other => unreachable!("the reply to a Prepare is a vote, not {other:?}"),
            }
        }
        Message::Commit(number) => {
            let request = v1::CommitRequest {
                cluster: CLUSTER.to_owned(),
                transaction: transaction(*number).to_string(),
                participant: NAME.to_owned(),
                request_hash: hash().as_bytes().to_vec().into(),
                epoch: 1,
                watermark: String::new(),
            };
            client.commit(request).await?;
            Ok(Answer::Acknowledged)
        }
        Message::Abort(number) => {
            let request = v1::AbortRequest {
                cluster: CLUSTER.to_owned(),
                transaction: transaction(*number).to_string(),
                participant: NAME.to_owned(),
                epoch: 1,
                watermark: String::new(),
            };
            client.abort(request).await?;
            Ok(Answer::Acknowledged)
        }
    }
}

fn malformed(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// What survives a crash: the service, its storage, and its participant's storage.
pub(crate) struct World<S> {
    pub(crate) service: S,
    pub(crate) storage: Storage,
    /// The disk of the participant's journal. `branches` is the participant's branch table.
    pub(crate) disk: SimulatedDisk,
    pub(crate) branches: MemoryTable,
    pub(crate) crash_trigger: Arc<CrashTrigger>,
    pub(crate) incarnations: u32,
}
