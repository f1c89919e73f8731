//! Processes without a data folder that keep prepared transactions, whose records are separate from them.

use tokio::task::JoinHandle;
use unanimo_client::{Decision, SubmitError};
use unanimo_participant::{ParticipantOptions, ResourceManager};
use unanimo_postgres::Postgres;

use crate::dialect::open;
use crate::per_database::Kind;
use crate::per_database::processes::Replicas;
use crate::suite::cluster::Shop;
pub(crate) use crate::suite::cluster::{Process, submit_bytes};
use crate::support::{RowLock, SELL, Script, World, patient_options};

impl Process {
    /// Starts a process with prepared transactions, and waits until the cluster has registered it.
    pub(crate) async fn start(url: &str, options: ParticipantOptions) -> Self {
        Kind::Prepared.start(url, options).await
    }

    /// Starts a process with this resource manager, and waits until the cluster has registered it.
    pub(crate) async fn start_with<M: ResourceManager>(
        url: &str,
        options: ParticipantOptions,
        manager: fn(Postgres) -> M,
    ) -> Self {
        let database = patient_options(url, &options);
        let process = Self::spawn(options, async move { manager(open(database).await) }).await;
        process.wait_until_registered().await;
        process
    }
}

impl World {
    /// Every world has its stock.
    pub(crate) async fn with_stock(name: &str) -> Self {
        Self::new(name).await
    }
}

/// Submits a transaction, each branch with a script.
pub(crate) fn submit(shop: &Shop, branches: &[(&str, &Script)]) -> JoinHandle<Result<Decision, SubmitError>> {
    let branches = branches.iter();
    submit_bytes(shop, branches.map(|(name, script)| (*name, script.bytes())))
}

/// A statement that waits until the test releases this lock.
pub(crate) fn wait_for_lock(number: u32) -> String {
    format!("select pg_advisory_xact_lock({number})")
}

/// Waits until the database keeps this many transactions prepared for a participant.
pub(crate) async fn wait_for_prepared(world: &World, name: &str, count: usize) {
    Kind::Prepared.wait_for_promises(world, name, count).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_dies_between_the_record_and_the_promise() {
    let mut replicas = Replicas::start("dies_recording", Kind::Prepared, 2).await;
    let marks = RowLock::take(&replicas.world, "lock table unanimo_marks in share mode").await;
    let submitted = replicas.buy(&[]);
    for condition in [
        "select exists (select from pg_locks where relation = 'unanimo_marks'::regclass and not granted)",
        "select count(*) = 1 from unanimo_promises",
    ] {
        replicas.world.wait_until(condition).await;
    }
    replicas.kill_worker().await;
    marks.release().await;
    replicas.expect_commit(submitted, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orphaned_promise_is_resolved_by_inquiry() {
    let replicas = Replicas::start("orphaned", Kind::Prepared, 2).await;
    let (submitted, sofas) = replicas.buy_undecided(&[]).await;
    // Simulates the crash of the process and of the leader: the transaction is prepared, and no coordinator
    // knows it.
    let (world, transaction) = (&replicas.world, replicas.shop.client().new_transaction());
    let participant = format!("shop/{}", world.name);
    let record = format!(
        "insert into unanimo_promises select participant, '{transaction}', 0, record from unanimo_promises \
         where participant = '{participant}'"
    );
    world.run(&record).await;
    let prepare =
        format!("begin; {SELL}; prepare transaction 'unanimo/{participant}/{transaction}/00000000'");
    world.run(&prepare).await;
    sofas.release().await;
    // The leader requests the votes again, and the other participant has never received the transaction, so
    // the orphan's decision is Abort.
    replicas.expect_commit(submitted, 1).await;
}
