//! Shows how naive code loses commits on MariaDB, and that this library does not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join;
use tokio::sync::Barrier;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{self, Conn, Pool};
use unanimo_mariadb::{BoxError, Reservation, Sql, Vote};
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager};

use crate::dialect::{numbers, open, open_preparing};
use crate::support::{
    CANCEL, CANCEL_THEN, EXPECT_ONE_ROW, LOSE_CONNECTION, READ_PART_OF, Script, Scripts, TIMEOUT,
    Transparent, World, abort, commit, lose_connection, no, take_lamp, transaction, vote, yes,
};

const TAKE: &str = "update stock set free = free - 1 where item = 'lamp'";

async fn error_code(connection: &mut Conn, statement: &str) -> Option<u16> {
    match connection.query_drop(statement).await {
        Ok(()) => None,
        Err(mysql_async::Error::Server(error)) => Some(error.code),
        Err(error) => panic!("{error}"),
    }
}

/// The driver's pool resets each returned connection.
#[tokio::test]
async fn a_pool_that_resets_the_preparing_connection_loses_the_commit() {
    let world = World::on_mariadb("naive").await;
    let pool = Pool::new(format!("{}?pool_min=1&pool_max=1", world.url).as_str());
    let mut preparing = pool.get_conn().await.unwrap();
    let (branch, number) = ("'naive'", preparing.id());
    let prepare = format!("xa start {branch}; {TAKE}; xa end {branch}; xa prepare {branch}");
    preparing.query_drop(prepare).await.unwrap();
    drop(preparing);
    // The pool returns the same connection after a reset.
    let again = pool.get_conn().await.unwrap();
    assert_eq!(again.id(), number);
    let mut other = world.connect().await;
    assert_eq!(error_code(&mut other, &format!("xa commit {branch}")).await, None);
    assert_eq!(
        world.lamps().await,
        (20, 0),
        "expected XA COMMIT to have no effect"
    );
    other
        .query_drop("set innodb_lock_wait_timeout = 0")
        .await
        .unwrap();
    assert_eq!(
        error_code(&mut other, TAKE).await,
        Some(1205),
        "the row must stay locked"
    );
    drop(again);
    pool.disconnect().await.unwrap();

    // The same sequence with this library: another run commits the branch.
    let world = World::on_mariadb("not_naive").await;
    let redo = yes(&world.preparing().await, 1, take_lamp()).await;
    commit(&world.preparing().await, 1, redo).await;
    assert_eq!(world.lamps().await, (19, 0));
    world
        .run(&format!("set innodb_lock_wait_timeout = 0; {TAKE}"))
        .await;
}

/// A reset performs only the first of the two steps by which the server detaches a branch from a closed
/// connection. So a reset simulates a server that stalls between the steps.
#[tokio::test]
async fn a_decision_takes_effect_after_a_stall_while_the_server_detaches_the_branch() {
    let decide = async |name: &str, commits: bool| {
        let world = World::on_mariadb(name).await;
        let manager = world.preparing().await;
        let (tx, redo) = (transaction(1), Bytes::from_static(&[2, 0, 0, 0, 7]));
        let branch = format!("'{tx}/00000007','test/{name}/{name}'");
        let mark =
            format!("insert into unanimo_branches values ('test/{name}', '{tx}', '00000007', null, 1)");
        let prepare = format!("xa start {branch}; {TAKE}; {mark}; xa end {branch}; xa prepare {branch}");
        let mut stalled = world.connect().await;
        stalled.query_drop(prepare).await.unwrap();
        assert!(stalled.reset().await.unwrap());
        assert_eq!(manager.prepared().await.unwrap(), [tx]);
        let decided = match commits {
            true => manager.commit(tx, redo.clone()).await.map(drop),
            false => manager.abort(tx, Some(redo.clone())).await,
        };
        let is_unavailable = matches!(decided, Err(ResourceError::Unavailable { .. }));
        assert!(is_unavailable, "{decided:?}");
        stalled.disconnect().await.unwrap();
        match commits {
            true => commit(&manager, 1, redo).await,
            false => abort(&manager, 1, Some(redo)).await,
        }
        assert_eq!(world.lamps().await, (20 - i64::from(commits), 0));
        // Succeeds only if the row is unlocked.
        let take = format!("set innodb_lock_wait_timeout = 0; {TAKE}");
        world.run(&take).await;
    };
    let both = join(decide("stalled_commit", true), decide("stalled_abort", false));
    tokio::time::timeout(TIMEOUT, both).await.unwrap();
}

#[tokio::test]
async fn xaer_nota_does_not_prove_that_a_branch_is_gone() {
    let world = World::on_mariadb("nota").await;
    let mut preparing = world.connect().await;
    let prepare = format!("xa start 'nota'; {TAKE}; xa end 'nota'; xa prepare 'nota'");
    preparing.query_drop(prepare).await.unwrap();
    let mut other = world.connect().await;
    for verb in ["commit", "rollback"] {
        assert_eq!(
            error_code(&mut other, &format!("xa {verb} 'nota'")).await,
            Some(1397)
        );
    }
    let listed: Vec<(i64, i64, i64, String)> = other.query("xa recover").await.unwrap();
    assert!(listed.iter().any(|(.., id)| id == "nota"));
    preparing.query_drop("xa rollback 'nota'").await.unwrap();

    // This library commits although connections of an earlier run are still open.
    let earlier = world.preparing().await;
    let (first, second) = (
        yes(&earlier, 1, take_lamp()).await,
        Script::new(&["insert into sold values ('lamp')"]).bytes(),
    );
    yes(&earlier, 2, second).await;
    let manager = world.preparing().await;
    commit(&manager, 1, first).await;
    abort(&manager, 2, None).await;
    assert_eq!(world.lamps().await, (19, 0));
    drop(earlier);
}

/// Runs two operations that deadlock on one server.
async fn deadlock<M: ResourceManager + Clone>(manager: &M, ignores_errors: bool) -> [Preparation; 2] {
    let operation = |items: [&str; 2]| {
        let update = |item| format!("update stock set free = free - 1 where item = '{item}'");
        serde_json::to_vec(&(items.map(update), ignores_errors)).unwrap()
    };
    let call = |number, items| {
        let (manager, operation) = (manager.clone(), Bytes::from(operation(items)));
        tokio::spawn(async move { vote(&manager, number, operation).await })
    };
    let one = call(1, ["lamp", "sofa"]);
    let other = call(2, ["sofa", "lamp"]);
    [one.await.unwrap(), other.await.unwrap()]
}

/// Changes one row, waits until the other operation has done the same, and changes the other row.
async fn update_both_rows(sql: &mut Sql, operation: &[u8], both: &Barrier) -> Result<Vote, BoxError> {
    let ([first, second], ignores_errors): ([String; 2], bool) = serde_json::from_slice(operation)?;
    sql.query_drop(first).await?;
    both.wait().await;
    let done = sql.query_drop(second).await;
    if ignores_errors {
        // After the deadlock the server either begins a new transaction with this statement, or refuses it.
        let _ = sql.query_drop("insert into sold values ('lamp')").await;
        return Ok(Vote::Yes);
    }
    done?;
    Ok(Vote::Yes)
}

struct DeadlockingReservation(Barrier);

impl unanimo_mariadb::Reservation for DeadlockingReservation {
    type Operation = serde_json::Value;

    async fn reserve(&self, sql: &mut Sql, operation: &serde_json::Value) -> Result<Vote, BoxError> {
        update_both_rows(sql, &serde_json::to_vec(operation)?, &self.0).await
    }

    async fn confirm(&self, _: &mut Sql, _: &serde_json::Value) -> Result<(), BoxError> {
        Ok(())
    }

    async fn cancel(&self, _: &mut Sql, _: &serde_json::Value) -> Result<(), BoxError> {
        Ok(())
    }
}

#[tokio::test]
async fn a_deadlock_victim_votes_no_even_if_it_ignores_the_error() {
    for ignores_errors in [false, true] {
        let world = World::new(&format!("deadlock_{ignores_errors}")).await;
        let server = open(world.options()).await;
        let reserving = server.reservation(DeadlockingReservation(Barrier::new(2)));
        let reserved = deadlock(&reserving, ignores_errors).await;
        check(&reserved, ignores_errors);
        // Only the successful reservation has changed the tables.
        let changed = "select free from stock union all select count(*) from sold";
        let sold = i64::from(ignores_errors);
        assert_eq!(world.rows::<i64>(changed).await, [19, 19, sold]);

        let world = World::new(&format!("xa_deadlock_{ignores_errors}")).await;
        let both = Arc::new(Barrier::new(2));
        let xa = open_preparing(world.options()).await;
        let xa = xa.operation_bytes(move |mut sql: Sql, operation: Bytes| {
            let both = Arc::clone(&both);
            async move { update_both_rows(&mut sql, &operation, &both).await }
        });
        check(&deadlock(&xa, ignores_errors).await, ignores_errors);
        assert_eq!(world.rows::<i64>(changed).await, [20, 20, 0]);
        assert_eq!(xa.prepared().await.unwrap().len(), 1);
    }
}

fn check(votes: &[Preparation; 2], ignores_errors: bool) {
    let expected = match ignores_errors {
        false => "busy: Deadlock found",
        true => "continued after a deadlock",
    };
    let refused = votes
        .iter()
        .filter(|vote| matches!(vote, Preparation::NoWith(reason) if reason.contains(expected)));
    let promised = votes
        .iter()
        .filter(|vote| matches!(vote, Preparation::Yes { .. }));
    assert_eq!((refused.count(), promised.count()), (1, 1), "{votes:?}");
}

/// The vote on an operation that reads a row, and changes it after another transaction has changed it.
async fn change_after_another(world: &World, manager: &impl ResourceManager) -> Preparation {
    let name = &world.name;
    let wait = format!("do get_lock('{name}', 60)");
    let mut other = world.connect().await;
    other.query_drop(wait.as_str()).await.unwrap();
    let isolate = "set innodb_snapshot_isolation = on";
    let operation = Script::new(&[isolate, "select free from stock", &wait, TAKE]).bytes();
    let change = async {
        let waits = format!(
            "select count(*) from information_schema.processlist where db = '{name}' and state = 'User lock'"
        );
        world.wait_until(&waits).await;
        let change = format!("{TAKE}; do release_lock('{name}')");
        other.query_drop(change).await.unwrap();
    };
    join(vote(manager, 1, operation), change).await.0
}

#[tokio::test]
async fn a_snapshot_isolation_conflict_is_a_retryable_no() {
    let world = World::on_mariadb("changed").await;
    let reserved = change_after_another(&world, &world.reserving().await).await;
    let world = World::on_mariadb("xa_changed").await;
    let prepared = change_after_another(&world, &world.preparing().await).await;
    for vote in [reserved, prepared] {
        let is_retryable_conflict = |reason: &str| reason.starts_with("busy:") && reason.contains("1020");
        assert!(
            matches!(&vote, Preparation::NoWith(reason) if is_retryable_conflict(reason)),
            "{vote:?}"
        );
    }
}

/// The driver gives the reply of a cancelled statement to the next one, and all later replies on that
/// connection lag too.
#[tokio::test]
async fn a_cancelled_statement_prevents_a_yes_vote_and_its_connection_is_not_reused() {
    async fn check(world: &World, manager: impl ResourceManager) {
        let scripts: [&[&str]; 5] = [
            &[TAKE, &format!("{CANCEL_THEN}do 1")],
            &[TAKE, &format!("{CANCEL_THEN}do missing")],
            &[TAKE, CANCEL],
            &[TAKE, CANCEL, "do 1"],
            &["do 1", CANCEL, EXPECT_ONE_ROW],
        ];
        for (number, script) in (1..).step_by(2).zip(scripts) {
            let mut operation = Script::new(script);
            // The server may have committed the reservation before the library reads the wrong reply.
            operation.cancel = vec!["update stock set free = free + 1 where item = 'lamp'".to_owned()];
            let voted = manager.prepare(transaction(number), operation.bytes()).await;
            let voted = match voted {
                Ok(Preparation::Yes { redo }) => manager.vote(transaction(number), redo).await,
                refused => refused,
            };
            assert!(!matches!(voted, Ok(Preparation::Yes { .. })), "{script:?}");
            abort(&manager, number, None).await;
            let redo = yes(&manager, number + 1, Script::new(&[TAKE, EXPECT_ONE_ROW]).bytes()).await;
            commit(&manager, number + 1, redo).await;
        }
        assert_eq!(world.lamps().await, (15, 0));
    }
    let reserving = World::new("cancelled_reserve").await;
    check(&reserving, reserving.reserving().await).await;
    let xa = World::new("cancelled_xa").await;
    check(&xa, xa.preparing().await).await;
}

#[tokio::test]
async fn a_lagging_confirm_is_applied_once_and_its_connection_is_not_reused() {
    /// Runs scripts. Once the flag is set, the next `confirm` cancels a statement, so that the connection's
    /// replies lag by one.
    struct LaggingReservation(Arc<AtomicBool>);

    impl Reservation for LaggingReservation {
        type Operation = Script;

        async fn reserve(&self, sql: &mut Sql, script: &Script) -> Result<Vote, BoxError> {
            Scripts.reserve(sql, script).await
        }

        async fn confirm(&self, sql: &mut Sql, script: &Script) -> Result<(), BoxError> {
            let mut script = script.clone();
            if self.0.swap(false, Ordering::Relaxed) {
                script.confirm.push(format!("{CANCEL_THEN}do 1"));
            }
            Scripts.confirm(sql, &script).await
        }

        async fn cancel(&self, sql: &mut Sql, script: &Script) -> Result<(), BoxError> {
            Scripts.cancel(sql, script).await
        }
    }

    let world = World::new("cancelled_confirm").await;
    let mut options = world.options();
    options.finishing_connections = 1;
    let is_armed = Arc::new(AtomicBool::new(false));
    let database = open(options.clone()).await;
    let manager = database.reservation(LaggingReservation(Arc::clone(&is_armed)));
    // The first round prepares the library's statements, and in the second round the replies lag.
    for (number, lags) in [(1, false), (3, true)] {
        let redo = yes(&manager, number, take_lamp()).await;
        is_armed.store(lags, Ordering::Relaxed);
        commit(&manager, number, redo).await;
        let redo = yes(&manager, number + 1, take_lamp()).await;
        abort(&manager, number + 1, Some(redo)).await;
    }
    assert_eq!(world.lamps().await, (18, 2));
}

#[tokio::test]
async fn an_ordinary_commit_needs_no_echo() {
    let world = World::on_mariadb("no_echo").await;
    let mut options = world.options();
    (options.connections, options.finishing_connections) = (1, 1);
    let manager = world.reserving_with(options).await;
    let count = "insert into sold select concat(connection_id(), ' ', variable_value) from information_schema.session_status \
                 where variable_name = 'Com_select'";
    let mut script = Script::new(&[count]);
    script.confirm = script.reserve.clone();
    for number in 1..=5 {
        let redo = yes(&manager, number, script.bytes()).await;
        commit(&manager, number, redo).await;
    }
    // An echo after each commit would make all ten rows differ. The periodic sweep adds a few queries, too.
    let counts: Vec<String> = world.rows("select distinct * from sold").await;
    assert!(counts.len() < 7, "{counts:?}");
}

#[tokio::test]
async fn errors_are_classified_behind_a_transparent_wrapper() {
    let world = World::new("transparent").await;
    let manager = open_preparing(world.options()).await;
    let manager = manager.operation_bytes(async |mut sql: Sql, statement: Bytes| {
        let done = match statement == LOSE_CONNECTION {
            true => lose_connection(&mut sql).await,
            false => sql.query_drop(&statement[..]).await,
        };
        done.map_err(|error| Transparent(error.into()))?;
        Ok(Vote::Yes)
    });
    let signal = |code| {
        Bytes::from(format!(
            "signal sqlstate '45000' set mysql_errno = {code}, message_text = 'text'"
        ))
    };
    assert_eq!(no(&manager, 1, signal(1205)).await, "busy: text (1205)");
    assert_eq!(no(&manager, 2, signal(1062)).await, "text (1062)");
    let lost = manager.prepare(transaction(3), LOSE_CONNECTION.into()).await;
    assert!(matches!(lost, Err(ResourceError::Unavailable { .. })), "{lost:?}");
}

#[tokio::test]
async fn a_table_that_is_rebuilt_during_an_operation_causes_a_retryable_no() {
    let world = World::new("rebuilt").await;
    let (manager, mut migration) = (world.reserving().await, world.connect().await);
    migration.query_drop("do get_lock('rebuilt', 0)").await.unwrap();
    let pause = "do get_lock('rebuilt', 60), release_lock('rebuilt')";
    let operation = Script::new(&["select * from sold", pause, "select * from stock", TAKE]).bytes();
    let migrating = async {
        let is_paused = "select count(*) from information_schema.processlist where db = database() and state = 'User lock'";
        world.wait_until(is_paused).await;
        let rebuild = "optimize table stock; do release_lock('rebuilt')";
        migration.query_drop(rebuild).await.unwrap();
    };
    let (reason, ()) = join(no(&manager, 1, operation.clone()), migrating).await;
    assert!(reason.starts_with("busy:") && reason.contains("1412"), "{reason}");
    yes(&manager, 2, operation).await;
}

/// The library's own statements give the codes 1048 and 1305 another meaning.
#[tokio::test]
async fn an_error_in_an_unread_result_is_the_reason_of_a_no() {
    async fn check(world: &World, manager: impl ResourceManager) {
        let script = async |rows: usize, last: &str| {
            let body = format!("begin select seq from {}; {last}; end", numbers(rows));
            world
                .run(&format!(
                    "drop procedure if exists work; create procedure work() {body}"
                ))
                .await;
            Script::new(&[TAKE, &format!("{READ_PART_OF}call work()")]).bytes()
        };
        // After a single row the driver reads the error ahead.
        for rows in [1, 5] {
            for (failing, code) in [
                ("insert into sold values (null)", "(1048)"),
                ("call missing()", "(1305)"),
            ] {
                let reason = no(&manager, 1, script(rows, failing).await).await;
                assert!(reason.ends_with(code), "{rows}: {reason}");
            }
        }
        let redo = yes(&manager, 2, script(5, "do 0").await).await;
        commit(&manager, 2, redo).await;
        assert_eq!(world.lamps().await, (19, 0));
    }
    let reserving = World::new("unread_reserve").await;
    check(&reserving, reserving.reserving().await).await;
    let xa = World::new("unread_xa").await;
    check(&xa, xa.preparing().await).await;
}
