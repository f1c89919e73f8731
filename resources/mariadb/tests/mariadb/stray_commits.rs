//! Methods of a reservation that run their own commit, as stored procedures often do.

use unanimo_harness::Log;
use unanimo_harness::mistakes::{self, EFFECT, MOVES};
use unanimo_mariadb::{Reservations, Vote};
use unanimo_participant::{Bytes, ResourceError, ResourceManager as _, Settlement};
use unanimo_sql::Dialect;

use crate::per_database::reserving_processes::ReservingProcess;
use crate::suite::holds::{HOUR, id};
use crate::support::{EXPECT_ONE_ROW, SELL, Script, Scripts, World, no, transaction, yes};

const FAIL: &str = "signal sqlstate '45000' set message_text = 'sold out'";

const NOT_CLEAN: &str = "its committed changes are not rolled back";

/// A service whose `confirm` and `cancel` both call a stored procedure.
struct Service {
    world: World,
    has_folder: bool,
    redo: Bytes,
}

impl Service {
    /// Promises the transactions 1 and 2. Also returns the process that has promised them.
    async fn start(name: &str, has_folder: bool, body: &str) -> (Self, Reservations<Scripts>) {
        let world = World::new(&format!("{name}_{has_folder}")).await;
        world.run(&define(body)).await;
        let call = vec!["call decide()".to_owned()];
        let script = Script {
            confirm: call.clone(),
            cancel: call,
            ..Script::default()
        };
        let (redo, manager) = if has_folder {
            let manager = world.reserving().await;
            yes(&manager, 1, script.bytes()).await;
            (yes(&manager, 2, script.bytes()).await, manager)
        } else {
            let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
            process.promise_operation(1, script.bytes()).await;
            process.promise_operation(2, script.bytes()).await;
            (Bytes::new(), process.manager)
        };
        (
            Self {
                world,
                has_folder,
                redo,
            },
            manager,
        )
    }

    async fn next_process(&self) -> Reservations<Scripts> {
        match self.has_folder {
            true => self.world.reserving().await,
            false => ReservingProcess::start(&self.world, "127.0.0.1:2").await.manager,
        }
    }

    /// Commits the first transaction, and aborts the second. Returns the errors.
    async fn decide(&self, manager: &Reservations<Scripts>) -> Vec<ResourceError> {
        let confirmed = manager.commit(transaction(1), self.redo.clone()).await;
        let cancelled = manager.abort(transaction(2), Some(self.redo.clone())).await;
        confirmed.err().into_iter().chain(cancelled.err()).collect()
    }

    async fn effects(&self) -> i64 {
        self.world.lamps().await.1
    }
}

fn define(body: &str) -> String {
    format!("drop procedure if exists decide; create procedure decide() begin {body}; end")
}

#[tokio::test]
async fn a_decision_that_commits_by_itself_is_not_repeated() {
    let bodies = [
        format!("{SELL}; start transaction; commit"),
        format!("{SELL}; commit; {FAIL}"),
        format!("{SELL}; commit; kill connection_id()"),
    ];
    for (number, body) in bodies.iter().enumerate() {
        for has_folder in [true, false] {
            let (service, first) = Service::start(&format!("stray_{number}"), has_folder, body).await;
            assert_eq!(service.decide(&first).await.len(), 2);
            let mut errors = service.decide(&first).await;
            let next = service.next_process().await;
            errors.extend(service.decide(&next).await);
            assert_eq!((service.effects().await, errors.len()), (2, 4), "{body}");
            for error in errors {
                assert!(error.to_string().starts_with("a promise is lost"), "{error}");
            }
            assert_eq!(next.prepared().await.unwrap().len(), 2);

            next.settle(transaction(1), Settlement::Commit).await.unwrap();
            next.settle(transaction(2), Settlement::Abort).await.unwrap();
            assert!(service.decide(&next).await.is_empty());
            assert_eq!(next.prepared().await.unwrap(), []);
            assert_eq!(service.effects().await, 2);
        }
    }
}

#[tokio::test]
async fn the_sql_in_the_error_lets_a_corrected_decision_run() {
    for has_folder in [true, false] {
        let (service, manager) = Service::start("stray_corrected", has_folder, "commit").await;
        let errors = service.decide(&manager).await;
        service.world.run(&define(SELL)).await;
        assert_eq!(service.decide(&manager).await.len(), 2);
        for error in errors {
            service
                .world
                .run(error.to_string().split('`').nth(1).unwrap())
                .await;
        }
        assert!(service.decide(&manager).await.is_empty());
        assert_eq!(service.effects().await, 2);
    }
}

#[tokio::test]
async fn a_decision_that_rolls_back_and_then_fails_is_retried() {
    for has_folder in [true, false] {
        let body = format!("{SELL}; rollback; {FAIL}");
        let (service, manager) = Service::start("stray_rollback", has_folder, &body).await;
        let errors = service.decide(&manager).await;
        assert!(
            matches!(
                errors[..],
                [
                    ResourceError::Unavailable { .. },
                    ResourceError::Unavailable { .. }
                ]
            ),
            "{errors:?}"
        );
        service.world.run(&define(SELL)).await;
        assert!(service.decide(&manager).await.is_empty());
        assert_eq!(service.effects().await, 2);
    }
}

#[tokio::test]
async fn a_reserve_that_commits_and_refuses_creates_no_hold() {
    let world = World::new("stray_hold").await;
    let holds = world.reserving().await.holds().await.unwrap();
    let sold_out = Script::new(&["start transaction", FAIL]).bytes();
    let vote = holds.hold(&id("cart"), sold_out, HOUR).await.unwrap();
    assert!(
        matches!(&vote, Vote::No { reason } if reason.contains(NOT_CLEAN)),
        "{vote:?}"
    );
    assert_eq!(world.rows::<i64>("select count(*) from unanimo_holds").await, [0]);
}

#[tokio::test]
async fn a_reserve_that_commits_is_not_retried_after_the_search_for_expired_holds() {
    let world = World::new("stray_reserve").await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let script = Script::new(&[SELL, "commit"]);
    no(&manager, 1, script.bytes()).await;
    assert_eq!(world.lamps().await.1, 1);
    assert_ne!(
        holds.hold(&id("cart"), script.bytes(), HOUR).await.unwrap(),
        Vote::Yes
    );
    assert_eq!(world.lamps().await.1, 2);
}

#[tokio::test]
async fn a_reserve_that_commits_and_then_refuses_reports_no_clean_abort_and_invites_no_retry() {
    let log = Log::of_process();
    let timeout = "signal sqlstate 'HY000' set mysql_errno = 1205";
    for has_folder in [true, false] {
        let world = World::new(&format!("stray_refusal_{has_folder}")).await;
        let manager = match has_folder {
            true => world.reserving().await,
            false => ReservingProcess::start(&world, "127.0.0.1:1").await.manager,
        };
        for (number, last) in (1..).zip([FAIL, timeout, EXPECT_ONE_ROW]) {
            let reason = no(&manager, number, Script::new(&[SELL, "commit", last]).bytes()).await;
            assert!(
                reason.contains(NOT_CLEAN) && !reason.starts_with("busy:"),
                "{reason}"
            );
            let id = transaction(number).to_string();
            assert_eq!(
                log.count(&["a reserve ended its SQL transaction", &world.name, &id]),
                1
            );
        }
        assert_eq!(world.lamps().await.1, 3);
    }
}

/// After a deadlock the server has removed the guard, whether or not the service has committed before.
#[tokio::test]
async fn a_deadlock_invites_a_retry_only_if_the_reserve_has_committed_nothing() {
    let deadlock = "signal sqlstate '40001' set mysql_errno = 1213";
    for has_folder in [true, false] {
        let world = World::new(&format!("stray_deadlock_{has_folder}")).await;
        let manager = match has_folder {
            true => world.reserving().await,
            false => ReservingProcess::start(&world, "127.0.0.1:1").await.manager,
        };
        world.run(&define("start transaction")).await;
        let mut numbers = 1..;
        let mut refuse = async |statements: &[&str]| {
            no(&manager, numbers.next().unwrap(), Script::new(statements).bytes()).await
        };
        for ending in ["begin", "call decide()", "commit and chain"] {
            let reason = refuse(&[SELL, ending, deadlock]).await;
            assert!(
                reason.contains(NOT_CLEAN) && !reason.starts_with("busy:"),
                "{reason}"
            );
            let reason = refuse(&[SELL, "rollback", deadlock]).await;
            assert!(reason.starts_with("busy:"), "{reason}");
        }
        assert_eq!(world.lamps().await.1, 3);
    }
}

#[tokio::test]
async fn the_commits_of_the_library_do_not_turn_a_deadlock_into_a_stray_commit() {
    let world = World::new("own_commits").await;
    let holds = world.reserving().await.holds().await.unwrap();
    let deadlock = Script::new(&["signal sqlstate '40001' set mysql_errno = 1213"]).bytes();
    for _ in 0..5 {
        // A renewal commits without running a method.
        let renewed = holds.hold(&id("kept"), Script::new(&[SELL]).bytes(), HOUR).await;
        assert_eq!(renewed.unwrap(), Vote::Yes);
        let vote = holds.hold(&id("cart"), deadlock.clone(), HOUR).await.unwrap();
        assert!(
            matches!(&vote, Vote::No { reason } if reason.starts_with("busy:")),
            "{vote:?}"
        );
    }
}

#[tokio::test]
async fn nothing_is_written_after_a_stray_end_and_the_end_is_reported() {
    for (number, ending) in mistakes::endings(Dialect::MariaDb).iter().enumerate() {
        let world = World::new(&format!("stray_ending_{number}")).await;
        world.run(&mistakes::set_up(Dialect::MariaDb, &world.name)).await;
        let ends = Script::new(&[&[EFFECT], ending.statements].concat()).ignoring_errors();
        let assert_moves = async |calls: u8| {
            assert_eq!(
                world.rows::<u8>(MOVES).await,
                [calls * u8::from(ending.commits)],
                "{:?}",
                ending.statements
            );
        };
        let manager = world.reserving().await;
        let reason = no(&manager, 1, ends.bytes()).await;
        assert!(reason.contains(NOT_CLEAN), "{reason}");
        assert_moves(1).await;

        let vote = manager
            .holds()
            .await
            .unwrap()
            .hold(&id("cart"), ends.bytes(), HOUR)
            .await
            .unwrap();
        assert!(
            matches!(&vote, Vote::No { reason } if reason.contains(NOT_CLEAN)),
            "{vote:?}"
        );
        assert_moves(2).await;

        let in_confirm = Script {
            confirm: ends.reserve,
            ignores_errors: true,
            ..Script::default()
        };
        let redo = yes(&manager, 2, in_confirm.bytes()).await;
        let error = manager.commit(transaction(2), redo).await.unwrap_err();
        assert!(error.to_string().starts_with("a promise is lost"), "{error}");
        assert_moves(3).await;
    }
}
