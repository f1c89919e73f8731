//! Checks and advances of the binding of a participant's folder, and power losses between them. The adapters'
//! tests cover the SQL.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use unanimo_harness::wait_until;
use unanimo_participant::{Binding, BindingTable, Participant, ResourceError, TransactionId};
use unanimo_proto::ErrorReason;

use crate::support::{Call, FakeCoordinator, World, transaction};

#[derive(Default)]
struct BindingRow {
    value: Mutex<Option<Binding>>,
    is_denied: bool,
}

impl BindingRow {
    fn get(&self) -> Option<Binding> {
        *self.value.lock().unwrap()
    }

    fn set(&self, value: Option<Binding>) {
        *self.value.lock().unwrap() = value;
    }
}

impl BindingTable for BindingRow {
    fn open(&self) -> BoxFuture<'_, Result<Option<Binding>, ResourceError>> {
        match self.is_denied {
            true => ready(Err(ResourceError::failed("permission denied"))).boxed(),
            false => ready(Ok(self.get())).boxed(),
        }
    }

    fn advance(&self, binding: Binding) -> BoxFuture<'_, Result<Option<Binding>, ResourceError>> {
        let mut row = self.value.lock().unwrap();
        *row = row.or((binding.version == 0).then_some(binding));
        if let Some(row) = &mut *row {
            row.version += i64::from(row.folder == binding.folder && row.version >= binding.version);
        }
        drop(row);
        self.open()
    }

    fn is_promise_lost(&self, _: TransactionId) -> BoxFuture<'_, Result<bool, ResourceError>> {
        ready(Ok(false)).boxed()
    }
}

fn with_database(mut world: World, is_denied: bool) -> (World, Arc<BindingRow>) {
    let row = Arc::new(BindingRow {
        is_denied,
        ..BindingRow::default()
    });
    world.recorder.binding_table = Some(Arc::clone(&row) as _);
    (world, row)
}

async fn assert_refused(world: &World, expected: &str) {
    world.crash(0);
    let error = world.try_start(world.options()).await.err().unwrap();
    assert!(error.to_string().contains(expected), "{error}");
}

async fn assert_stops(participant: &Participant, expected: &str) {
    let reason = tokio::time::timeout(Duration::from_secs(60), participant.stopped())
        .await
        .unwrap();
    assert!(reason.to_string().contains(expected), "{reason}");
}

#[tokio::test]
async fn a_folder_keeps_its_database_after_a_power_loss_at_any_step_of_binding() {
    let coordinator = FakeCoordinator::start();
    for seed in 0..4 {
        for step in 0.. {
            let (world, row) = with_database(World::with(coordinator.clone()), false);
            let participant = Participant::open_with(world.options(), world.parts(), world.recorder.clone())
                .await
                .unwrap();
            world.disk.power_off_at_operation(world.disk.operations() + step);
            // An early power loss fails the recovery.
            let _ = participant.recover().await;
            let is_registered = || participant.statistics().registered;
            wait_until("registered or stopped", async || {
                is_registered() || participant.stopped().now_or_never().is_some()
            })
            .await;
            let is_complete = is_registered();
            participant.shutdown().await;
            world.crash(seed);
            if is_complete {
                row.set(None);
                assert_refused(&world, "belongs to another database").await;
                break;
            }
            world.start().await.0.shutdown().await;
        }
    }
}

#[tokio::test]
async fn a_copy_of_the_database_from_before_the_last_commit_is_refused_after_a_shutdown() {
    let (world, row) = with_database(World::new(), false);
    let (participant, peer) = world.start().await;
    let copy = row.get();
    peer.yes(transaction(1)).await;
    peer.commit(transaction(1)).await.unwrap();
    // A hung call uses up the shutdown's other timeouts.
    world.recorder.hold(Call::Prepare);
    tokio::spawn(async move { peer.prepare(transaction(2), "yes").await });
    wait_until("preparing", async || world.recorder.is_running(transaction(2))).await;
    participant.shutdown().await;
    row.set(copy);
    assert_refused(&world, "older than the data folder").await;
}

#[tokio::test]
async fn a_running_participant_stops_after_its_database_is_restored() {
    let (world, row) = with_database(World::new(), false);
    let mut options = world.options();
    options.retry_pause_max = Duration::from_millis(1);
    let (participant, peer) = world.start_with(options).await;
    let copy = row.get();
    peer.yes(transaction(1)).await;
    peer.commit(transaction(1)).await.unwrap();
    wait_until("advanced", async || row.get() != copy).await;
    row.set(copy);
    peer.yes(transaction(2)).await;
    // The stop may overtake the acknowledgement.
    let _ = peer.commit(transaction(2)).await;
    assert_stops(&participant, "older than the data folder").await;
}

#[tokio::test]
async fn a_folder_that_the_cluster_refuses_does_not_claim_the_database() {
    let (world, row) = with_database(World::new(), false);
    world.coordinator.refuse_registration(Some(ErrorReason::Outdated));
    let participant = world.try_start(world.options()).await.unwrap();
    assert_stops(&participant, "running twice").await;
    assert_eq!(row.get(), None);
}

#[tokio::test]
async fn a_folder_that_loses_the_race_for_a_database_rolls_nothing_back() {
    let (world, row) = with_database(World::new(), false);
    world.recorder.list_as_prepared(transaction(1));
    let mut registrations = world.coordinator.hold_registrations();
    let participant = world.try_start(world.options()).await.unwrap();
    registrations.begun().await;
    row.set(Some(Binding {
        folder: 7,
        version: 1,
    }));
    // Also answers retries, because the first call may time out.
    let answering = async {
        loop {
            registrations.release();
            registrations.begun().await;
        }
    };
    tokio::select! {
        () = assert_stops(&participant, "belongs to another data folder") => {}
        () = answering => {}
    }
    assert_eq!(world.recorder.count(Call::Abort, transaction(1)), 0);
}

#[tokio::test]
async fn no_folder_starts_without_access_to_the_table() {
    let (world, _) = with_database(World::new(), true);
    assert_refused(&world, "permission denied").await;
    let (world, _) = with_database(world, false);
    world.crash(0);
    world.start().await.0.shutdown().await;
    assert_refused(&with_database(world, true).0, "permission denied").await;
}

#[tokio::test]
async fn a_binding_file_needs_format_1_and_its_checksum() {
    for (text, expected) in [
        (
            "format=1 folder=7 version=12 crc32c=b9af7e42\n",
            "values ('test/stock', 7, 12)",
        ),
        ("format=1 folder=7 version=10 crc32c=b9af7e42\n", "damaged"),
        ("format=2 folder=7 version=12 crc32c=aeb1f875\n", "later version"),
        ("", "damaged"),
    ] {
        let (world, _) = with_database(World::new(), false);
        world.disk.put("binding", text.as_bytes());
        assert_refused(&world, expected).await;
    }
}
