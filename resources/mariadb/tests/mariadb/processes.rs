//! Several processes of a service that uses reservations and has no data folder. The journal is in the
//! database, and any process may die.

use tokio::task::JoinHandle;
use unanimo_client::{Decision, SubmitError};
use unanimo_harness::eventually;
use unanimo_mariadb::mysql_async::Conn;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::{MariaDb, MariaDbOptions};
use unanimo_participant::{Bytes, ParticipantOptions};

use crate::suite::cluster::{Shop, submit_bytes};
use crate::support::{Script, Scripts, TIMEOUT, World, connect_with_retry, take_lamp, with_patient_logins};

pub(crate) use crate::suite::cluster::Process;

impl Process {
    /// Starts a process. Returns when it is registered.
    pub(crate) async fn start(url: &str, options: ParticipantOptions) -> Self {
        let process = Self::start_unregistered(url, options).await;
        process.wait_until_registered().await;
        process
    }

    /// Starts a process without waiting for the cluster.
    pub(crate) async fn start_unregistered(url: &str, options: ParticipantOptions) -> Self {
        let mut database = MariaDbOptions::new(with_patient_logins(url), &options);
        // Both timeouts equal the cluster's voting timeout.
        (database.operation_timeout, database.lock_timeout) = (10 * TIMEOUT, 10 * TIMEOUT);
        Self::spawn(options, async move {
            let server = connect_with_retry(|| MariaDb::connect_with(database.clone())).await;
            server.reservation(Scripts)
        })
        .await
    }
}

/// Submits a transaction in a background task.
pub(crate) fn submit(shop: &Shop, branches: &[(&str, Bytes)]) -> JoinHandle<Result<Decision, SubmitError>> {
    submit_bytes(shop, branches.iter().cloned())
}

/// Takes a sofa once the lock of [`lock_sofas`] is released. If `refuses` is set, the operation then fails.
pub(crate) fn take_sofa(refuses: bool) -> Bytes {
    let take = "update stock set free = free - 1 where item = 'sofa'";
    let statements = [take, "no sofas"];
    Script::new(&statements[..1 + usize::from(refuses)]).bytes()
}

/// Locks the sofas until the connection commits.
pub(crate) async fn lock_sofas(world: &World) -> Conn {
    let mut connection = world.connect().await;
    let lock = "start transaction; update stock set free = 20 where item = 'sofa'";
    connection.query_drop(lock).await.unwrap();
    connection
}

pub(crate) async fn commit(mut connection: Conn) {
    connection.query_drop("commit").await.unwrap();
}

/// Waits until the database has this many open promises of a participant.
pub(crate) async fn wait_for_promises(world: &World, name: &str, count: usize) {
    let waiting = format!(
        "select count(*) = {count} from unanimo_promises where participant = 'shop/{name}' and waiting_since is not null"
    );
    world.wait_until(&waiting).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_process_recovers_the_promise() {
    let (world, shop) = (World::new("alone").await, Shop::start().await);
    let first = Process::start(&world.url, shop.without_folder("alone", 1)).await;
    let other = Process::start(&world.url, shop.without_folder("other", 2)).await;
    let committed = submit(&shop, &[("alone", take_lamp())]).await.unwrap().unwrap();
    assert_eq!(committed, Decision::Commit);
    wait_for_promises(&world, "alone", 0).await;

    // The lock on the sofas delays the other participant's vote until the first process has been killed.
    let sofas = lock_sofas(&world).await;
    let submitted = submit(&shop, &[("alone", take_lamp()), ("other", take_sofa(false))]);
    wait_for_promises(&world, "alone", 1).await;
    first.kill();
    let next = Process::start(&world.url, shop.without_folder("alone", 1)).await;
    commit(sofas).await;
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    wait_for_promises(&world, "alone", 0).await;
    assert_eq!(world.lamps().await, (18, 2));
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
        let (world, shop) = (World::new(name).await, Shop::start().await);
        let mut processes = Vec::new();
        for port in [1, 2] {
            processes.push(Process::start(&world.url, shop.without_folder(name, port)).await);
        }
        let other = Process::start(&world.url, shop.without_folder("other", 3)).await;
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

    async fn end(self, lamps: (i64, i64)) {
        for name in [&self.world.name, "other"] {
            wait_for_promises(&self.world, name, 0).await;
        }
        assert_eq!(self.world.lamps().await, lamps);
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
    let sofas = lock_sofas(&pair.world).await;
    let mut slow = Script::new(&[
        "update stock set free = free - 1 where item = 'lamp'",
        "update stock set free = free - 1 where item = 'sofa'",
    ]);
    slow.confirm = vec!["insert into sold values ('lamp')".to_owned()];
    let submitted = submit(&pair.shop, &[("dies_operating", slow.bytes())]);
    let waits = "select count(*) = 1 from information_schema.processlist where db = 'dies_operating' \
                 and info like 'update stock%' and info like '%sofa%'";
    pair.world.wait_until(waits).await;
    let before: Vec<u64> = pair.world.rows(&waits.replace("count(*) = 1", "id")).await;
    pair.kill_worker().await;
    // Another process kills the connection of the dead one, and starts the operation.
    let waits_elsewhere = format!("{waits} and id <> {}", before[0]);
    pair.world.wait_until(&waits_elsewhere).await;
    commit(sofas).await;
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    pair.end((19, 1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_dies_between_its_reservation_and_the_decision() {
    let mut pair = Pair::start("dies_reserved").await;
    for (refuses, lamps) in [(true, (20, 0)), (false, (19, 1))] {
        let sofas = lock_sofas(&pair.world).await;
        let branches = [("dies_reserved", take_lamp()), ("other", take_sofa(refuses))];
        let submitted = submit(&pair.shop, &branches);
        wait_for_promises(&pair.world, "dies_reserved", 1).await;
        if !refuses {
            pair.kill_worker().await;
        }
        commit(sofas).await;
        let decision = submitted.await.unwrap().unwrap();
        assert_eq!(decision == Decision::Commit, !refuses, "{decision:?}");
        wait_for_promises(&pair.world, "dies_reserved", 0).await;
        assert_eq!(pair.world.lamps().await, lamps);
    }
    pair.end((19, 1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orphaned_promise_is_resolved_by_an_inquiry() {
    let pair = Pair::start("orphaned").await;
    let world = &pair.world;
    let sofas = lock_sofas(world).await;
    let submitted = submit(
        &pair.shop,
        &[("orphaned", take_lamp()), ("other", take_sofa(false))],
    );
    wait_for_promises(world, "orphaned", 1).await;
    // Copies the promise under transaction ids that no coordinator knows, as if a process and the leader had
    // crashed. For the second copy the server's clock has also stepped back.
    for hours in [0, 3] {
        let transaction = pair.shop.client().new_transaction();
        let orphan = format!(
            "update stock set free = free - 1 where item = 'lamp'; insert into unanimo_promises \
             (transaction, participant, waiting_since, request, record, operation) \
             select '{transaction}', participant, waiting_since + interval {hours} hour, request, record, operation from unanimo_promises \
             where participant = 'shop/orphaned' and waiting_since is not null limit 1"
        );
        world.run(&orphan).await;
    }
    commit(sofas).await;
    // After the inquiry the leader requests the votes on each copy. Its transaction aborts, because the other
    // participant never received its operation.
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    pair.end((19, 1)).await;
}
