//! Several processes of a service without a data folder. The journal is in the database, and any process may
//! die.

use tokio::task::JoinHandle;
use tokio::time::timeout;
use unanimo_client::{Decision, SubmitError};
use unanimo_harness::eventually;
use unanimo_participant::{Bytes, ParticipantOptions};

use super::Kind;
use crate::admin::{RECORDS, commit_marks, open_promises};
use crate::dialect::sessions_running;
use crate::suite::cluster::{Process, Shop, submit_bytes};
use crate::suite::support::{
    FAIL, LOCK_SOFAS, PUT_BACK, RowLock, SELL, TAKE, TIMEOUT, World, connect_preparing, connect_reserving,
    operation, patient_options, plan,
};

type Submitted = JoinHandle<Result<Decision, SubmitError>>;

impl Kind {
    /// Starts a process, and waits until the cluster has registered it.
    pub(crate) async fn start(self, url: &str, options: ParticipantOptions) -> Process {
        let process = self.start_unregistered(url, options).await;
        process.wait_until_registered().await;
        process
    }

    /// Starts a process without waiting for the cluster.
    pub(crate) async fn start_unregistered(self, url: &str, options: ParticipantOptions) -> Process {
        let database = patient_options(url, &options);
        match self {
            Self::Prepared => Process::spawn(options, connect_preparing(database)).await,
            Self::Reserved => Process::spawn(options, connect_reserving(database)).await,
        }
    }

    /// An operation that takes a lamp and runs these statements. After its commit the lamp is sold.
    pub(crate) fn buy_lamp(self, statements: &[&str]) -> Bytes {
        match self {
            Self::Prepared => operation(&[&[TAKE, SELL], statements].concat()),
            Self::Reserved => plan([&[&[TAKE], statements].concat(), &[SELL], &[PUT_BACK]]),
        }
    }

    /// Waits until the database has this many open promises of a participant.
    pub(crate) async fn wait_for_promises(self, world: &World, name: &str, count: usize) {
        let open = format!("select count(*) = {count} from {}", open_promises(self, name));
        world.wait_until(&open).await;
    }
}

/// The processes of the participant with the world's name, and another participant that delays decisions.
pub(crate) struct Replicas {
    pub(crate) world: World,
    pub(crate) shop: Shop,
    kind: Kind,
    processes: Vec<Process>,
    /// The name and the process of the other participant.
    other: (String, Process),
}

impl Replicas {
    pub(crate) async fn start(test: &str, kind: Kind, count: u16) -> Self {
        let name = kind.name(test);
        let (world, shop) = (World::new(&name).await, Shop::start().await);
        let mut processes = Vec::new();
        for port in 1..=count {
            processes.push(kind.start(&world.url, shop.without_folder(&name, port)).await);
        }
        let other = format!("{name}-other");
        let process = kind
            .start(&world.url, shop.without_folder(&other, count + 1))
            .await;
        // Waits for all heartbeats, so that a call may reach any process.
        let all_listed = format!("select count(*) = {} from unanimo_processes", count + 1);
        world.wait_until(&all_listed).await;
        Self {
            world,
            shop,
            kind,
            processes,
            other: (other, process),
        }
    }

    /// Submits the purchase of a lamp, with these statements after the one that takes it.
    pub(crate) fn buy(&self, statements: &[&str]) -> Submitted {
        submit_bytes(
            &self.shop,
            [(self.world.name.as_str(), self.kind.buy_lamp(statements))],
        )
    }

    /// Submits the purchase of a lamp, and waits for its promise. The other participant runs its statements,
    /// and votes, once the returned lock is released.
    pub(crate) async fn buy_undecided(&self, statements: &[&str]) -> (Submitted, RowLock) {
        let sofas = RowLock::take(&self.world, LOCK_SOFAS).await;
        let branches = [
            (self.world.name.as_str(), self.kind.buy_lamp(&[])),
            (
                self.other.0.as_str(),
                operation(&[&[LOCK_SOFAS], statements].concat()),
            ),
        ];
        let submitted = submit_bytes(&self.shop, branches);
        self.wait_for_promises(1).await;
        (submitted, sofas)
    }

    async fn wait_for_promises(&self, count: usize) {
        self.kind
            .wait_for_promises(&self.world, &self.world.name, count)
            .await;
    }

    /// Kills the process that works on the only transaction.
    pub(crate) async fn kill_worker(&mut self) {
        let works = |process: &Process| process.participant.statistics().in_flight > 0;
        let worker = eventually("a branch in flight", async || {
            self.processes.iter().position(works)
        })
        .await;
        self.processes.remove(worker).kill();
    }

    /// Expects a commit, after which no promise is left, and this many lamps are sold. Ends the processes.
    pub(crate) async fn expect_commit(self, submitted: Submitted, sold: i64) {
        assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
        for name in [&self.world.name, &self.other.0] {
            self.kind.wait_for_promises(&self.world, name, 0).await;
        }
        self.world
            .wait_until(&format!("select count(*) >= {sold} from sold"))
            .await;
        assert_eq!(self.world.lamps().await, (20 - sold, sold));
        for process in self.processes {
            assert_eq!(process.participant.statistics().violations, 0);
            process.kill();
        }
        self.other.1.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_process_recovers_its_promise() {
    for &kind in Kind::WITHOUT_FOLDER {
        let mut replicas = Replicas::start("alone", kind, 1).await;
        assert_eq!(replicas.buy(&[]).await.unwrap().unwrap(), Decision::Commit);
        replicas.wait_for_promises(0).await;

        let (submitted, sofas) = replicas.buy_undecided(&[]).await;
        replicas.kill_worker().await;
        let options = replicas.shop.without_folder(&replicas.world.name, 1);
        replicas
            .processes
            .push(kind.start(&replicas.world.url, options).await);
        sofas.release().await;
        // Each commit deletes its promise record and leaves a mark, which remains until the transaction's id
        // is closed.
        let marks = commit_marks(kind);
        let finished = format!("select count(*) = 3 and not exists (select 1 from {RECORDS}) from {marks}");
        replicas.world.wait_until(&finished).await;
        replicas.expect_commit(submitted, 2).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_dies_during_an_operation() {
    for &kind in Kind::WITHOUT_FOLDER {
        let mut replicas = Replicas::start("dies", kind, 2).await;
        let sofas = RowLock::take(&replicas.world, LOCK_SOFAS).await;
        let wait = replicas.world.tag(LOCK_SOFAS);
        let (submitted, waiting) = (replicas.buy(&[&wait]), sessions_running(&wait));
        replicas
            .world
            .wait_until(&format!("select count(*) = 1 from {waiting}"))
            .await;
        let before = replicas.world.number(&format!("select id from {waiting}")).await;
        replicas.kill_worker().await;
        // The session of the dead process ends, and another process starts the operation.
        let waits_elsewhere = format!("select count(*) = 1 and min(id) <> {before} from {waiting}");
        replicas.world.wait_until(&waits_elsewhere).await;
        sofas.release().await;
        replicas.expect_commit(submitted, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_dies_between_its_promise_and_the_decision() {
    for &kind in Kind::WITHOUT_FOLDER {
        let mut replicas = Replicas::start("promised", kind, 2).await;
        let (refused, sofas) = replicas.buy_undecided(&[FAIL]).await;
        sofas.release().await;
        assert!(matches!(refused.await.unwrap().unwrap(), Decision::Abort(_)));
        replicas.wait_for_promises(0).await;
        assert_eq!(replicas.world.lamps().await, (20, 0));

        let (submitted, sofas) = replicas.buy_undecided(&[]).await;
        replicas.kill_worker().await;
        sofas.release().await;
        replicas.expect_commit(submitted, 1).await;
    }
}

/// The process keeps its heartbeat connection, and cannot log in again.
#[tokio::test(flavor = "multi_thread")]
async fn the_transactions_of_a_locked_out_process_commit_at_another() {
    let (world, shop) = (World::new("locked_out").await, Shop::start().await);
    let kind = Kind::WITHOUT_FOLDER[0];
    let locked_out = kind
        .start(&world.add_user().await, shop.without_folder("locked_out", 1))
        .await;
    world.allow_logins(false).await;
    world.kill_pooled_sessions().await;
    let other = kind.start(&world.url, shop.without_folder("locked_out", 2)).await;
    let buy = || submit_bytes(&shop, [("locked_out", kind.buy_lamp(&[]))]);
    // Each transaction may go to either process.
    for submitted in (0..19).map(|_| buy()).collect::<Vec<_>>() {
        let decision = timeout(TIMEOUT, submitted).await.expect("no failover");
        assert_eq!(decision.unwrap().unwrap(), Decision::Commit);
    }
    world.wait_until("select count(*) = 19 from sold").await;
    world
        .wait_until("select count(*) = 1 from unanimo_processes")
        .await;

    world.allow_logins(true).await;
    world
        .wait_until("select count(*) = 2 from unanimo_processes")
        .await;
    other.kill();
    assert_eq!(buy().await.unwrap().unwrap(), Decision::Commit);
    world.wait_until("select count(*) = 20 from sold").await;
    locked_out.kill();
}
