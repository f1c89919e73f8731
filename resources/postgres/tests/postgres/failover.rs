//! A primary fails, and its asynchronous standby takes over, with or without the latest promises and commits.

use std::sync::Arc;
use std::time::Duration;

use tokio_postgres::Client;
use unanimo_client::Decision;
use unanimo_core::RequestHash;
use unanimo_harness::{PostgresServer, fresh_folder};
use unanimo_participant::shared_journal::{Lookup, SharedJournal};
use unanimo_participant::{Bytes, ResourceManager, StopReason};

use crate::cluster::Shop;
use crate::journal::{seat, start_registered};
use crate::per_database::Kind;
use crate::per_database::journal::stop_reason;
use crate::processes::{Process, submit, wait_for_lock};
use crate::reserving_processes::start_process;
use crate::suite::holds::{HOUR, id};
use crate::support::{Script, TIMEOUT, World, commit, connect, take_lamp, take_seat, transaction, yes};

struct Servers {
    primary: PostgresServer,
    standby: PostgresServer,
    /// The connection string of this world names both servers.
    world: World,
}

impl Servers {
    async fn start(name: &str) -> Self {
        let settings = [("max_prepared_transactions", "400")];
        let primary = PostgresServer::start(&fresh_folder(), &settings).unwrap();
        let mut world = World::at(&primary.url("postgres"), name).await;
        let standby = primary.start_standby(&fresh_folder()).unwrap();
        let (one, other) = (primary.port(), standby.port());
        let hosts = format!("127.0.0.1:{one},127.0.0.1:{other}");
        let settings = format!("options=-csearch_path%3D{name}&connect_timeout=60");
        world.url =
            format!("postgres://postgres@{hosts}/postgres?target_session_attrs=read-write&{settings}");
        Self {
            primary,
            standby,
            world,
        }
    }

    async fn wait_for_standby(&self) {
        let has_all = "select count(*) = 1 and bool_and(coalesce(replay_lsn >= pg_current_wal_lsn(), false)) from pg_stat_replication";
        self.world.wait_until(has_all).await;
    }

    /// Waits until the participants have ended all their transactions, because a client learns the outcome
    /// earlier.
    async fn wait_for_commits(&self) {
        let ended =
            "select not exists (select from unanimo_promises) and not exists (select from pg_prepared_xacts)";
        self.world.wait_until(ended).await;
    }

    /// Stops replication: the standby receives no further changes.
    async fn stop_replication(&self) -> Client {
        self.wait_for_standby().await;
        let standby = connect(&self.standby.url("postgres")).await;
        for statement in [
            "alter system set primary_conninfo = ''",
            "select pg_reload_conf()",
        ] {
            standby.batch_execute(statement).await.unwrap();
        }
        self.world
            .wait_until("select count(*) = 0 from pg_stat_replication")
            .await;
        standby
    }

    /// Makes the primary read-only, which keeps its connections open, and promotes the standby. Returns a
    /// connection to the new primary.
    async fn switch_over(&self) -> Client {
        for statement in [
            "alter system set default_transaction_read_only = on",
            "select pg_reload_conf()",
        ] {
            self.world.run(statement).await;
        }
        self.world
            .wait_until("select current_setting('transaction_read_only') = 'on'")
            .await;
        self.wait_for_standby().await;
        let standby = connect(&self.standby.url("postgres")).await;
        standby.batch_execute("select pg_promote()").await.unwrap();
        standby
    }

    /// Kills the primary, and promotes the standby. Returns both servers, because another test could
    /// otherwise take the primary's port.
    async fn fail_over(mut self) -> ([PostgresServer; 2], World) {
        self.primary.kill().unwrap();
        let standby = connect(&self.standby.url("postgres")).await;
        standby.batch_execute("select pg_promote()").await.unwrap();
        let client = connect(&self.world.url).await;
        ([self.primary, self.standby], World { client, ..self.world })
    }
}

/// The start check sees only the primary. PostgreSQL itself refuses a standby that could not take over all
/// its prepared transactions.
#[tokio::test]
async fn a_standby_with_fewer_slots_does_not_start() {
    let mut servers = Servers::start("fewer_slots").await;
    servers.standby.set(&[("max_prepared_transactions", "399")]);
    let error = servers.standby.restart().unwrap_err().to_string();
    assert!(error.contains("max_prepared_transactions = 399"), "{error}");
}

/// Waits until a process knows that the server has prepared its transaction.
async fn wait_for_promise(process: &Process) {
    process.wait_until(|statistics| statistics.in_doubt > 0).await;
}

async fn take_seats(shop: &Shop, names: &[&str], seats: std::ops::Range<u32>) {
    for (number, name) in seats.zip(names.iter().cycle()) {
        let submitted = submit(shop, &[(*name, &seat(number))]).await.unwrap();
        assert_eq!(submitted.unwrap(), Decision::Commit);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_standby_keeps_replicated_promises() {
    let servers = Servers::start("promoted").await;
    let elsewhere = World::new("not_promoted").await;
    let shop = Shop::start().await;
    let url = &servers.world.url;
    let sharing = Process::start(url, shop.without_folder("sharing", 1)).await;
    let mut options = shop.options("with_folder", 2);
    // Postpones the next advance of the binding, which the asynchronous standby could miss.
    options.retry_pause_max = Duration::from_secs(20);
    let alone = Process::start(url, options).await;
    let other = Process::start(&elsewhere.url, shop.without_folder("not_promoted", 3)).await;
    let both = ["sharing", "with_folder"];
    take_seats(&shop, &both, 1..5).await;
    servers.wait_for_commits().await;

    let lock = "select pg_advisory_lock(85)";
    elsewhere.run(lock).await;
    let slow = Script::new(&["insert into seats values (1, 'a')", &wait_for_lock(85)]);
    let (one, two) = (seat(5), seat(6));
    let branches = [("sharing", &one), ("with_folder", &two), ("not_promoted", &slow)];
    let submitted = submit(&shop, &branches);
    for process in [&sharing, &alone] {
        wait_for_promise(process).await;
    }
    servers.wait_for_standby().await;
    let (_servers, world) = servers.fail_over().await;
    let unlock = "select pg_advisory_unlock(85)";
    elsewhere.run(unlock).await;
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    world.wait_until("select count(*) = 6 from seats").await;
    take_seats(&shop, &both, 7..11).await;
    for process in [sharing, alone, other] {
        assert_eq!(process.participant.statistics().violations, 0);
        process.kill();
    }
}

/// The cluster accepts a standby that lacks the commit, because the participant has not acknowledged that
/// commit.
#[tokio::test(flavor = "multi_thread")]
async fn an_unacknowledged_commit_is_repeated_on_a_promoted_standby() {
    let servers = Servers::start("uncommitted").await;
    let elsewhere = World::new("not_uncommitted").await;
    let shop = Shop::start().await;
    let mut options = shop.without_folder("uncommitted", 1);
    // The second commit fills the batch, and starts the sync.
    (options.sync_after, options.in_flight) = (HOUR, 4);
    // The periodic registration, after thirty times the maximum backoff, would report a position that the
    // standby lacks.
    options.retry_pause_max = Duration::from_secs(20);
    let sharing = Process::start(&servers.world.url, options).await;
    let other = Process::start(&elsewhere.url, shop.without_folder("not_uncommitted", 2)).await;
    let lock = "select pg_advisory_lock(87)";
    elsewhere.run(lock).await;
    let slow = Script::new(&[&wait_for_lock(87)]);
    let submitted = submit(&shop, &[("uncommitted", &seat(1)), ("not_uncommitted", &slow)]);
    wait_for_promise(&sharing).await;
    servers.stop_replication().await;
    let unlock = "select pg_advisory_unlock(87)";
    elsewhere.run(unlock).await;
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    servers.world.wait_until("select count(*) = 1 from seats").await;
    let (_servers, world) = servers.fail_over().await;
    take_seats(&shop, &["uncommitted"], 2..3).await;
    world.wait_until("select count(*) = 2 from seats").await;
    for process in [sharing, other] {
        process.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_promoted_standby_is_refused() {
    let servers = Servers::start("behind").await;
    let elsewhere = World::new("not_behind").await;
    let shop = Shop::start().await;
    let url = servers.world.url.clone();
    let sharing = Process::start(&url, shop.without_folder("sharing", 1)).await;
    let mut options = shop.options("with_folder", 2);
    // Marks are kept for thirty times the maximum backoff.
    options.retry_pause_max = Duration::from_secs(20);
    let alone = Process::start(&url, options).await;
    let other = Process::start(&elsewhere.url, shop.without_folder("not_behind", 3)).await;
    let both = ["sharing", "with_folder"];
    take_seats(&shop, &both, 1..5).await;
    servers.wait_for_commits().await;
    servers.stop_replication().await;
    take_seats(&shop, &both, 5..9).await;
    // Waits until the last commit is acknowledged, so that the cluster knows the journal's position.
    servers.wait_for_commits().await;
    alone.wait_until(|statistics| statistics.in_flight == 0).await;
    let lock = "select pg_advisory_lock(86)";
    elsewhere.run(lock).await;
    let slow = Script::new(&[&wait_for_lock(86)]);
    let undecided = submit(&shop, &[("with_folder", &seat(9)), ("not_behind", &slow)]);
    wait_for_promise(&alone).await;
    let (_servers, world) = servers.fail_over().await;
    let reason = stop_reason(&sharing).await;
    assert!(matches!(reason, StopReason::Outdated { .. }), "{reason}");
    let next = Kind::Prepared
        .start_unregistered(&url, shop.without_folder("sharing", 4))
        .await;
    let reason = stop_reason(&next).await;
    assert!(matches!(reason, StopReason::Outdated { .. }), "{reason}");

    // A participant with a data folder detects the lost commits itself, before the next operation changes
    // anything.
    let refused = submit(&shop, &[("with_folder", &seat(10))]);
    let reason = stop_reason(&alone).await;
    assert!(
        matches!(reason, StopReason::ResourceManagerFailed { .. }),
        "{reason}"
    );
    let lacks = "lacks 1 promises and 2 commits";
    assert!(reason.to_string().contains(lacks), "{reason}");
    refused.abort();
    undecided.abort();
    world.wait_until("select count(*) = 4 from seats").await;
    for process in [sharing, alone, next, other] {
        process.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_with_a_folder_refuses_an_old_dump() {
    let world = World::new("folder_dump").await;
    let shop = Shop::start().await;
    let mut options = shop.options("folder_dump", 1);
    // Marks are kept for thirty times the maximum backoff.
    options.retry_pause_max = Duration::from_secs(20);
    let process = Process::start(&world.url, options).await;
    take_seats(&shop, &["folder_dump"], 1..4).await;
    world.wait_until("select count(*) = 3 from unanimo_marks").await;
    let restore = "create table dump (like unanimo_marks including all); drop table unanimo_marks; \
                   alter table dump rename to unanimo_marks";
    let disconnect = "select pg_terminate_backend(pid, 60000) from pg_stat_activity \
                      where starts_with(application_name, 'unanimo/') and application_name like '%/folder_dump/%'";
    for statement in [restore, disconnect] {
        world.run(statement).await;
    }
    let refused = submit(&shop, &[("folder_dump", &seat(4))]);
    let reason = stop_reason(&process).await;
    assert!(reason.to_string().contains("a backup was restored"), "{reason}");
    refused.abort();
    world.wait_until("select count(*) = 3 from seats").await;
    process.kill();
}

#[tokio::test]
async fn a_hold_is_refused_on_an_old_dump() {
    let world = World::new("hold_dump").await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let redo = yes(&manager, 1, take_lamp()).await;
    commit(&manager, 1, redo).await;
    let restore = "create table dump (like unanimo_reservations including all); drop table unanimo_reservations; \
                   alter table dump rename to unanimo_reservations";
    world.run(restore).await;
    // The first hold opens a new connection.
    let error = holds.hold(&id("cart"), take_lamp(), HOUR).await.unwrap_err();
    assert!(error.to_string().contains("lacks 1 commits"), "{error}");
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn the_first_operation_detects_a_lost_commit_of_a_restored_promise() {
    let world = World::new("restored_commit").await;
    let redo = yes(&world.preparing().await, 1, take_seat(1)).await;
    let postgres = world.preparing().await;
    postgres.restore(transaction(1), redo.clone()).await.unwrap();
    commit(&postgres, 1, redo).await;
    world.run("truncate unanimo_marks").await;
    let error = postgres.prepare(transaction(2), take_seat(2)).await.unwrap_err();
    assert!(error.to_string().contains("a backup was restored"), "{error}");
}

#[tokio::test]
async fn forget_detects_a_lost_commit() {
    let world = World::new("forgotten_commit").await;
    let postgres = world.preparing().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    commit(&postgres, 1, redo).await;
    world.run("truncate unanimo_marks").await;
    let error = postgres.forget(&[transaction(1)]).await.unwrap_err();
    assert!(error.to_string().contains("lacks 1 commits"), "{error}");
}

/// A `forget` that is retried after a failover may find the promise undecided.
#[tokio::test]
async fn forget_keeps_a_promise_whose_commit_the_server_lacks() {
    async fn check(manager: impl ResourceManager, journal: Arc<dyn SharedJournal>, operation: Bytes) {
        manager.prepare(transaction(1), operation).await.unwrap();
        journal
            .promise(transaction(1), RequestHash::NONE, "record".into())
            .await
            .unwrap();
        manager.forget(&[transaction(1)]).await.unwrap();
        let found = journal.find(transaction(1)).await.unwrap();
        assert!(matches!(found, Lookup::Promised { .. }), "{found:?}");
        commit(&manager, 1, Bytes::new()).await;
    }
    let preparing = World::new("forget_prepared").await;
    let (manager, journal) = start_registered(&preparing.options(), "127.0.0.1:1").await;
    check(manager, journal, take_seat(1)).await;
    let reserving = World::new("forget_reserved").await;
    let (manager, journal) = start_process(reserving.options(), "127.0.0.1:1").await;
    check(manager, journal, take_lamp()).await;
}

/// During a failover, a new connection may reach the standby before its promotion.
#[tokio::test(flavor = "multi_thread")]
async fn an_abort_fails_on_a_standby_until_it_is_promoted() {
    let mut servers = Servers::start("early").await;
    servers.world.url = servers.world.url.replace("read-write", "any");
    let postgres = servers.world.preparing().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    servers.wait_for_standby().await;
    servers.primary.kill().unwrap();
    // The first attempts may use connections to the primary.
    let refused = async {
        loop {
            let error = postgres
                .abort(transaction(1), Some(redo.clone()))
                .await
                .unwrap_err();
            if error.to_string().contains("standby") {
                return;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, refused).await.unwrap();
    let standby = connect(&servers.standby.url("postgres")).await;
    standby.batch_execute("select pg_promote()").await.unwrap();
    postgres.abort(transaction(1), Some(redo)).await.unwrap();
    let prepared = standby.query("select from pg_prepared_xacts", &[]).await.unwrap();
    assert!(prepared.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_follows_a_switchover() {
    let servers = Servers::start("switched").await;
    let postgres = servers.world.preparing().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    commit(&postgres, 1, redo).await;
    let new_primary = servers.switch_over().await;
    // Makes a promise on the new primary, which the old primary lacks.
    let redo = yes(&servers.world.preparing().await, 2, take_seat(2)).await;
    let aborting = async {
        while postgres.restore(transaction(2), redo.clone()).await.is_err() {}
        while postgres.abort(transaction(2), Some(redo.clone())).await.is_err() {}
    };
    tokio::time::timeout(TIMEOUT, aborting).await.unwrap();
    let prepared = new_primary.query("select from pg_prepared_xacts", &[]).await;
    assert!(prepared.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn promises_without_a_folder_follow_a_switchover() {
    let servers = Servers::start("switched_shared").await;
    let shop = Shop::start().await;
    let process = Process::start(&servers.world.url, shop.without_folder("switched", 1)).await;
    take_seats(&shop, &["switched"], 1..2).await;
    servers.wait_for_commits().await;
    servers.switch_over().await;
    // Each connection to the old primary may cause one transaction to abort.
    let committing = async {
        while submit(&shop, &[("switched", &seat(2))]).await.unwrap().unwrap() != Decision::Commit {}
    };
    tokio::time::timeout(TIMEOUT, committing).await.unwrap();
    let world = World {
        client: connect(&servers.world.url).await,
        ..servers.world
    };
    world.wait_until("select count(*) = 2 from seats").await;
    process.kill();
}
