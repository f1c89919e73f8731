//! Which servers and processes a run kills, and when.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde::Serialize;
use tokio::time::Instant;
use unanimo_harness::Process;
use unanimo_harness::faults::{Killer, Outage, Victim};
use unanimo_messages::BoxError;

use super::setup::Role;
use super::world::{BROKER, DATABASE, World};

/// The kind of process to kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum VictimKind {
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

impl VictimKind {
    fn in_round(self, round: usize) -> Victim<Process> {
        match self {
            Self::Database => Victim::Role(DATABASE),
            Self::Broker => Victim::Role(BROKER),
            Self::Relay => Victim::Role(Role::RELAYS[round % 2].process()),
            Self::Consumer => Victim::Role(Role::CONSUMERS[round % 2].process()),
            Self::Leader => Victim::Leader,
        }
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
    ) -> Result<BTreeMap<VictimKind, u64>, BoxError> {
        let (mut kinds, mut kills) = (VictimKind::value_variants().to_vec(), BTreeMap::new());
        let (mut killer, started) = (Killer::new(&mut self.cluster)?, Instant::now());
        let slots = (1..).map(|turn: u32| started + every * turn);
        for (turn, slot) in slots.take_while(|slot| *slot < until).enumerate() {
            let (round, index) = (turn / kinds.len(), turn % kinds.len());
            if index == 0 {
                kinds.shuffle(&mut random);
            }
            let kind = kinds[index];
            let outage = Outage::Down(Duration::from_millis(random.random_range(500..1500)));
            killer.sleep_until(slot).await?;
            if let (VictimKind::Broker, Some(network)) = (kind, &self.network) {
                tracing::info!("cutting the connections of the broker");
                network.cut();
            } else {
                killer.inject(kind.in_round(round), outage).await?;
            }
            *kills.entry(kind).or_default() += 1;
        }
        killer.finish().await?;
        Ok(kills)
    }
}
