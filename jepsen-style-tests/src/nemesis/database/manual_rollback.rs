//! An administrator rolls back a prepared transaction while its Commit is in flight. The participant has to
//! set the branch aside, and must not acknowledge before an operator has settled it.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::{Instant, sleep};
use unanimo_client::{AnswerWhen, Client, Decision, Operation};
use unanimo_core::{ClusterId, ParticipantId, Record, RequestHash, TransactionId};
use unanimo_proto::v1::CommitRequest;
use unanimo_proto::v1::participant_client::ParticipantClient;

use super::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError, Response, replies};
use crate::cluster::{CLUSTER, Caller, Cluster, Database, Member, Product};
use crate::history::{self, Action, Tx};
use crate::nemesis::messages::{channels, late, send_hold};
use crate::network::{Host, Rule};
use crate::store::encode_steps;
use crate::tap::HoldRequest;
use crate::wire::store_client::StoreClient;
use crate::wire::{Add, SettleRequest, Step, step};

/// Timeout of each submitted transaction, and also the time limit for retries.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which the participant has to report the loss. Disks may stall for ten seconds.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// The cell (a key in the participant's test store) that the fault's transaction changes.
const CELL: &str = "by-hand";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Fault that rolls back the prepared branch of a committed transaction. It submits that transaction itself,
/// on a cell that no other transaction uses, so the lost write has no further effect.
#[derive(Default)]
pub(super) struct ManualRollback {
    rolled_back: Option<(Member, Tx)>,
}

impl Fault for ManualRollback {
    fn name(&self) -> &'static str {
        "database-rollback"
    }

    fn draw_duration(&self, _: &mut StdRng) -> Duration {
        Duration::ZERO
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let member = preparing_participants(cluster).choose(random).copied();
            let member = member.ok_or_else(|| to_nemesis_error("no participant prepares transactions"))?;
            let hold = HoldRequest {
                commits: u32::MAX,
                ..HoldRequest::default()
            };
            send_hold(cluster, member, hold).await?;
            let rolled_back = commit_and_roll_back(cluster, member).await;
            send_hold(cluster, member, HoldRequest::default()).await?;
            self.rolled_back = Some((member, rolled_back?));
            Ok(format!(
                "an administrator manually rolls back the prepared branch of a committed transaction at {member}"
            ))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some((member, transaction)) = self.rolled_back.take() else {
                return Ok(None);
            };
            cluster.note_healed();
            let accepted = Response::Accepted.described_as(format!(
                "{member} has accepted the commit of the lost {transaction}"
            ));
            if acknowledges_commit(cluster, member, transaction).await? {
                return Ok(Some(accepted));
            }
            let deadline = Instant::now() + REPORT_TIMEOUT;
            loop {
                if replies(cluster, member)?.committed.contains(&transaction) {
                    return Ok(Some(accepted));
                }
                // The participant refuses to settle the branch until it has set the branch aside.
                match settle(cluster, member, transaction).await? {
                    Ok(()) => break,
                    Err(error) if Instant::now() > deadline => {
                        return Ok(Some(Response::NotSettled.described_as(format!(
                            "{member} refuses to settle the lost {transaction}: {error}"
                        ))));
                    }
                    Err(_) => sleep(POLL_INTERVAL).await,
                }
            }
            if let Err(error) = repeat_commit(cluster, member, transaction).await? {
                return Ok(Some(Response::NotSettled.described_as(format!(
                    "{member} refuses the Commit of the settled {transaction}: {error}"
                ))));
            }
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            Ok(Some(Response::Settled.described_as(format!(
                "{member} had set {transaction} aside, and acknowledged nothing before an operator settled it"
            ))))
        }
        .boxed()
    }
}

/// The participants that keep each prepared branch as a prepared transaction in their database, where an
/// administrator can roll it back.
fn preparing_participants(cluster: &Cluster) -> Vec<Member> {
    let prepares = |member: &Member| {
        let product = cluster.database(*member).map(Database::product);
        product == Some(Product::Postgres) || cluster.has_agents() || !cluster.has_shared_journal(*member)
    };
    cluster.with_databases().into_iter().filter(prepares).collect()
}

/// Settles a branch at each process that has set it aside. An error if none has.
async fn settle(
    cluster: &Cluster,
    member: Member,
    transaction: Tx,
) -> Result<Result<(), tonic::Status>, NemesisError> {
    if cluster.has_agents() {
        let settled = cluster.settle(member, transaction.0).await;
        return Ok(settled.map_err(|error| tonic::Status::unknown(error.to_string())));
    }
    let mut settled = Err(tonic::Status::not_found("the participant has no process"));
    for channel in channels(cluster, &Caller::Client, member)? {
        let settle = SettleRequest {
            transaction: transaction.to_string(),
        };
        match StoreClient::new(channel).settle(settle).await {
            Ok(_) => settled = Ok(()),
            Err(error) if settled.is_err() => settled = Err(error),
            Err(_) => {}
        }
    }
    Ok(settled)
}

/// Whether any process acknowledges the Commit, at the first attempt or at a retry after it has set the
/// branch aside.
async fn acknowledges_commit(
    cluster: &Cluster,
    member: Member,
    transaction: Tx,
) -> Result<bool, NemesisError> {
    let commit = commit_request(cluster, member, transaction)?;
    for channel in channels(cluster, &Caller::Node, member)? {
        let mut client = ParticipantClient::new(channel);
        for _ in 0..2 {
            if client.commit(late(commit.clone())).await.is_ok() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Repeats the Commit at each process of the participant. A process that has not set the branch aside learns
/// from the shared journal that the branch is settled.
async fn repeat_commit(
    cluster: &Cluster,
    member: Member,
    transaction: Tx,
) -> Result<Result<(), tonic::Status>, NemesisError> {
    let commit = commit_request(cluster, member, transaction)?;
    let deadline = Instant::now() + REPORT_TIMEOUT;
    for channel in channels(cluster, &Caller::Node, member)? {
        let mut client = ParticipantClient::new(channel);
        // A refused Commit also raises an alarm, which fails the run.
        while let Err(error) = client.commit(late(commit.clone())).await {
            if Instant::now() > deadline {
                return Ok(Err(error));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(Ok(()))
}

fn commit_request(cluster: &Cluster, member: Member, transaction: Tx) -> Result<CommitRequest, NemesisError> {
    let (participant, operation) = branch(member)?;
    // The hash of a request with a ticket is known only from its Prepare.
    let promised = replies(cluster, member)?
        .records
        .into_iter()
        .find_map(|record| match record {
            Record::Prepared(promised, prepared) if promised == transaction.0 => Some(prepared.request_hash),
            _ => None,
        });
    let hash = promised.unwrap_or_else(|| RequestHash::of_branches([(&participant, &operation)]));
    Ok(CommitRequest {
        cluster: CLUSTER.to_owned(),
        transaction: transaction.to_string(),
        participant: participant.to_string(),
        request_hash: hash.as_bytes().to_vec().into(),
        epoch: 1,
        watermark: String::new(),
    })
}

/// The branch of the fault's transaction.
fn branch(member: Member) -> Result<(ParticipantId, Operation), NemesisError> {
    let step = Step {
        cell: CELL.to_owned(),
        action: Some(step::Action::Add(Add { delta: 1, floor: 0 })),
    };
    let operation = Operation::new(encode_steps(vec![step]));
    Ok((member.to_string().parse().map_err(to_nemesis_error)?, operation))
}

/// Runs a transaction on the fault's cell. The inner error says why it has aborted.
async fn commit(
    cluster: &Cluster,
    client: &Client,
    member: Member,
) -> Result<Result<TransactionId, String>, NemesisError> {
    let (transaction, decision) = match cluster.services() {
        None => {
            let transaction = client.new_transaction();
            let submitted = client.submit(transaction, vec![branch(member)?], SUBMIT_TIMEOUT);
            (transaction, submitted.await.map_err(to_nemesis_error)?)
        }
        Some(services) => {
            let begun = client.begin(SUBMIT_TIMEOUT).await.map_err(to_nemesis_error)?;
            let mut steps = [history::Step {
                participant: member.to_string(),
                cell: CELL.to_owned(),
                action: Action::Add { delta: 1, floor: 0 },
            }];
            if let Err(error) = services.execute(&begun, &mut steps, SUBMIT_TIMEOUT).await {
                return Ok(Err(error));
            }
            (
                begun.transaction(),
                begun.commit(SUBMIT_TIMEOUT).await.map_err(to_nemesis_error)?,
            )
        }
    };
    Ok(match decision {
        Decision::Commit => Ok(transaction),
        Decision::Abort(reason) => Err(format!("{transaction} was aborted: {reason}")),
    })
}

/// Submits a transaction whose only member is this participant. After the decision to commit, while the
/// Commit message is held back, rolls the prepared branch back at the database server.
async fn commit_and_roll_back(cluster: &mut Cluster, member: Member) -> Result<Tx, NemesisError> {
    let name: ClusterId = CLUSTER.parse().map_err(to_nemesis_error)?;
    // The default answer would wait for the commit that this fault has to precede.
    let client = cluster
        .client_with(name, AnswerWhen::Decided)
        .map_err(to_nemesis_error)?;
    let deadline = Instant::now() + SUBMIT_TIMEOUT;
    loop {
        let transaction = match commit(cluster, &client, member).await? {
            Ok(transaction) => transaction,
            Err(aborted) if Instant::now() > deadline => return Err(to_nemesis_error(aborted)),
            // Retries, because the database server may temporarily lack a resource.
            Err(_) => continue,
        };
        // Cuts the participant's network, because an inquiry could return the decision before the
        // administrator's rollback.
        cluster.network().set_all(Host::Member(member), Rule::cut());
        let is_lost = cluster.at_database(member, |database| {
            let is_lost = database.roll_back(transaction)?;
            if !is_lost {
                // The participant has learned the decision by an earlier inquiry, and committed first.
                database.remove(transaction, CELL)?;
            }
            Ok(is_lost)
        });
        cluster.network().set_all(Host::Member(member), Rule::default());
        match is_lost? {
            true => return Ok(Tx(transaction)),
            false if Instant::now() > deadline => {
                return Err(to_nemesis_error(format!(
                    "{member} committed {transaction} before the manual rollback"
                )));
            }
            false => {}
        }
    }
}

fn to_nemesis_error(error: impl std::fmt::Display) -> NemesisError {
    NemesisError::Other(error.to_string())
}
