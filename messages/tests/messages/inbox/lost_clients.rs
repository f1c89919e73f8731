//! Consumers that crash within a transaction. Their marks must not stay locked, because the broker delivers the messages to other
//! processes.

use tokio::runtime::Builder;
use tokio::time::timeout;
use unanimo_messages::{Connection as _, Database as _, Dialect, Inbox};

use super::session::Service;
use super::world::{World, message};
use crate::servers::TIMEOUT;

#[tokio::test]
async fn servers_end_the_transaction_of_a_lost_machine() {
    for world in World::both("lost_machine").await {
        let limit = match world.dialect {
            Dialect::Postgres => "select current_setting('tcp_keepalives_idle')::bigint",
            Dialect::MariaDb => "select @@idle_transaction_timeout",
        };
        let seconds = world.integers(limit).await[0];
        assert!((1..=300).contains(&seconds), "{limit}: {seconds}");
    }
}

#[tokio::test]
async fn a_process_that_dies_while_its_statement_waits_frees_its_mark() {
    let world = World::new(Dialect::Postgres, "lost_process").await;
    world.expect_keys(0..1).await;
    let mut holder = world.connect().await;
    holder.begin().await.unwrap();
    holder.run("update effects set handled = 1").await.unwrap();

    // A separate runtime simulates the process: shutting it down closes its connections immediately.
    let process = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let url = world.url.clone();
    process.spawn(async move {
        let mut session = Service::new(&url).await.connect().await.unwrap();
        session.begin().await.unwrap();
        let inbox = Inbox::new("billing");
        assert!(inbox.once(&mut session, &message(1, 0)).await.unwrap());
        session.run("update effects set handled = 2").await.unwrap();
    });
    let waiting =
        "select count(*) from pg_stat_activity where wait_event_type = 'Lock' and datname = 'lost_process'";
    world.wait_for(1, waiting).await;
    process.shutdown_background();

    let mut session = world.connect().await;
    session.begin().await.unwrap();
    let (inbox, message) = (Inbox::new("billing"), message(1, 0));
    let marked = timeout(TIMEOUT, inbox.once(&mut session, &message)).await;
    assert!(marked.expect("the mark is still locked").unwrap());
}
