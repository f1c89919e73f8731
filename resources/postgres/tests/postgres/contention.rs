//! Locks, beyond the scenarios that all databases share.

use std::cell::Cell;

use futures::future::join_all;
use tokio::time::timeout;
use unanimo_client::{AbortReason, Cause, Decision, Outcome};
use unanimo_participant::ResourceManager as _;
use unanimo_postgres::{PostgresOptions, Vote};

use crate::cluster::Shop;
use crate::dialect::{LONG_SLEEP, sessions_running};
use crate::driver::Postgres;
use crate::per_database::contention::{count, counters, deadlock, serve_two};
use crate::suite::cluster::submit_bytes;
use crate::support::{
    TIMEOUT, World, connect_preparing, connect_reserving, patient_options, plan, transaction, yes,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_deadlock_is_found_although_holder_and_waiter_are_in_different_processes() {
    let (world, shop) = (counters("replicas").await, Shop::start().await);
    let mut processes = Vec::new();
    for (port, name) in (1..).zip([
        "replicas-north",
        "replicas-north",
        "replicas-south",
        "replicas-south",
    ]) {
        let options = shop.without_folder(name, port);
        let manager = connect_preparing(patient_options(&world.url, &options)).await;
        processes.push(shop.serve(options, manager).await);
    }
    let [north, other_north, south, other_south] = &processes[..] else {
        unreachable!()
    };
    let calls = [[(north, 1), (south, 2)], [(other_south, 2), (other_north, 1)]];
    let refusal = deadlock(&shop, &world, calls, count).await;
    assert!(refusal.message().contains("busy: deadlock"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadlock_between_open_reservations_has_one_victim() {
    let (world, shop) = (counters("reserved").await, Shop::start().await);
    let serve = async |name, port| {
        let options = shop.without_folder(name, port);
        let manager = connect_reserving(patient_options(&world.url, &options)).await;
        shop.serve(options, manager).await
    };
    let (north, south) = (
        &serve("reserved-north", 1).await,
        &serve("reserved-south", 2).await,
    );
    let calls = [[(north, 1), (south, 2)], [(south, 2), (north, 1)]];
    let reserve = |id| {
        plan([
            &[&format!("update counters set n = n + 1 where id = {id}")],
            &[],
            &[],
        ])
    };
    let refusal = deadlock(&shop, &world, calls, reserve).await;
    assert!(refusal.message().contains("busy: deadlock"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_members_that_lock_one_row_hear_that_they_cannot_succeed() {
    let (world, shop) = (counters("twice").await, Shop::start().await);
    let [(north, _), (south, _)] = serve_two(&shop, &world).await;
    let counting = submit_bytes(&shop, [(north.as_str(), count(1)), (south.as_str(), count(1))]);
    let decision = timeout(TIMEOUT, counting).await.unwrap().unwrap().unwrap();
    let Decision::Abort(AbortReason::VotedNo { reason, .. }) = decision else {
        panic!("{decision}")
    };
    assert_eq!(reason.cause(), Cause::Failed, "{reason}");
    assert!(
        reason.contains("another member of the same transaction"),
        "{reason}"
    );
}

/// Serves a bank with four accounts of 100 each.
async fn serve_bank(shop: &Shop, name: &str, port: u16) {
    let world = World::new(name).await;
    world
        .run("create table accounts (id int primary key, cents int); insert into accounts select generate_series(0, 3), 100")
        .await;
    let options = shop.without_folder(name, port);
    let mut database = PostgresOptions::new(&world.url, &options);
    database.connections = 8;
    let bank = Postgres::connect_with(database).await.unwrap();
    let bank = bank
        .on("add", async |sql, (account, cents): (i32, i32)| {
            sql.execute(
                "update accounts set cents = cents + $2 where id = $1",
                &[&account, &cents],
            )
            .await?;
            Ok(Vote::Yes)
        })
        .on("sum", async |sql, (): ()| {
            let sum = "select sum(cents) from (select cents from accounts order by id for share) locked";
            Ok(Vote::yes(sql.query_one(sum, &[]).await?.get::<_, i64>(0)))
        });
    shop.serve(options, bank).await;
}

/// `UNANIMO_SUMS` sets the number of sums.
#[tokio::test(flavor = "multi_thread")]
async fn sums_under_shared_locks_always_find_the_total_during_transfers() {
    let wanted = std::env::var("UNANIMO_SUMS").map_or(300, |sums| sums.parse().unwrap());
    let (shop, [north, south]) = (Shop::start().await, ["summed_north", "summed_south"]);
    serve_bank(&shop, north, 1).await;
    serve_bank(&shop, south, 2).await;
    let (client, sums, transfers) = (shop.client(), Cell::new(0), Cell::new(0));
    let work = async |worker: i32| {
        for round in (0..).take_while(|_| sums.get() < wanted) {
            let transaction = client
                .transaction(format!("{worker}-{round}"))
                .timeout(5 * TIMEOUT);
            let (is_sum, cents) = (worker < 2, round % 19 - 9);
            let transaction = match is_sum {
                true => transaction.call(north, "sum", ()).call(south, "sum", ()),
                false => transaction.call(north, "add", (round % 4, cents)).call(
                    south,
                    "add",
                    (worker % 4, -cents),
                ),
            };
            let Outcome::Committed(done) = transaction.run().await.unwrap() else {
                panic!("{worker}-{round} has not committed")
            };
            if is_sum {
                assert_eq!(
                    done.result::<i64>(north).unwrap() + done.result::<i64>(south).unwrap(),
                    800
                );
            }
            (if is_sum { &sums } else { &transfers }).update(|count| count + 1);
        }
    };
    join_all((0..6).map(work)).await;
    assert!(transfers.get() > wanted / 10, "{transfers:?}");
}

#[tokio::test]
async fn a_timed_out_confirm_releases_its_locks() {
    let world = World::new("slow_confirm").await;
    let manager = world.reserving().await;
    let sleep = world.tag(LONG_SLEEP);
    let confirm = ["update stock set free = 0", &sleep];
    let redo = yes(&manager, 1, plan([&[], &confirm, &[]])).await;
    let expire = async {
        world
            .wait_until(&format!("select count(*) = 1 from {}", sessions_running(&sleep)))
            .await;
        tokio::time::pause();
        tokio::time::advance(TIMEOUT).await;
        tokio::time::resume();
    };
    let (committed, ()) = tokio::join!(manager.commit(transaction(1), redo), expire);
    let error = committed.unwrap_err().to_string();
    assert!(error.contains("confirm took longer"), "{error}");
    world.run("select * from stock for update nowait").await;
}
