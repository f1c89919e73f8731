//! Evidence collected after the faults, once all transactions are finished: the participants' state and
//! journals, and the coordinator nodes' answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use serde::{Deserialize, Serialize};
use tonic::transport::Channel;

use crate::cluster::{Caller, Cluster, Layout, Member};
use crate::history::{Action, Answer, History, Step, Tx};
use crate::late::LateAnswers;
use crate::wire::store_client::StoreClient;
use crate::wire::{self, step};

mod agents;
mod files;
mod journal;
mod logs;
mod outcomes;
mod raft_log;

pub use files::add_files;
pub(crate) use journal::read as read_journal;
pub(crate) use logs::quote as quote_log_line;

/// All collected evidence. Saved beside the history, so that a run can be checked again.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Evidence {
    /// The number of nodes and participants.
    pub layout: Option<Layout>,
    /// The opening balances: one transaction at each participant before the history starts.
    pub opening: Vec<Step>,
    /// The evidence of each participant, by name.
    pub participants: BTreeMap<String, ParticipantEvidence>,
    /// The answer of each coordinator node about each transaction, by node and transaction.
    pub outcomes: BTreeMap<u64, BTreeMap<Tx, Answer>>,
    /// The contents of the coordinator nodes' Raft logs.
    #[serde(default)]
    pub raft_logs: LogsEvidence,
    /// Log lines of panics.
    pub panics: Vec<LogLine>,
    /// Log lines that report a protocol violation.
    #[serde(default)]
    pub alarms: Vec<LogLine>,
    /// Log lines about promises that a database has lost.
    #[serde(default)]
    pub lost_promises: Vec<LogLine>,
    /// The processes whose log was read completely.
    #[serde(default)]
    pub logs_read: BTreeSet<String>,
    /// The errors from reading logs. `logs_read` alone would not reveal an unreadable log of a second process
    /// or of a removed node.
    #[serde(default)]
    pub log_errors: Vec<String>,
    /// Start of the history (Unix milliseconds), to compare it with the participants' clocks.
    #[serde(default)]
    pub began_unix_ms: Option<u64>,
    /// Time of the last reply in `outcomes` (Unix milliseconds).
    #[serde(default)]
    pub asked_unix_ms: Option<u64>,
    /// The retention of finished transactions (milliseconds).
    #[serde(default)]
    pub retention_ms: Option<u64>,
    /// Replies to late, repeated and misdirected messages.
    #[serde(default)]
    pub late: Vec<LateAnswers>,
    /// Other errors that occurred while collecting. They serve only for diagnosis, because the evidence may
    /// be complete despite a late election or a table that a fault has damaged. Each checker reports the
    /// evidence that it lacks.
    pub missing: Vec<String>,
}

/// The evidence of one participant.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ParticipantEvidence {
    /// Whether it returned all its cells and effects.
    #[serde(default)]
    pub answered: bool,
    /// Whether its processes are agents. Their journal is not read: the fields about the journal have what
    /// their replies to the coordinators show, with the times of the rig's clock.
    #[serde(default)]
    pub has_agents: bool,
    /// Its cells, by name.
    pub cells: BTreeMap<String, CellEvidence>,
    /// The transactions that it applied.
    pub effects: Vec<EffectEvidence>,
    /// Whether its journal was read and reaches back to its first start. Otherwise prepares and outcomes may
    /// be missing.
    #[serde(default)]
    pub journal_whole: bool,
    /// For each transaction prepared in its journal, the time of the last prepare record (participant's
    /// clock, Unix milliseconds).
    pub promised: BTreeMap<Tx, u64>,
    /// The content of each prepare.
    #[serde(default)]
    pub promises: BTreeMap<Tx, PromiseEvidence>,
    /// When it first received the decision of a prepared branch (its clock, Unix milliseconds).
    #[serde(default, rename = "heard")]
    pub decision_received_ms: BTreeMap<Tx, u64>,
    /// Transactions with a prepare after their outcome in its journal, which the tombstone should have
    /// prevented.
    #[serde(default)]
    pub promised_after_end: BTreeSet<Tx>,
    /// Transactions that its journal commits without a prepare.
    #[serde(default)]
    pub committed_unpromised: BTreeSet<Tx>,
    /// The generation numbers in its journal, in order.
    #[serde(default)]
    pub starts: Vec<u32>,
    /// The terminal records of each branch in its journal, in order.
    pub terminal: BTreeMap<Tx, Vec<Answer>>,
    /// Transactions for which it voted Yes, from its reply log, which it writes before it sends each reply.
    #[serde(default, rename = "said_yes")]
    pub voted_yes: Option<BTreeSet<Tx>>,
    /// Commits that it acknowledged, from its reply log.
    #[serde(default, rename = "said_committed")]
    pub acknowledged_commits: Option<BTreeSet<Tx>>,
    /// Messages that it refused as protocol violations.
    pub refused_messages: u64,
    /// Branches in doubt.
    pub in_doubt: u64,
    /// Number of transactions that hold locks.
    pub holding: u64,
}

/// The contents of all coordinator nodes' Raft logs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogsEvidence {
    /// Each node's log, if it was read.
    pub nodes: BTreeMap<u64, LogEvidence>,
    /// Entries that two logs have in common, summed over all pairs.
    pub compared: u64,
    /// Contradictions between two logs.
    pub disagree: Vec<String>,
}

/// The content of a coordinator node's Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEvidence {
    /// How many entries were found in the log.
    pub entries: u64,
    /// Stored votes.
    pub votes: u64,
    /// Entries whose term is higher than that of the last vote stored before them.
    pub uncovered: Vec<String>,
    /// Votes that contradict an earlier one.
    pub repeated: Vec<String>,
    /// Truncations below the committed index. Few can be detected, because a truncation also erases the
    /// records written after the truncated entries.
    #[serde(default)]
    pub committed_cut: Vec<String>,
}

/// The content of a prepare.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromiseEvidence {
    /// Its members, sorted by name.
    pub members: Vec<String>,
    /// The hash of the request, in hexadecimal digits.
    pub request: String,
}

/// The content of one cell of a participant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellEvidence {
    /// The value that `Add` steps change.
    pub number: i64,
    /// The values that `Append` steps have added.
    pub list: Vec<u64>,
}

/// One applied transaction of a participant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EffectEvidence {
    /// The id under which the effect was applied.
    pub transaction: Tx,
    /// The applied steps.
    pub steps: Vec<Step>,
    /// How often it was applied.
    pub times: u32,
    /// The result of the run that took effect. Empty if it gave none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub result: String,
}

/// A line of a process's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// The name of the process that wrote the line.
    pub member: String,
    /// The text that was logged.
    pub line: String,
}

/// How long to wait after the last fault for a leader, and for each participant to finish its transactions.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Deadline of one call to a store. Keep-alives do not detect a handler that hangs.
const CALL_TIMEOUT: Duration = Duration::from_secs(180);

/// Waits until all transactions are finished, and queries all processes. Records missing evidence.
pub async fn collect(cluster: &mut Cluster, opening: Vec<Step>, history: &History) -> Evidence {
    let mut evidence = Evidence {
        layout: Some(cluster.layout()),
        opening,
        retention_ms: u64::try_from(cluster.retention().as_millis()).ok(),
        ..Evidence::default()
    };
    if let Err(error) = cluster.wait_for_leader(RESOLVE_TIMEOUT).await {
        evidence.missing.push(error.to_string());
    }
    for number in 1..=cluster.layout().participants {
        let member = Member::Participant(number);
        let found = match cluster.has_agents() {
            true => agents::participant(cluster, member)
                .await
                .map_err(|error| error.to_string()),
            false => participant(cluster, member).await,
        };
        match found {
            Ok(found) => {
                evidence.participants.insert(member.to_string(), found);
            }
            Err(error) => evidence.missing.push(format!("{member}: {error}")),
        }
    }
    let asked: BTreeSet<Tx> = history
        .events
        .iter()
        .filter_map(|event| event.call.transaction())
        .collect();
    let (outcomes, missing) = outcomes::of_nodes(cluster, &asked).await;
    evidence.outcomes = outcomes;
    evidence.missing.extend(missing);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok();
    evidence.asked_unix_ms = now.and_then(|now| u64::try_from(now.as_millis()).ok());
    evidence
}

async fn participant(cluster: &Cluster, member: Member) -> Result<ParticipantEvidence, String> {
    let channel = cluster.channel(&Caller::Client, member);
    let channel = channel.map_err(|error| error.to_string())?;
    let mut store = StoreClient::new(channel);
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    let status = loop {
        let asked = with_deadline(store.get_status(wire::GetStatusRequest {})).await;
        let resolved = |status: &wire::GetStatusReply| status.in_flight == 0 && status.holding == 0;
        match asked {
            Ok(status) if resolved(&status) || Instant::now() >= deadline => break status,
            Err(error) if Instant::now() >= deadline => return Err(error.to_string()),
            Ok(_) | Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    };
    Ok(ParticipantEvidence {
        answered: true,
        cells: cells(&mut store).await.map_err(|error| error.to_string())?,
        effects: effects(&mut store).await.map_err(|error| error.to_string())?,
        refused_messages: status.violations,
        in_doubt: status.in_doubt,
        holding: status.holding,
        ..ParticipantEvidence::default()
    })
}

async fn with_deadline<R>(
    call: impl Future<Output = Result<tonic::Response<R>, tonic::Status>>,
) -> Result<R, tonic::Status> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(reply) => reply.map(tonic::Response::into_inner),
        Err(_) => Err(tonic::Status::deadline_exceeded(format!(
            "store call timed out after {CALL_TIMEOUT:?}"
        ))),
    }
}

async fn cells(store: &mut StoreClient<Channel>) -> Result<BTreeMap<String, CellEvidence>, tonic::Status> {
    let mut cells = BTreeMap::new();
    let mut after = String::new();
    loop {
        let request = wire::ListCellsRequest { after };
        let page = with_deadline(store.list_cells(request)).await?.cells;
        let Some(last) = page.last() else { return Ok(cells) };
        after = last.name.clone();
        for wire::Cell { name, number, list } in page {
            cells.insert(name, CellEvidence { number, list });
        }
    }
}

async fn effects(store: &mut StoreClient<Channel>) -> Result<Vec<EffectEvidence>, tonic::Status> {
    let mut effects = Vec::new();
    let mut after = String::new();
    let internal = |error: unanimo_core::IdError| tonic::Status::internal(error.to_string());
    loop {
        let request = wire::ListEffectsRequest { after };
        let page = with_deadline(store.list_effects(request)).await?.effects;
        let Some(last) = page.last() else {
            return Ok(effects);
        };
        after = last.transaction.clone();
        for effect in page {
            effects.push(EffectEvidence {
                transaction: Tx(effect.transaction.parse().map_err(internal)?),
                steps: effect.steps.into_iter().map(from_wire).collect(),
                times: effect.times,
                result: effect.result,
            });
        }
    }
}

/// Converts a step that a participant returned. Leaves the `participant` field empty.
fn from_wire(step: wire::Step) -> Step {
    let action = match step.action {
        Some(step::Action::Add(add)) => Action::Add {
            delta: add.delta,
            floor: add.floor,
        },
        Some(step::Action::Append(value)) => Action::Append(value),
        Some(step::Action::Read(_)) | None => Action::read(),
    };
    Step {
        participant: String::new(),
        cell: step.cell,
        action,
    }
}

#[cfg(test)]
mod tests {
    use tonic::transport::Endpoint;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn calls_to_a_silent_store_time_out() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", silent.local_addr().unwrap())).unwrap();
        let mut store = StoreClient::new(endpoint.connect_lazy());
        let calls = async {
            [
                cells(&mut store).await.unwrap_err(),
                effects(&mut store).await.unwrap_err(),
            ]
        };
        for error in tokio::time::timeout(Duration::from_secs(3600), calls)
            .await
            .unwrap()
        {
            assert_eq!(error.code(), tonic::Code::DeadlineExceeded);
        }
    }
}
