//! The state of a participant that consists of agents: its tables, read as the administrator, the prepared
//! transactions of its server, and the metrics of both agents.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::{CellEvidence, EffectEvidence, ParticipantEvidence, RESOLVE_TIMEOUT};
use crate::cluster::{Cluster, Member, Row};
use crate::history::{Step, Tx};
use crate::store::database::list_from_text;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the service records for a call.
#[derive(Deserialize)]
struct CallEffect {
    steps: Vec<Step>,
    run: String,
}

/// Waits until the participant has finished all transactions, and reads its state.
pub(super) async fn participant(
    cluster: &mut Cluster,
    member: Member,
) -> Result<ParticipantEvidence, Box<dyn Error>> {
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    let mut found = loop {
        match status(cluster, member).await {
            Ok((found, is_idle)) if is_idle || Instant::now() >= deadline => break found,
            Err(error) if Instant::now() >= deadline => return Err(error.into()),
            Ok(_) | Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    let (cells, effects) = cluster.at_database(member, |database| {
        Ok((database.cells()?, database.effects_as_text()?))
    })?;
    for row in cells {
        let [name, number, list] = columns(row)?;
        let cell = CellEvidence {
            number: number.parse()?,
            list: list_from_text(&list).map_err(|error| error.to_string())?,
        };
        found.cells.insert(name, cell);
    }
    found.effects = effects_of(effects)?;
    Ok(found)
}

/// The counts of a participant, and whether it has nothing left to do. The leader has to be idle too, because
/// the acknowledgements of its decisions are evidence.
async fn status(cluster: &mut Cluster, member: Member) -> Result<(ParticipantEvidence, bool), String> {
    let leader = cluster.leader().await.ok_or("there is no leader")?;
    let leader = cluster.status(leader).await.ok_or("the leader does not answer")?;
    let mut unfinished = leader.completing;
    let mut found = ParticipantEvidence {
        answered: true,
        has_agents: true,
        ..ParticipantEvidence::default()
    };
    for agent in cluster.replicas(member) {
        let status = cluster.participant_status(agent).await;
        let status = status.ok_or_else(|| format!("{agent} does not report its metrics"))?;
        found.in_doubt += status.in_doubt;
        found.refused_messages += status.violations;
        unfinished += status.in_flight;
    }
    let prepared = cluster.at_database(member, |database| database.prepared());
    found.holding = prepared.map_err(|error| error.to_string())?.len() as u64;
    let is_idle = unfinished + found.holding == 0;
    Ok((found, is_idle))
}

/// Merges the calls of each transaction, in the order of the rows. A call that took effect twice shows as
/// repeated steps.
fn effects_of(rows: Vec<Row>) -> Result<Vec<EffectEvidence>, Box<dyn Error>> {
    let mut effects = BTreeMap::new();
    for row in rows {
        let [transaction, call] = columns(row)?;
        let transaction = Tx::try_from(transaction)?;
        let CallEffect { steps, run } = serde_json::from_str(&call)?;
        let effect = effects.entry(transaction).or_insert(EffectEvidence {
            transaction,
            steps: Vec::new(),
            times: 1,
            result: run,
        });
        effect.steps.extend(steps);
    }
    Ok(effects.into_values().collect())
}

fn columns<const N: usize>(row: Row) -> Result<[String; N], String> {
    let texts: Vec<String> = row.into_iter().flatten().collect();
    texts
        .try_into()
        .map_err(|texts| format!("the row {texts:?} does not have {N} values"))
}
