//! Processes of two versions of a service share a journal.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use unanimo_client::Decision;

use crate::cluster::Shop;
use crate::processes::{Process, submit_bytes, wait_for_lock};
use crate::reservations::take_lamp;
use crate::support::{Script, TIMEOUT, World};
use crate::unknown_fields::{PlansWithFees, with_fee};

#[tokio::test(flavor = "multi_thread")]
async fn a_later_version_confirms_a_promise_on_which_an_earlier_one_is_stuck() {
    let (world, shop) = (World::with_stock("versions").await, Shop::start().await);
    let start_later_version = |port| {
        let options = shop.without_folder("versions", port);
        Process::start_with(&world.url, options, |postgres| {
            postgres.reservation(PlansWithFees)
        })
    };
    let later = start_later_version(1).await;
    let other = Process::start(&world.url, shop.without_folder("slow_version", 2)).await;
    // This lock delays the decision until only the earlier version runs.
    world
        .client
        .batch_execute("select pg_advisory_lock(58)")
        .await
        .unwrap();
    let slow = Script::new(&[&wait_for_lock(58)]).bytes();
    let submitted = submit_bytes(
        &shop,
        [("versions", with_fee(&take_lamp())), ("slow_version", slow)],
    );
    later.wait_until(|statistics| statistics.voted_yes == 1).await;
    later.kill();
    let earlier = Process::start_reserving(&world.url, shop.without_folder("versions", 3)).await;
    world
        .client
        .batch_execute("select pg_advisory_unlock(58)")
        .await
        .unwrap();
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    let stuck = timeout(TIMEOUT, async {
        while earlier.participant.stuck_branches().is_empty() {
            sleep(Duration::from_millis(5)).await;
        }
    });
    stuck.await.unwrap();
    assert_eq!(world.lamps().await, (19, 0));

    let later = start_later_version(4).await;
    world.wait_until("select count(*) = 1 from sold").await;
    earlier.wait_until(|statistics| statistics.in_flight == 0).await;
    assert_eq!(world.lamps().await, (19, 1));
    for process in [earlier, later, other] {
        assert_eq!(process.participant.statistics().violations, 0);
        process.kill();
    }
}
