//! Several processes of a service without a data folder. The journal is in the database, and any process may
//! die.

use tokio::task::JoinHandle;
use unanimo_client::{Decision, SubmitError};
use unanimo_harness::eventually;
use unanimo_participant::{ParticipantOptions, ResourceManager};
use unanimo_postgres::{Postgres, PostgresOptions};

use crate::suite::cluster::Shop;
use crate::support::{Plan, Script, TIMEOUT, World, run};

pub(crate) use crate::suite::cluster::{Process, submit_bytes};

impl Process {
    /// Starts a process, and waits until the cluster has registered it.
    pub(crate) async fn start(url: &str, options: ParticipantOptions) -> Self {
        let process = Self::start_unregistered(url, options).await;
        process.wait_until_registered().await;
        process
    }

    /// Starts a process with this resource manager, and waits until the cluster has registered it.
    pub(crate) async fn start_with<M: ResourceManager>(
        url: &str,
        options: ParticipantOptions,
        manager: fn(Postgres) -> M,
    ) -> Self {
        let process = Self::launch(url, options, manager).await;
        process.wait_until_registered().await;
        process
    }

    /// Starts a process without waiting for the cluster.
    pub(crate) async fn start_unregistered(url: &str, options: ParticipantOptions) -> Self {
        Self::launch(url, options, |postgres| postgres.operation(run)).await
    }

    async fn launch<M: ResourceManager>(
        url: &str,
        options: ParticipantOptions,
        manager: fn(Postgres) -> M,
    ) -> Self {
        let mut postgres = PostgresOptions::new(url, &options);
        // Both timeouts equal the cluster's voting timeout.
        (postgres.operation_timeout, postgres.lock_timeout) = (10 * TIMEOUT, 10 * TIMEOUT);
        Self::spawn(options, async move {
            manager(Postgres::connect_with(postgres).await.unwrap())
        })
        .await
    }
}

/// Submits a transaction, each branch with a script.
pub(crate) fn submit(shop: &Shop, branches: &[(&str, &Script)]) -> JoinHandle<Result<Decision, SubmitError>> {
    let branches = branches.iter();
    submit_bytes(shop, branches.map(|(name, script)| (*name, script.bytes())))
}

/// Waits until the database keeps this many transactions prepared for a participant.
pub(crate) async fn wait_for_prepared(world: &World, name: &str, count: usize) {
    let prepared = format!(
        "select count(*) = {count} from pg_prepared_xacts where starts_with(gid, 'unanimo/shop/{name}/')"
    );
    world.wait_until(&prepared).await;
}

/// A statement that waits until the test releases this lock.
pub(crate) fn wait_for_lock(number: u32) -> String {
    format!("select pg_advisory_xact_lock({number})")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_process_recovers_its_promise() {
    let world = World::new("alone").await;
    let shop = Shop::start().await;
    let first = Process::start(&world.url, shop.without_folder("alone", 1)).await;
    let other = Process::start(&world.url, shop.without_folder("other", 2)).await;
    let seat = |number: u32| Script::new(&[&format!("insert into seats values ({number}, 'a')")]);
    let committed = submit(&shop, &[("alone", &seat(1))]).await.unwrap().unwrap();
    assert_eq!(committed, Decision::Commit);
    wait_for_prepared(&world, "alone", 0).await;

    // The lock delays the other participant's vote until the first process has been killed.
    world
        .client
        .batch_execute("select pg_advisory_lock(71)")
        .await
        .unwrap();
    let slow = Script::new(&["insert into seats values (3, 'a')", &wait_for_lock(71)]);
    let submitted = submit(&shop, &[("alone", &seat(2)), ("other", &slow)]);
    wait_for_prepared(&world, "alone", 1).await;
    first.kill();
    let next = Process::start(&world.url, shop.without_folder("alone", 1)).await;
    world
        .client
        .batch_execute("select pg_advisory_unlock(71)")
        .await
        .unwrap();
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    world.wait_until("select count(*) = 3 from seats").await;
    // Each commit deletes its promise record and leaves a mark, which remains until the transaction's id is
    // closed.
    world.wait_until("select count(*) = 3 from unanimo_marks").await;
    world
        .wait_until("select not exists (select from unanimo_promises)")
        .await;
    assert_eq!(next.participant.statistics().violations, 0);
    next.kill();
    other.kill();
}

/// Two processes of one participant, and another participant.
struct Pair {
    world: World,
    shop: Shop,
    processes: Vec<Process>,
    other: Process,
}

impl Pair {
    async fn start(name: &'static str) -> Self {
        Self::start_with(name, async |url, options| Process::start(url, options).await).await
    }

    async fn start_with(
        name: &'static str,
        start: impl AsyncFn(&str, ParticipantOptions) -> Process,
    ) -> Self {
        let (world, shop) = (World::new(name).await, Shop::start().await);
        let mut processes = Vec::new();
        for port in [1, 2] {
            processes.push(start(&world.url, shop.without_folder(name, port)).await);
        }
        let other = Process::start(&world.url, shop.without_folder("other", 3)).await;
        // Waits for the heartbeats of all three processes, so that a call may reach either process of the
        // pair.
        world
            .wait_until("select count(*) = 3 from unanimo_processes")
            .await;
        Self {
            world,
            shop,
            processes,
            other,
        }
    }

    /// Kills the process that works on the only transaction.
    async fn kill_worker(&mut self) {
        let works = |process: &Process| process.participant.statistics().in_flight > 0;
        let worker = eventually("a branch in flight", async || {
            self.processes.iter().position(works)
        })
        .await;
        self.processes.remove(worker).kill();
    }

    async fn expect_commit(self, submitted: JoinHandle<Result<Decision, SubmitError>>, seats: u32) {
        assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
        let taken = format!("select count(*) = {seats} and count(distinct seat) = {seats} from seats");
        self.world.wait_until(&taken).await;
        wait_for_prepared(&self.world, &self.world.name, 0).await;
        for process in self.processes {
            assert_eq!(process.participant.statistics().violations, 0);
            process.kill();
        }
        self.other.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_dies_during_an_operation() {
    let mut pair = Pair::start("dies_operating").await;
    let client = &pair.world.client;
    client.batch_execute("select pg_advisory_lock(72)").await.unwrap();
    let slow = Script::new(&["insert into seats values (1, 'a')", &wait_for_lock(72)]);
    let submitted = submit(&pair.shop, &[("dies_operating", &slow)]);
    let waits =
        "select exists (select from pg_locks where locktype = 'advisory' and objid = 72 and not granted)";
    pair.world.wait_until(waits).await;
    let waiter = "select pid from pg_locks where locktype = 'advisory' and objid = 72 and not granted";
    let before: i32 = client.query_one(waiter, &[]).await.unwrap().get(0);
    pair.kill_worker().await;
    // The server notices that its client is dead, and another process starts the operation.
    let waits_elsewhere = format!(
        "{waits} and (select count(*) = 1 and min(pid) <> {before} from pg_stat_activity \
         where query like '%(72)%' and wait_event = 'advisory')"
    );
    pair.world.wait_until(&waits_elsewhere).await;
    pair.world
        .client
        .batch_execute("select pg_advisory_unlock(72)")
        .await
        .unwrap();
    pair.expect_commit(submitted, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_dies_between_the_record_and_the_promise() {
    let mut pair = Pair::start("dies_recording").await;
    let mut blocking = crate::support::connect(&pair.world.url).await;
    let marks = blocking.transaction().await.unwrap();
    marks
        .batch_execute("lock table unanimo_marks in share mode")
        .await
        .unwrap();
    let seat = Script::new(&["insert into seats values (1, 'a')"]);
    let submitted = submit(&pair.shop, &[("dies_recording", &seat)]);
    let waits =
        "select exists (select from pg_locks where relation = 'unanimo_marks'::regclass and not granted)";
    pair.world.wait_until(waits).await;
    pair.world
        .wait_until("select count(*) = 1 from unanimo_promises")
        .await;
    pair.kill_worker().await;
    marks.commit().await.unwrap();
    pair.expect_commit(submitted, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_dies_after_its_promise() {
    let mut pair = Pair::start("dies_promised").await;
    pair.world
        .client
        .batch_execute("select pg_advisory_lock(73)")
        .await
        .unwrap();
    let seat = Script::new(&["insert into seats values (1, 'a')"]);
    let slow = Script::new(&["insert into seats values (2, 'a')", &wait_for_lock(73)]);
    let submitted = submit(&pair.shop, &[("dies_promised", &seat), ("other", &slow)]);
    wait_for_prepared(&pair.world, "dies_promised", 1).await;
    pair.kill_worker().await;
    pair.world
        .client
        .batch_execute("select pg_advisory_unlock(73)")
        .await
        .unwrap();
    pair.expect_commit(submitted, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_dies_between_its_reservation_and_the_decision() {
    let start = async |url: &str, options| Process::start_reserving(url, options).await;
    let mut pair = Pair::start_with("dies_reserved", start).await;
    let plan = |seat| {
        let insert = |seat| format!("insert into seats values ({seat}, 'a')");
        let delete = format!("delete from seats where seat = {seat}");
        Plan::new([&[&insert(seat)], &[&insert(seat + 1)], &[&delete]]).bytes()
    };
    let reserved = "select count(*) = 1 from unanimo_reservations where operation is not null";
    let lock = "select pg_advisory_lock(75)";
    let unlock = "select pg_advisory_unlock(75)";
    pair.world.client.batch_execute(lock).await.unwrap();
    let refusal = Script::new(&[&wait_for_lock(75), "select 1/0"]).bytes();
    let refused = submit_bytes(&pair.shop, [("dies_reserved", plan(8)), ("other", refusal)]);
    pair.world.wait_until(reserved).await;
    pair.world.client.batch_execute(unlock).await.unwrap();
    assert!(matches!(refused.await.unwrap().unwrap(), Decision::Abort(_)));
    let cancelled = "select not exists (select from unanimo_reservations) and not exists (select from seats)";
    pair.world.wait_until(cancelled).await;

    pair.world.client.batch_execute(lock).await.unwrap();
    let slow = Script::new(&["insert into seats values (3, 'a')", &wait_for_lock(75)]).bytes();
    let submitted = submit_bytes(&pair.shop, [("dies_reserved", plan(1)), ("other", slow)]);
    pair.world.wait_until(reserved).await;
    pair.kill_worker().await;
    pair.world.client.batch_execute(unlock).await.unwrap();
    pair.expect_commit(submitted, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orphaned_promise_is_resolved_by_inquiry() {
    let pair = Pair::start("orphaned").await;
    // Simulates the crash of the process and of the leader: the transaction is prepared, and no coordinator
    // knows it.
    let world = &pair.world;
    let transaction = pair.shop.client().new_transaction();
    let record = "select record from unanimo_promises where participant = 'shop/orphaned'";
    let seat = Script::new(&["insert into seats values (1, 'a')"]);
    world
        .client
        .batch_execute("select pg_advisory_lock(74)")
        .await
        .unwrap();
    let slow = Script::new(&[&wait_for_lock(74)]);
    let submitted = submit(&pair.shop, &[("orphaned", &seat), ("other", &slow)]);
    wait_for_prepared(world, "orphaned", 1).await;
    let record: Vec<u8> = world.client.query_one(record, &[]).await.unwrap().get(0);
    let orphan = format!("insert into unanimo_promises values ('shop/orphaned', '{transaction}', 0, $1)");
    world.client.execute(&orphan, &[&record]).await.unwrap();
    let prepare = format!(
        "begin; insert into seats values (7, 'a'); prepare transaction 'unanimo/shop/orphaned/{transaction}/00000000'"
    );
    world.client.batch_execute(&prepare).await.unwrap();
    world
        .client
        .batch_execute("select pg_advisory_unlock(74)")
        .await
        .unwrap();
    // The leader requests the votes again, and the other participant has never received the transaction, so
    // the orphan's decision is Abort.
    pair.expect_commit(submitted, 1).await;
}
