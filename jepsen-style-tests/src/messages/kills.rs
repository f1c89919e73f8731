//! Kills servers and processes in turn, and restarts them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use unanimo_harness::ServerError;
use unanimo_messages::BoxError;

use super::servers::SharedServer;
use super::setup::Role;
use super::world::{Process, World};

/// Timeout of an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// The process to kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Victim {
    /// The database server of all services.
    Database,
    /// The broker's server. If the broker keeps its messages in memory, its connections are cut instead.
    Broker,
    /// The two relays, alternately. The one that is killed is usually the active relay.
    Relay,
    /// The two consumers, alternately. Each consumer process also serves the shop's participant.
    Consumer,
    /// The leader of the coordinators.
    Leader,
}

impl Victim {
    pub(super) const ALL: [Self; 5] = [
        Self::Database,
        Self::Broker,
        Self::Relay,
        Self::Consumer,
        Self::Leader,
    ];
}

impl fmt::Display for Victim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Database => "database",
            Self::Broker => "broker",
            Self::Relay => "relay",
            Self::Consumer => "consumer",
            Self::Leader => "leader",
        })
    }
}

impl World {
    /// Kills one victim per interval until the deadline. Each round kills every kind of victim once. Waits
    /// for the last restart, and returns the number of kills of each kind.
    pub(super) async fn kill_in_turn(
        &mut self,
        every: Duration,
        until: Instant,
        mut random: StdRng,
    ) -> Result<BTreeMap<Victim, u64>, BoxError> {
        let (mut victims, mut kills) = (Victim::ALL, BTreeMap::new());
        let mut restarts = JoinSet::new();
        let mut next = Instant::now() + every;
        for turn in 0.. {
            let (round, index) = (turn / victims.len(), turn % victims.len());
            if index == 0 {
                victims.shuffle(&mut random);
            }
            if next >= until {
                break;
            }
            sleep_until(next).await;
            next += every;
            while let Some(restarted) = restarts.try_join_next() {
                restarted??;
            }
            self.cluster.check()?;
            let victim = victims[index];
            let downtime = Duration::from_millis(random.random_range(500..1500));
            let fault = match (victim, &self.network) {
                (Victim::Broker, Some(_)) => "connections cut",
                _ => "kill -9",
            };
            tracing::info!(%victim, ?downtime, "{fault}");
            match victim {
                Victim::Database => restart_server(&self.database, downtime, &mut restarts),
                Victim::Broker => match &self.network {
                    Some(network) => network.cut(),
                    None => restart_server(&self.broker, downtime, &mut restarts),
                },
                Victim::Relay => {
                    self.restart(Process::Service(Role::RELAYS[round % 2]), downtime)
                        .await?
                }
                Victim::Consumer => {
                    self.restart(Process::Service(Role::CONSUMERS[round % 2]), downtime)
                        .await?
                }
                Victim::Leader => {
                    let leader = self.cluster.wait_for_leader(LEADER_TIMEOUT).await?;
                    self.restart(Process::Coordinator(leader.node), downtime).await?;
                }
            }
            *kills.entry(victim).or_default() += 1;
        }
        while let Some(restarted) = restarts.join_next().await {
            restarted??;
        }
        Ok(kills)
    }

    async fn restart(&mut self, process: Process, downtime: Duration) -> Result<(), BoxError> {
        self.cluster.kill(process)?;
        sleep(downtime).await;
        Ok(self.cluster.start(process)?)
    }
}

/// Restarts a server in the background, because the restart may take longer than the time until the next
/// kill.
fn restart_server(
    server: &SharedServer,
    downtime: Duration,
    restarts: &mut JoinSet<Result<(), ServerError>>,
) {
    let server = server.clone();
    restarts.spawn_blocking(move || server.restart(downtime));
}
