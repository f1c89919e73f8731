//! Kills each process in turn, under load. The load's progress sets the pace, so a slow machine only takes
//! longer.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use unanimo_harness::PATIENCE;

use crate::deployment::{Deployment, Process, number_in};
use crate::load::{INSUFFICIENT_FUNDS, Load, OVER_LIMIT};

/// Runs the load through whole rounds of kills: the leader, the API, the participants, and the other roles.
pub(crate) async fn run_with_kills(
    deployment: &mut Deployment,
    load: &Load,
    participants: &[&'static str],
    others: &[&'static str],
) {
    let registered = deployment.cluster.wait_for_participants(participants, PATIENCE);
    registered.await.unwrap();
    let seed = deployment.seed;
    let mut killer = Killer {
        deployment,
        load,
        random: StdRng::seed_from_u64(!seed),
    };
    let roles = [&["api"], participants, others].concat();
    let duration = Duration::from_secs(number_in("UNANIMO_SECONDS").unwrap_or(15));
    let kills = async {
        let started = Instant::now();
        killer.wait_for_payments().await;
        loop {
            killer.kill_leader().await;
            for role in &roles {
                killer.kill(role, None).await;
            }
            if started.elapsed() >= duration {
                break;
            }
        }
        // The API's own retries hide a quick restart, so one outage lasts until it gives up.
        killer.kill(participants[0], Some("503")).await;
        load.stop();
    };
    tokio::join!(load.run(seed), kills);

    let tally = &load.tally;
    println!("{tally:?}");
    tally.assert_seen(&[
        "paid",
        INSUFFICIENT_FUNDS,
        OVER_LIMIT,
        "same answer",
        "503",
        "no reply",
    ]);
    for victim in ["leader"].iter().chain(&roles) {
        tally.assert_seen(&[&format!("killed {victim}")]);
    }
}

struct Killer<'a> {
    deployment: &'a mut Deployment,
    load: &'a Load,
    random: StdRng,
}

impl Killer<'_> {
    /// The node stays down until its successor has committed payments.
    async fn kill_leader(&mut self) {
        let nodes = self.deployment.cluster.status_client().unwrap();
        let caught_up = async || nodes.all_caught_up().await;
        self.deployment
            .wait_until("all nodes have caught up", caught_up)
            .await;
        let leader = self.deployment.cluster.wait_for_leader(PATIENCE).await.unwrap();
        let leader = Process::Node(leader.node);
        self.deployment.cluster.kill_together(&[leader]).unwrap();
        self.load.tally.add("killed leader");
        self.wait_for_payments().await;
        self.deployment.cluster.start(leader).unwrap();
    }

    /// The process restarts at once, or after a caller has seen the event `down_until`.
    async fn kill(&mut self, role: &'static str, down_until: Option<&str>) {
        // Unlike `kill`, this fails if the process is not running.
        self.deployment
            .cluster
            .kill_together(&[Process::Role(role)])
            .unwrap();
        self.load.tally.add(&format!("killed {role}"));
        if let Some(event) = down_until {
            self.wait_for(event, 1).await;
        }
        self.deployment.cluster.start(Process::Role(role)).unwrap();
        self.wait_for_payments().await;
    }

    /// Waits for more payments than there are callers, so that some have begun after the last kill.
    async fn wait_for_payments(&mut self) {
        let more = self.random.random_range(15..40);
        self.wait_for("paid", more).await;
    }

    async fn wait_for(&mut self, event: &str, more: usize) {
        let tally = &self.load.tally;
        let enough = tally.count(event) + more;
        let what = format!("{more} more times {event:?}");
        self.deployment
            .wait_until(&what, async || tally.count(event) >= enough)
            .await;
    }
}
