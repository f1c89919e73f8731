//! The marks of an inbox, in all kinds of transactions.

use std::time::{Duration, SystemTime};

use mysql_async::prelude::Queryable as _;
use unanimo_harness::retry_until_ok;
use unanimo_messages::{Connection as _, Dialect, Inbox, Message, Sql as _};
use unanimo_service_database::session::Session;
use unanimo_service_database::world::{World, dated_message, message};

pub(super) async fn deliver(inbox: &Inbox, session: &mut Session, message: &Message) -> bool {
    session.begin().await.unwrap();
    let is_new = inbox.once(session, message).await.unwrap();
    session.commit().await.unwrap();
    is_new
}

/// Deletes expired marks. Retries while MariaDB's purge locks the tables, which may take longer than the
/// clean-up's lock timeout.
async fn clean_up(inbox: &Inbox, session: &mut Session) -> usize {
    retry_until_ok("the clean-up", async || inbox.clean_up(session).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_new_until_its_effects_are_committed() {
    for world in World::both("marks").await {
        let (billing, shipping) = (Inbox::new("billing"), Inbox::new("shipping"));
        let mut session = world.connect().await;
        let day = Duration::from_secs(24 * 60 * 60);
        let mut old = message(2, 1);
        old.time -= 100 * day;
        let mut without_time = message(3, 1);
        without_time.time = SystemTime::UNIX_EPOCH;
        let mut from_the_future = message(4, 1);
        from_the_future.time += 5 * day;
        for message in [message(1, 1), old, without_time, from_the_future] {
            session.begin().await.unwrap();
            assert!(billing.once(&mut session, &message).await.unwrap());
            session.run("rollback").await.unwrap();
            assert!(deliver(&billing, &mut session, &message).await, "rolled back");
            assert!(!deliver(&billing, &mut session, &message).await);
            assert!(!deliver(&billing, &mut session, &message).await);
            assert!(deliver(&shipping, &mut session, &message).await);
        }
        // These texts are equal for some collations.
        for id in ["a", "A", "a ", "ä"] {
            let message = Message {
                id: id.to_owned(),
                ..message(0, 1)
            };
            assert!(deliver(&billing, &mut session, &message).await, "{id:?}");
        }
    }
}

/// A character set may lack the characters in which two ids differ.
#[tokio::test(flavor = "multi_thread")]
async fn ids_stay_distinct_in_any_session_character_set() {
    let (world, inbox) = (
        World::new(Dialect::MariaDb, "character_sets").await,
        Inbox::new("billing"),
    );
    let (mut session, mut other) = (world.connect().await, world.connect().await);
    let latin = "set collation_connection = latin1_swedish_ci";
    session.run(latin).await.unwrap();
    for id in ["木", "安"] {
        let message = Message {
            id: id.to_owned(),
            ..message(0, 1)
        };
        assert!(deliver(&inbox, &mut session, &message).await, "{id}");
        assert!(!deliver(&inbox, &mut other, &message).await, "{id}");
    }
}

/// A handler may ignore the error of a statement. If the commit returned no error either, the consumer would
/// acknowledge a message whose effects were rolled back.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_rolls_back_returns_an_error() {
    for world in World::both("ignored_errors").await {
        let inbox = Inbox::new("billing");
        let mut session = world.connect().await;
        session.begin().await.unwrap();
        assert!(inbox.once(&mut session, &message(1, 1)).await.unwrap());
        assert!(
            session
                .execute("insert into nothing values (1)", &[])
                .await
                .is_err()
        );
        assert!(session.commit().await.is_err(), "{:?}", world.dialect);
        let mut session = world.connect().await;
        assert!(deliver(&inbox, &mut session, &message(1, 1)).await);
    }
}

/// Simulates a deadlock: the server rolls back and returns an error, and the handler, which uses the driver's
/// connection directly, ignores it.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_after_a_rollback_by_the_server_returns_an_error() {
    let world = World::new(Dialect::MariaDb, "ignored_deadlocks").await;
    let (inbox, mut session) = (Inbox::new("billing"), world.connect().await);
    for continues in [false, true] {
        session.begin().await.unwrap();
        assert!(inbox.once(&mut session, &message(1, 1)).await.unwrap());
        session.run("rollback").await.unwrap();
        assert!(session.run("insert into nothing values (1)").await.is_err());
        if continues {
            session.run("do 0").await.unwrap();
        }
        assert!(session.commit().await.is_err(), "{continues}");
    }
    assert!(deliver(&inbox, &mut session, &message(1, 1)).await);
}

/// If these statements were committed, the retry of the message would repeat their effects.
#[tokio::test(flavor = "multi_thread")]
async fn statements_after_a_rollback_by_the_server_are_not_committed() {
    const MOVES: &str = "select count(*), cast(sum(amount) as signed) from moves";
    let world = World::new(Dialect::MariaDb, "after_deadlocks").await;
    world.run("create table moves (amount bigint not null)").await;
    let mut session = world.connect().await;
    session.begin().await.unwrap();
    // MariaDB rolls back like this after a deadlock.
    session.run("rollback").await.unwrap();
    session.run("insert into moves values (100)").await.unwrap();
    let error = session.commit().await.unwrap_err().to_string();
    assert!(error.contains("ended before its commit"), "{error}");

    // Each end of a transaction restores autocommit.
    session.run("insert into moves values (1)").await.unwrap();
    assert_eq!(world.integers(MOVES).await, [1, 1]);
    session.begin().await.unwrap();
    session.rollback().await.unwrap();
    session.run("insert into moves values (1)").await.unwrap();
    assert_eq!(world.integers(MOVES).await, [2, 2]);
    session.begin().await.unwrap();
    session.run("rollback").await.unwrap();
    session.begin().await.unwrap();
    session.commit().await.unwrap();
    session.run("insert into moves values (1)").await.unwrap();
    assert_eq!(world.integers(MOVES).await, [3, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_directly_after_the_preparation_of_a_statement_succeeds() {
    let world = World::new(Dialect::MariaDb, "prepared_last").await;
    let Session::MariaDb(mut connection) = world.connect().await else {
        panic!("expected a MariaDB session");
    };
    connection.begin().await.unwrap();
    mysql_async::Conn::prep(&mut connection, "select ?")
        .await
        .unwrap();
    connection.commit().await.unwrap();
}

/// How a first delivery ends, and whether the second delivery finds the message new.
const ENDS: [(End, bool); 4] = [
    (End::Commit, false),
    (End::Rollback, true),
    (End::CommitPrepared, false),
    (End::RollbackPrepared, true),
];

#[derive(Clone, Copy, Debug)]
enum End {
    Commit,
    Rollback,
    CommitPrepared,
    RollbackPrepared,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_delivery_waits_for_the_end_of_the_first() {
    for world in World::both("in_doubt").await {
        let inbox = Inbox::new("billing");
        for (number, (end, is_still_new)) in (1..).zip(ENDS) {
            let is_prepared = matches!(end, End::CommitPrepared | End::RollbackPrepared);
            let (begin, prepare, ends) = match world.dialect {
                Dialect::Postgres => (
                    "begin",
                    "prepare transaction 'one'",
                    ["commit prepared 'one'", "rollback prepared 'one'"],
                ),
                Dialect::MariaDb => (
                    "xa start 'one'",
                    "xa end 'one'; xa prepare 'one'",
                    ["xa commit 'one'", "xa rollback 'one'"],
                ),
            };
            let mut first = world.connect().await;
            let message = message(number, 1);
            first
                .run(if is_prepared { begin } else { "begin" })
                .await
                .unwrap();
            assert!(inbox.once(&mut first, &message).await.unwrap());
            if is_prepared {
                first.run(prepare).await.unwrap();
            }
            let (mut second, second_inbox) = (world.connect().await, inbox.clone());
            let second = tokio::spawn(async move { deliver(&second_inbox, &mut second, &message).await });
            let waiting = match world.dialect {
                Dialect::Postgres => {
                    "select count(*) from pg_stat_activity where wait_event_type = 'Lock' and datname = 'in_doubt'"
                }
                // InnoDB's information tables are refreshed only if they were not read for 100 ms.
                Dialect::MariaDb => {
                    "select count(*) from information_schema.processlist \
                     where db = 'in_doubt' and info like 'insert%' and /*M! time_ms > 100 */ /*!80000 time > 1 */"
                }
            };
            world.wait_for(1, waiting).await;
            assert!(!second.is_finished());
            let statement = match end {
                End::Commit => "commit",
                End::Rollback => "rollback",
                End::CommitPrepared => ends[0],
                End::RollbackPrepared => ends[1],
            };
            first.run(statement).await.unwrap();
            assert_eq!(second.await.unwrap(), is_still_new, "{:?} {end:?}", world.dialect);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_marks_are_forgotten_during_concurrent_writes() {
    for world in World::both("clean_up").await {
        let inbox = Inbox::new("billing");
        let mut session = world.connect().await;
        let recent = [1, 3].map(|number| dated_message(number, 1, 0));
        assert!(deliver(&inbox, &mut session, &recent[0]).await);
        // The message has a mark in an expired table, and one in a current table.
        let mut old = message(2, 1);
        old.time -= Duration::from_secs(12 * 24 * 60 * 60);
        assert!(deliver(&inbox, &mut session, &old).await);

        let mut writer = world.connect().await;
        writer.begin().await.unwrap();
        assert!(inbox.once(&mut writer, &recent[1]).await.unwrap());
        assert_ne!(clean_up(&inbox, &mut session).await, 0);
        assert_eq!(clean_up(&inbox, &mut session).await, 0);
        writer.commit().await.unwrap();
        for message in &recent {
            assert!(!deliver(&inbox, &mut session, message).await);
        }
        assert!(!deliver(&inbox, &mut session, &old).await, "handled today");

        // The last delivery has stored another mark. While its table is locked, the clean-up fails after a
        // short wait, and the next one truncates the table.
        let mut reader = world.connect().await;
        reader.begin().await.unwrap();
        assert!(!inbox.once(&mut reader, &old).await.unwrap());
        let error = inbox.clean_up(&mut session).await.unwrap_err().to_string();
        assert!(error.contains("cannot empty unanimo_inbox_"), "{error}");
        reader.commit().await.unwrap();
        assert_ne!(clean_up(&inbox, &mut session).await, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_date_at_the_server_deletes_no_marks() {
    let world = World::new(Dialect::MariaDb, "wrong_date").await;
    let (inbox, sent, mut session) = (Inbox::new("billing"), message(1, 1), world.connect().await);
    assert!(deliver(&inbox, &mut session, &sent).await);
    for days in [15, -25] {
        let set_clock = format!("set timestamp = unix_timestamp(sysdate() + interval {days} day)");
        session.run(&set_clock).await.unwrap();
        let cleaned = inbox.clean_up(&mut session).await;
        assert!(!deliver(&inbox, &mut session, &sent).await, "{days} days");
        let error = cleaned.unwrap_err().to_string();
        assert!(
            error.contains("clocks of the database server and this host"),
            "{error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn marks_are_kept_for_the_consumer_with_the_longest_window() {
    for world in World::both("windows").await {
        let (billing, shipping) = (Inbox::new("billing"), Inbox::new("shipping").window(14));
        let mut session = world.connect().await;
        let mut old = message(1, 1);
        old.time -= Duration::from_secs(12 * 24 * 60 * 60);
        assert!(deliver(&shipping, &mut session, &old).await);
        assert_eq!(shipping.clean_up(&mut session).await.unwrap(), 0);
        assert_eq!(billing.clean_up(&mut session).await.unwrap(), 0);
        // Simulates a month in which `shipping` has not run.
        let gone = "update unanimo_inbox_windows set last_day = last_day - 30 where days = 14";
        session.run(gone).await.unwrap();
        assert_ne!(clean_up(&billing, &mut session).await, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mark_makes_the_commit_of_its_transaction_synchronous() {
    let world = World::new(Dialect::Postgres, "flushed_marks").await;
    let (inbox, sent) = (Inbox::new("billing"), message(1, 0));
    let mut session = world.connect().await;
    session.run("set synchronous_commit = off").await.unwrap();
    let setting = "select current_setting('synchronous_commit')";
    for is_new in [true, false] {
        session.begin().await.unwrap();
        assert_eq!(inbox.once(&mut session, &sent).await.unwrap(), is_new);
        let rows = session.query(setting, &[]).await.unwrap();
        assert_eq!(rows[0].text(0).as_deref(), Some("on"));
        session.commit().await.unwrap();
    }
}
