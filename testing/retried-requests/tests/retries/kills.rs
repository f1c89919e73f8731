//! Kills each process in turn, under load.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use unanimo_harness::faults::{Killer, Outage, Victim};
use unanimo_harness::{PATIENCE, Process};

use crate::deployment::{Deployment, number_in};
use crate::load::{INSUFFICIENT_FUNDS, Load, OVER_LIMIT};

/// Runs the load through whole rounds of kills: the leader, the API, the participants, and the other roles.
pub(crate) async fn run_with_kills(
    deployment: &mut Deployment,
    load: &Load,
    participants: &[&'static str],
    others: &[&'static str],
) {
    let Deployment { cluster, seed, .. } = deployment;
    cluster
        .wait_for_participants(participants, PATIENCE)
        .await
        .unwrap();
    let service = |name| Victim::Role(Process::Service(name));
    let mut victims = vec![Victim::Leader];
    victims.extend([&["api"], participants, others].concat().into_iter().map(service));
    let duration = Duration::from_secs(number_in("UNANIMO_SECONDS").unwrap_or(15));
    let mut random = StdRng::seed_from_u64(!*seed);
    // More payments than there are callers, so that some have begun after the last kill.
    let mut payments = || random.random_range(15..40);
    let tally = &load.tally;
    let (paid, unavailable) = (|| tally.count("paid"), || tally.count("503"));

    let kills = async {
        let (mut killer, started) = (Killer::new(cluster).unwrap(), Instant::now());
        loop {
            killer.in_turn(victims.clone(), payments(), paid).await.unwrap();
            if started.elapsed() >= duration {
                break;
            }
        }
        // The API's own retries hide a quick restart, so one outage lasts until it gives up.
        let participant = service(participants[0]);
        killer
            .inject(participant, Outage::DownUntilRestored)
            .await
            .unwrap();
        killer
            .wait_for_more("replies with 503", 1, unavailable)
            .await
            .unwrap();
        killer.restore().await.unwrap();
        killer.wait_for_more("payments", payments(), paid).await.unwrap();
        load.stop();
        killer.finish().await.unwrap()
    };
    let ((), kills) = tokio::join!(load.run(*seed), kills);

    println!("{} kills, {tally:?}", kills.len());
    tally.assert_seen(&[
        "paid",
        INSUFFICIENT_FUNDS,
        OVER_LIMIT,
        "same answer",
        "503",
        "no reply",
    ]);
    for victim in victims {
        assert!(
            kills.iter().any(|kill| kill.victim == victim),
            "{victim:?} was never killed"
        );
    }
}
