//! An exhausted connection pool refuses an operation before its transaction's deadline, even with a much
//! longer operation timeout.

use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::Instant;
use unanimo_client::{AbortReason, Client, ClientOptions, Decision, Operation, TcpConnector};
use unanimo_participant::{Participant, ParticipantOptions, Preparation, ResourceManager};

use super::contention::call;
use super::reserving_processes::ReservingProcess;
use crate::admin::PREPARES_WITHOUT_FOLDER;
use crate::suite::cluster::Shop;
use crate::suite::support::{TIMEOUT, World, connect_preparing, no, patient_options, take_lamp, transaction};

const BUSY: &str = "busy: all database connections are in use";
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

/// Serves a participant whose only connection is in use.
async fn serve_exhausted(world: &World, shop: &Shop, options: ParticipantOptions) -> Participant {
    let mut database = patient_options(&world.url, &options);
    database.connections = 1;
    let manager = connect_preparing(database).await;
    let participant = shop.serve(options, manager.clone()).await;
    let open = manager.prepare(shop.client().new_transaction(), take_lamp());
    assert!(matches!(open.await, Ok(Preparation::Yes { .. })));
    participant
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exhausted_pool_votes_no_before_a_short_voting_deadline() {
    let shop = Shop::start().await;
    let without_folder = PREPARES_WITHOUT_FOLDER.then(|| shop.without_folder("short_shared_votes", 2));
    for options in [shop.options("short_votes", 1)].into_iter().chain(without_folder) {
        let world = World::new(options.name.as_str()).await;
        serve_exhausted(&world, &shop, options.clone()).await;
        let mut initiator = ClientOptions::new(options.cluster, options.coordinators);
        initiator.voting_timeout = Some(SHORT_TIMEOUT);
        let client = Client::new(initiator, &TcpConnector::default()).unwrap();
        let refused = async {
            loop {
                let branches = vec![(options.name.clone(), Operation::new(take_lamp()))];
                match client
                    .submit(client.new_transaction(), branches, TIMEOUT)
                    .await
                    .unwrap()
                {
                    Decision::Abort(AbortReason::VotedNo { reason, .. }) => return reason,
                    // A stall can make an attempt miss its deadline.
                    Decision::Abort(AbortReason::DeadlinePassed { .. }) => {}
                    other => panic!("{other:?}"),
                }
            }
        };
        assert_eq!(tokio::time::timeout(TIMEOUT, refused).await.unwrap(), BUSY);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exhausted_pool_refuses_a_join_before_its_deadline() {
    let (world, shop) = (World::new("short_joins").await, Shop::start().await);
    let participant = serve_exhausted(&world, &shop, shop.options("short_joins", 1)).await;
    let (client, deadline) = (shop.client(), Instant::now() + TIMEOUT);
    // Retries, because a stall can make an attempt miss its deadline.
    loop {
        let refusal = match client.begin(SHORT_TIMEOUT).await {
            Ok(transaction) => call(&transaction, &participant, take_lamp())
                .await
                .unwrap_err()
                .to_string(),
            Err(error) => error.to_string(),
        };
        if refusal.contains(BUSY) {
            return;
        }
        assert!(Instant::now() < deadline, "{refusal}");
    }
}

/// Takes the only connection of a resource manager, and measures the wait of the next operation.
async fn assert_waits_for_half_of_the_timeout(manager: &impl ResourceManager) {
    let open = manager.prepare(transaction(1), take_lamp()).await;
    assert!(matches!(open, Ok(Preparation::Yes { .. })), "{open:?}");
    tokio::time::pause();
    let begun = Instant::now();
    assert_eq!(no(manager, 2, take_lamp()).await, BUSY);
    assert_eq!(begun.elapsed().as_secs(), TIMEOUT.as_secs() / 2);
}

#[tokio::test]
async fn an_operation_waits_for_a_connection_for_half_of_its_timeout() {
    let world = World::new("half_timeout").await;
    let mut options = world.options();
    options.connections = 1;
    assert_waits_for_half_of_the_timeout(&world.preparing_with(options).await).await;
}

#[tokio::test]
async fn a_reservation_waits_for_a_connection_for_half_of_its_timeout() {
    let mut options = World::new("half_timeout_reserving").await.options();
    options.connections = 1;
    let process = ReservingProcess::start_with(options, "127.0.0.1:1").await;
    assert_waits_for_half_of_the_timeout(&process.manager).await;
}

#[tokio::test]
async fn with_a_data_folder_a_malformed_operation_needs_no_connection() {
    let manager = World::new("malformed").await.reserving().await;
    let vote = manager.prepare(transaction(1), "{".into()).now_or_never();
    assert!(matches!(vote, Some(Ok(Preparation::NoWith(_)))), "{vote:?}");
}
