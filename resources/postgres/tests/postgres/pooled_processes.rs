//! Processes without a data folder behind PgBouncer.

use unanimo_client::Decision;

use crate::cluster::Shop;
use crate::pooler::Pooler;
use crate::processes::{Process, submit, submit_bytes, wait_for_lock, wait_for_prepared};
use crate::support::Script;

#[tokio::test(flavor = "multi_thread")]
async fn a_promise_passes_to_another_process_through_a_pooler() {
    let (_pooler, world) = Pooler::start("pooled_journal", "transaction").await;
    let shop = Shop::start().await;
    let first = Process::start(&world.url, shop.without_folder("pooled_journal", 1)).await;
    let other = Process::start_reserving(&world.url, shop.without_folder("pooled_other", 2)).await;
    let seat = |number: u32| Script::new(&[&format!("insert into seats values ({number}, 'a')")]);
    for number in 1..=5 {
        let submitted = submit(&shop, &[("pooled_journal", &seat(number))]).await;
        assert_eq!(submitted.unwrap().unwrap(), Decision::Commit);
    }

    world.run("select pg_advisory_lock(91)").await;
    let slow = Script::of_methods([
        &["insert into seats values (7, 'a')", &wait_for_lock(91)],
        &[],
        &[],
    ]);
    let branches = [
        ("pooled_journal", seat(6).bytes()),
        ("pooled_other", slow.bytes()),
    ];
    wait_for_prepared(&world, "pooled_journal", 0).await;
    let submitted = submit_bytes(&shop, branches);
    wait_for_prepared(&world, "pooled_journal", 1).await;
    first.kill();
    let next = Process::start(&world.url, shop.without_folder("pooled_journal", 1)).await;
    world.run("select pg_advisory_unlock(91)").await;
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    world.wait_until("select count(*) = 7 from seats").await;
    for process in [next, other] {
        assert_eq!(process.participant.statistics().violations, 0);
        process.kill();
    }
}
