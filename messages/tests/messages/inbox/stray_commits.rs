//! Handlers that commit the mark of a message before all its effects, as a stored procedure with its own
//! transaction does.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use unanimo_harness::Log;
use unanimo_messages::{
    BoxError, Connection as _, Consumer, ConsumerOptions, Database as _, Dialect, Inbox, Message,
};
use unanimo_service_database::world::{World, message};

use super::broker::Broker;
use super::consumers::{quick, until_empty};

const EFFECT: &str = "update effects set handled = handled + 1";
const STATE: &str = "select handled, (select count(*) from unanimo_blocked_keys where error like '%partly committed%') from effects";

/// Consumes one message. The handler runs `first` at its first attempt, and [`EFFECT`] at later ones. Returns
/// the number of warnings.
async fn consume(world: &World, name: &str, attempts: u32, first: &'static [&str]) -> usize {
    Log::of_process();
    let (broker, inbox) = (Broker::default(), Inbox::new(name));
    broker.send([message(1, 0)]);
    let (database, marks, is_first) = (
        world.database.clone(),
        inbox.clone(),
        Arc::new(AtomicBool::new(true)),
    );
    let handler = async move |message: Message| -> Result<(), BoxError> {
        let mut session = database.connect().await?;
        session.begin().await?;
        if marks.once(&mut session, &message).await? {
            let statements = if is_first.swap(false, Ordering::Relaxed) {
                first
            } else {
                &[EFFECT]
            };
            session.run(&statements.join("; ")).await?;
        }
        session.commit().await
    };
    let consumer = Consumer::new(inbox, broker.subscribe(), world.database.clone());
    let running = tokio::spawn(
        consumer
            .options(ConsumerOptions { attempts, ..quick() })
            .run(handler, pending()),
    );
    until_empty(&broker).await;
    running.abort();
    Log::of_process().count(&["marked as handled", &format!("consumer={name} ")])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_needs_an_operator_only_if_its_mark_is_committed_and_effects_are_rolled_back() {
    let world = World::new(Dialect::MariaDb, "stray_commits").await;
    world.expect_keys(0..1).await;
    consume(
        &world,
        "commits_all",
        10,
        &["start transaction", EFFECT, "commit"],
    )
    .await;
    assert_eq!(world.integers(STATE).await, [1, 0]);
    consume(&world, "ignores_deadlock", 10, &["rollback", EFFECT]).await;
    assert_eq!(world.integers(STATE).await, [2, 0]);
    consume(&world, "commits_part", 10, &["commit", EFFECT]).await;
    assert_eq!(world.integers(STATE).await, [2, 1]);

    let fail_once = "create database counters; create table counters.stores (number serial) engine = MyISAM; \
         create trigger fail_once before insert on unanimo_dead_letters for each row begin insert into counters.stores values (); \
         if last_insert_id() = 1 then signal sqlstate '45000'; end if; end";
    world.run(fail_once).await;
    consume(&world, "not_stored", 10, &["commit", EFFECT]).await;
    assert_eq!(world.integers(STATE).await, [2, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_of_a_handler_is_logged_if_its_message_is_marked_nevertheless() {
    const FAIL: &str = "select from_nowhere";
    for world in World::both("stray_failures").await {
        for attempts in [1, 10] {
            let name = format!("marked_{attempts}_{:?}", world.dialect);
            assert_eq!(consume(&world, &name, attempts, &["commit", FAIL]).await, 1);
            assert_eq!(Log::of_process().count(&[&name, "from_nowhere"]), 1);
        }
        assert_eq!(consume(&world, "unmarked", 10, &[FAIL]).await, 0);
    }
}
