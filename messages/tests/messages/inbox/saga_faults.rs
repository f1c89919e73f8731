//! Sagas with hanging steps, lost replies, refused messages, locked rows, lost commands and deadlocks.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use unanimo_harness::{Log, wait_until};
use unanimo_messages::saga::{CallKeys, Progress, Saga, Sagas, Status, Step};
use unanimo_messages::{
    BoxError, Connection as _, ConsumerOptions, DeadLetters, Dialect, Event, MAX_PAYLOAD, Outbox,
};
use unanimo_service_database::world::World;

use super::consumers::quick;
use super::crashing_database::CrashingSession;
use super::sagas::{Checkout, Order, Shop, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn a_step_that_cannot_end_is_compensated_at_its_deadline() {
    const ORDERS: [&str; 3] = ["hangs", "panics", "grows"];
    for shop in Shop::both("saga_given_up").await {
        let charge = async |keys: CallKeys, order: &mut Order| -> Result<Progress, BoxError> {
            match keys.step.rsplit('/').next() {
                Some("hangs") => pending().await,
                Some("panics") => panic!("injected panic"),
                // Exceeds the maximum size of a state.
                _ => order.log.push("x".repeat(MAX_PAYLOAD)),
            }
            Ok(Progress::Done)
        };
        let refund = async |_: CallKeys, order: &mut Order| -> Result<Progress, BoxError> {
            order.log.push("refund".to_owned());
            Ok(Progress::Done)
        };
        let charge = Step::call("charge", charge).compensate_by_call(refund);
        let saga: Checkout = Saga::new("charges").step(charge.within(Duration::from_secs(1)));
        let (saga, sagas) = (Arc::new(saga), shop.sagas("charges"));
        let options = ConsumerOptions {
            handler_timeout: Duration::from_secs(1),
            ..quick()
        };
        let process = shop.run(&saga, "charges", shop.database(), options);
        for id in ORDERS {
            assert!(shop.begin(&saga, id).await);
        }
        for id in ORDERS {
            let log = wait_for(&sagas, id, Status::Compensated).await;
            assert_eq!(log, ["refund"], "{id}");
        }
        process.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_whose_message_fails_times_out() {
    let shop = Shop::start(World::new(Dialect::Postgres, "saga_refused_message").await).await;
    shop.world
        .run("alter table unanimo_outbox add check (aggregatetype <> 'refused')")
        .await;
    let announce = async |sql: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
        Outbox::new("refused").send(sql, REFUSED).await?;
        Ok(Progress::Done)
    };
    let announce = Step::new("announce", announce).within(Duration::from_millis(200));
    let saga: Arc<Checkout> = Arc::new(Saga::new("announcements").step(announce));
    let process = shop.run(&saga, "announcements", shop.database(), quick());
    assert!(shop.begin(&saga, "42").await);
    wait_for(&shop.sagas("announcements"), "42", Status::Compensated).await;
    process.abort();
}

/// A refusal does not mean that there was no charge, because the provider may refuse a request before it
/// looks up the idempotency key.
#[tokio::test(flavor = "multi_thread")]
async fn a_charge_whose_reply_was_lost_is_refunded_even_if_the_retry_is_refused() {
    for shop in Shop::both("saga_refused").await {
        let is_charged = Arc::new(AtomicBool::new(false));
        let charge = async move |_: CallKeys, _: &mut Order| -> Result<Progress, BoxError> {
            match is_charged.swap(true, Ordering::Relaxed) {
                false => Err("the answer is lost".into()),
                true => Ok(Progress::failed("the access token has expired")),
            }
        };
        let refund = async |_: CallKeys, order: &mut Order| -> Result<Progress, BoxError> {
            order.log.push("refund".to_owned());
            Ok(Progress::Done)
        };
        let saga: Checkout =
            Saga::new("refusals").step(Step::call("charge", charge).compensate_by_call(refund));
        let saga = Arc::new(saga);
        let process = shop.run(&saga, "refusals", shop.database(), quick());
        assert!(shop.begin(&saga, "42").await);
        let log = wait_for(&shop.sagas("refusals"), "42", Status::Compensated).await;
        assert_eq!(log, ["refund"]);
        process.abort();
    }
}

/// A message that saga 42 refuses.
const REFUSED: Event<'static> = Event {
    key: "42",
    kind: "Paid",
    payload: b"",
};

/// The step `pay` waits for a message until its deadline, and each compensation sends a message that the saga
/// refuses.
fn saga_refusing_messages(name: &'static str) -> Checkout {
    let step = |step: &'static str| -> Step<CrashingSession, Order> {
        let run = async move |_: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
            Ok(match step {
                "pay" => Progress::Waiting,
                _ => Progress::Done,
            })
        };
        let undo = async move |sql: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
            Outbox::new(name).send(sql, REFUSED).await?;
            order.log.push(step.to_owned());
            Ok(Progress::Done)
        };
        Step::new(step, run).compensate(undo)
    };
    Saga::new(name)
        .step(step("reserve"))
        .step(step("pay").within(Duration::from_secs(1)))
        .on_message(|_, _| Err("no step waits for it".into()))
}

/// The refused message becomes a dead letter, which waits for an operator.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_message_blocks_neither_a_deadline_nor_compensations() {
    for shop in Shop::both("saga_messages").await {
        let saga = Arc::new(saga_refusing_messages("before"));
        let process = shop.run(&saga, "before", shop.database(), quick());
        let mut session = shop.world.connect().await;
        session.begin().await.unwrap();
        assert!(saga.begin(&mut session, "42", &Order::default()).await.unwrap());
        // The message arrives before the deadline.
        Outbox::new("before").send(&mut session, REFUSED).await.unwrap();
        session.commit().await.unwrap();
        let log = wait_for(&shop.sagas("before"), "42", Status::Compensated).await;
        assert_eq!(log, ["pay", "reserve"]);
        process.abort();

        // The first message arrives between the compensations.
        let saga = Arc::new(saga_refusing_messages("between"));
        let process = shop.run(&saga, "between", shop.database(), quick());
        assert!(shop.begin(&saga, "42").await);
        let log = wait_for(&shop.sagas("between"), "42", Status::Compensated).await;
        assert_eq!(log, ["pay", "reserve"]);
        process.abort();

        let letters = DeadLetters::new(shop.world.database.clone());
        for letter in letters.list(0, 10).await.unwrap() {
            assert_eq!(letter.message.unwrap().kind, "Paid");
            assert_eq!(letter.error, "no step waits for it");
        }
    }
}

/// If the deadline timer waited for each locked saga in turn, the test would time out.
#[tokio::test(flavor = "multi_thread")]
async fn running_steps_do_not_delay_the_deadlines_of_other_sagas() {
    let shop = Shop::start(World::new(Dialect::Postgres, "saga_locked").await).await;
    let saga = Arc::new(saga_refusing_messages("locked"));
    let mut running = shop.world.connect().await;
    running.begin().await.unwrap();
    for id in ["1", "2", "3"] {
        assert!(shop.begin(&saga, id).await);
        // This saga is due before saga 42. Its row stays locked, as if a step were running.
        let lock = format!("update unanimo_sagas set due = 0 where saga = 'locked' and id = '{id}'");
        shop.world.run(&lock).await;
        running.run(&lock).await.unwrap();
    }
    assert!(shop.begin(&saga, "42").await);
    let process = shop.run(&saga, "locked", shop.database(), quick());
    let log = wait_for(&shop.sagas("locked"), "42", Status::Compensated).await;
    assert_eq!(log, ["pay", "reserve"]);
    process.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saga_whose_command_is_lost_resumes_within_a_day() {
    for shop in Shop::both("saga_lost").await {
        let is_open = Arc::new(AtomicBool::new(false));
        let opened = Arc::clone(&is_open);
        let pay = async move |_: CallKeys, order: &mut Order| -> Result<Progress, BoxError> {
            if !opened.load(Ordering::Relaxed) {
                return Err("the bank is closed".into());
            }
            order.log.push("pay".to_owned());
            Ok(Progress::Done)
        };
        let saga: Checkout = Saga::new("payments").step(Step::call("pay", pay));
        let (saga, sagas) = (Arc::new(saga), shop.sagas("payments"));
        let options = ConsumerOptions {
            attempts: 1,
            ..quick()
        };
        let process = shop.run(&saga, "payments", shop.database(), options);
        assert!(shop.begin(&saga, "42").await);
        wait_for(&sagas, "42", Status::NeedsOperator).await;

        let letters = DeadLetters::new(shop.world.database.clone());
        let letter = letters.list(0, 1).await.unwrap().remove(0);
        letters.discard(letter.number).await.unwrap();
        is_open.store(true, Ordering::Relaxed);
        let state = sagas.state("42").await.unwrap().unwrap();
        assert_eq!(state.status, Status::Running);
        let a_day_later = "update unanimo_sagas set due = due - 86400000000";
        shop.world.run(a_day_later).await;
        assert_eq!(wait_for(&sagas, "42", Status::Finished).await, ["pay"]);
        process.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_saga_resumes_at_a_command_from_after_the_backup() {
    // The command for this revision was acknowledged before the restore.
    const RESTORED: &str = r#"insert into unanimo_sagas (saga, id, status, step, since, revision, effects, state, due)
        values ('payments', '42', 'running', 'pay', 1, 0, '[]', '{"number":0,"log":[],"is_paid":false}', 9223372036854775807)"#;
    for shop in Shop::both("saga_restored").await {
        let pay = async |_: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
            order.log.push("pay".to_owned());
            Ok(Progress::Done)
        };
        let saga: Checkout = Saga::new("payments").step(Step::new("pay", pay));
        shop.world.run(RESTORED).await;
        let later = Event {
            key: "42",
            kind: "unanimo.saga.run",
            payload: b"16777216",
        };
        let mut session = shop.world.connect().await;
        session.begin().await.unwrap();
        Outbox::new("payments").send(&mut session, later).await.unwrap();
        session.commit().await.unwrap();
        let process = shop.run(&Arc::new(saga), "payments", shop.database(), quick());
        let log = wait_for(&shop.sagas("payments"), "42", Status::Finished).await;
        assert_eq!(log, ["pay"]);
        process.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ended_sagas_are_forgotten_in_batches() {
    const ENDED: u32 = 500;
    for shop in Shop::both("saga_retention").await {
        let note = async |_: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
            Ok(Progress::Done)
        };
        let saga: Checkout = Saga::new("orders").step(Step::new("note", note));
        let saga = Arc::new(saga.retention(Duration::ZERO));
        let ended = (0..ENDED).map(|id| format!("('orders', '{id}', 'finished', '', 1, 1, '[]', '', 1)"));
        let ended = ended.collect::<Vec<_>>().join(", ");
        let columns = "saga, id, status, step, since, revision, effects, state, due";
        let insert = format!("insert into unanimo_sagas ({columns}) values {ended}");
        shop.world.run(&insert).await;
        // The locked row of a saga that is being started must not delay the deletion.
        let mut starting = shop.world.connect().await;
        starting.begin().await.unwrap();
        let start = format!(
            "insert into unanimo_sagas ({columns}) values ('orders', '', 'running', '', 1, 1, '[]', '', 0)"
        );
        starting.run(&start).await.unwrap();
        for _ in 0..2 {
            assert!(shop.begin(&saga, "new").await);
            let database = shop.database();
            let process = shop.run(&saga, "orders", database.clone(), quick());
            shop.world.wait_for(0, "select count(*) from unanimo_sagas").await;
            process.abort();
            assert!(database.calls() < ENDED, "{} calls", database.calls());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forgetting_does_not_read_the_running_sagas_of_a_new_name() {
    assert_running_sagas_are_not_read("saga_new_name", "force_custom_plan").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_generic_plan_for_due_sagas_does_not_read_the_running_ones() {
    assert_running_sagas_are_not_read("saga_generic_plan", "force_generic_plan").await;
}

/// Runs sagas whose name is missing from the planner's statistics. Asserts that the timer deletes the ended
/// saga without reading the running ones.
async fn assert_running_sagas_are_not_read(database: &'static str, plans: &str) {
    const SAGAS: &str = "alter table unanimo_sagas set (autovacuum_enabled = off);
        insert into unanimo_sagas select 'old', n, 'finished', '', 1, 1, '[]', null, '', n from generate_series(1, 10000) n;
        analyze unanimo_sagas;
        insert into unanimo_sagas select 'orders', n, 'running', '', 1, 1, '[]', null, '', 9e18 from generate_series(1, 1000) n;
        insert into unanimo_sagas values ('orders', 'ended', 'finished', '', 1, 1, '[]', null, '', 1)";
    let shop = Shop::start(World::new(Dialect::Postgres, database).await).await;
    let setting = format!("alter database {database} set plan_cache_mode = {plans}");
    shop.world.run(&setting).await;
    shop.world.run(SAGAS).await;
    let note =
        async |_: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> { Ok(Progress::Done) };
    let saga: Checkout = Saga::new("orders").step(Step::new("note", note));
    let process = shop.run(&Arc::new(saga), "orders", shop.database(), quick());
    let deleted = "select n_tup_del from pg_stat_user_tables where relname = 'unanimo_sagas'";
    shop.world.wait_for(1, deleted).await;
    process.abort();
    let read = "select seq_tup_read + idx_tup_fetch from pg_stat_user_tables where relname = 'unanimo_sagas'";
    let read = shop.world.integers(read).await[0];
    assert!(read < 1000, "{read} rows");
}

/// Without the retry, the changes that the step made before the deadlock would be lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_step_that_ignores_a_deadlock_is_retried() {
    let shop = Shop::start(World::new(Dialect::MariaDb, "saga_deadlock").await).await;
    shop.world
        .run("create table moves (amount bigint not null)")
        .await;
    let has_deadlock = Arc::new(AtomicBool::new(true));
    let transfer = async move |sql: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
        sql.run("insert into moves values (-5)").await?;
        if has_deadlock.swap(false, Ordering::Relaxed) {
            // MariaDB rolls back like this after a deadlock.
            sql.run("rollback").await?;
        }
        sql.run("insert into moves values (5)").await?;
        Ok(Progress::Done)
    };
    let saga: Checkout = Saga::new("transfers").step(Step::new("transfer", transfer));
    let saga = Arc::new(saga);
    let process = shop.run(&saga, "transfers", shop.database(), quick());
    assert!(shop.begin(&saga, "42").await);
    wait_for(&shop.sagas("transfers"), "42", Status::Finished).await;
    let moves = "select count(*), cast(sum(amount) as signed) from moves";
    assert_eq!(shop.world.integers(moves).await, [2, 0]);
    process.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_calls_begin_a_saga_once() {
    for shop in Shop::both("saga_at_once").await {
        let order = async |_: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
            order.log.push("order".to_owned());
            Ok(Progress::Done)
        };
        let saga: Checkout = Saga::new("orders").step(Step::new("order", order));
        let saga = Arc::new(saga);
        let beginnings = (0..8).map(|_| shop.begin(&saga, "42"));
        let begun = join_all(beginnings).await;
        assert_eq!(begun.iter().filter(|is_new| **is_new).count(), 1, "{begun:?}");
        let process = shop.run(&saga, "orders", shop.database(), quick());
        let log = wait_for(&shop.sagas("orders"), "42", Status::Finished).await;
        assert_eq!(log, ["order"]);
        process.abort();
    }
}

/// The step hides the saga's row from the worker.
#[tokio::test(flavor = "multi_thread")]
async fn a_step_whose_saga_cannot_be_updated_is_rolled_back() {
    for shop in Shop::both("saga_hidden").await {
        let hide = async |sql: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
            sql.run("update unanimo_sagas set id = 'hidden' where saga = 'orders' and id = '42'")
                .await?;
            Ok(Progress::Done)
        };
        let saga: Checkout = Saga::new("orders").step(Step::new("hide", hide));
        let (saga, sagas) = (Arc::new(saga), shop.sagas("orders"));
        let options = ConsumerOptions {
            attempts: 1,
            ..quick()
        };
        let process = shop.run(&saga, "orders", shop.database(), options);
        assert!(shop.begin(&saga, "42").await);
        wait_for(&sagas, "42", Status::NeedsOperator).await;
        let error = sagas.state("42").await.unwrap().unwrap().error.unwrap();
        assert!(error.contains("row is missing"), "{error}");
        process.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_that_fails_only_at_commit_is_given_up_at_its_deadline() {
    let shop = Shop::start(World::new(Dialect::Postgres, "saga_deferred").await).await;
    let seats = "create table seats (number bigint unique deferrable initially deferred)";
    shop.world.run(seats).await;
    let book = async |sql: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
        sql.run("insert into seats values (1), (1)").await?;
        order.log.push("book".to_owned());
        Ok(Progress::Done)
    };
    let book = Step::new("book", book).within(Duration::from_millis(200));
    let saga: Checkout = Saga::new("bookings").step(book);
    let (saga, sagas) = (Arc::new(saga), shop.sagas("bookings"));
    let process = shop.run(&saga, "bookings", shop.database(), quick());
    assert!(shop.begin(&saga, "42").await);
    assert_eq!(wait_for(&sagas, "42", Status::Compensated).await, [""; 0]);
    let reason = sagas.state("42").await.unwrap().unwrap().reason.unwrap();
    assert!(reason.contains("seats_number_key"), "{reason}");
    process.abort();
}

const MOVES: &str = "select count(*) from moves";

/// PostgreSQL refuses such a commit.
#[tokio::test(flavor = "multi_thread")]
async fn a_step_that_commits_by_itself_stops_for_an_operator_or_at_its_deadline() {
    let shop = Shop::start(World::new(Dialect::MariaDb, "saga_own_commit").await).await;
    shop.world
        .run("create table moves (amount bigint not null)")
        .await;
    let pay = async |sql: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
        sql.run("insert into moves values (5)").await?;
        sql.run("commit").await?;
        Ok(Progress::Done)
    };
    let refund = async |_: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
        order.log.push("refund".to_owned());
        Ok(Progress::Done)
    };
    let saga: Checkout = Saga::new("payments").step(Step::new("pay", pay));
    let (saga, sagas) = (Arc::new(saga), shop.sagas("payments"));
    let process = shop.run(&saga, "payments", shop.database(), quick());
    assert!(shop.begin(&saga, "42").await);
    wait_for(&sagas, "42", Status::NeedsOperator).await;
    assert_eq!(shop.world.integers(MOVES).await, [1]);

    // A retry runs the step once.
    sagas.retry("42").await.unwrap();
    shop.world.wait_for(2, MOVES).await;
    wait_for(&sagas, "42", Status::NeedsOperator).await;
    let stopped = sagas.state("42").await.unwrap().unwrap();
    let error = stopped.error.as_deref().unwrap();
    assert!(error.contains("committed its own transaction"), "{error}");
    sagas.skip(&stopped).await.unwrap();
    wait_for(&sagas, "42", Status::Finished).await;
    assert_eq!(shop.world.integers(MOVES).await, [2]);
    process.abort();

    let late = Step::new("pay", pay).compensate(refund).within(Duration::ZERO);
    let saga: Arc<Checkout> = Arc::new(Saga::new("late").step(late));
    let process = shop.run(&saga, "late", shop.database(), quick());
    assert!(shop.begin(&saga, "42").await);
    let log = wait_for(&shop.sagas("late"), "42", Status::Compensated).await;
    assert_eq!(log, ["refund"]);
    process.abort();
}

/// Runs saga 42 until it needs an operator, because its step has inserted a row into `moves` and committed
/// the SQL transaction itself. The compensation deletes the rows.
async fn stop_at_own_commit(shop: &Shop, name: &str) -> JoinHandle<()> {
    shop.world
        .run("create table moves (amount bigint not null)")
        .await;
    let pay = async |sql: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
        sql.run("insert into moves values (5)").await?;
        sql.run("commit").await?;
        Err("a later statement has failed".into())
    };
    let refund = async |sql: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
        sql.run("delete from moves where amount = 5").await?;
        Ok(Progress::Done)
    };
    let saga: Arc<Checkout> = Arc::new(Saga::new(name).step(Step::new("pay", pay).compensate(refund)));
    let process = shop.run(&saga, name, shop.database(), quick());
    assert!(shop.begin(&saga, "42").await);
    wait_for(&shop.sagas(name), "42", Status::NeedsOperator).await;
    process
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_of_its_dead_letter_repeats_a_step_that_has_committed_by_itself() {
    let shop = Shop::start(World::new(Dialect::MariaDb, "saga_letter_retried").await).await;
    let process = stop_at_own_commit(&shop, "payments").await;
    let wait_for_stop_after = async |runs: i64| {
        shop.world.wait_for(runs, MOVES).await;
        wait_for(&shop.sagas("payments"), "42", Status::NeedsOperator).await;
        assert_eq!(shop.world.integers(MOVES).await, [runs]);
    };
    let letters = DeadLetters::new(shop.world.database.clone());
    let letter = letters.list(0, 1).await.unwrap().remove(0);
    letters.retry(letter.number).await.unwrap();
    wait_for_stop_after(2).await;
    assert_eq!(letters.retry_all("payments").await.unwrap(), 1);
    wait_for_stop_after(3).await;
    process.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_compensates_a_step_that_has_committed_by_itself() {
    let shop = Shop::start(World::new(Dialect::MariaDb, "saga_commit_undone").await).await;
    let process = stop_at_own_commit(&shop, "payments").await;
    let sagas = shop.sagas("payments");
    sagas.compensate("42").await.unwrap();
    wait_for(&sagas, "42", Status::Compensated).await;
    assert_eq!(shop.world.integers(MOVES).await, [0]);
    process.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saga_that_stops_after_one_attempt_is_logged_as_needing_an_operator() {
    Log::of_process();
    let shop = Shop::start(World::new(Dialect::MariaDb, "saga_stop_logged").await).await;
    let process = stop_at_own_commit(&shop, "stopped").await;
    let line = ["message needs an operator", "consumer=stopped", "attempts=1"];
    assert_eq!(Log::of_process().count(&line), 1);
    process.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_check_for_a_commit_by_the_step_is_logged() {
    Log::of_process();
    let shop = Shop::start(World::new(Dialect::MariaDb, "saga_unchecked").await).await;
    let hide = async |sql: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
        sql.run("commit; set session transaction read write").await?;
        sql.run("alter table unanimo_sagas rename to hidden").await?;
        Err("a later statement has failed".into())
    };
    let saga: Arc<Checkout> = Arc::new(Saga::new("unchecked").step(Step::new("hide", hide)));
    let process = shop.run(&saga, "unchecked", shop.database(), quick());
    assert!(shop.begin(&saga, "42").await);
    let line = ["cannot check whether", "saga=unchecked", "doesn't exist"];
    wait_until("a warning", async || Log::of_process().count(&line) > 0).await;
    process.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn sagas_are_listed_while_a_serializable_branch_is_in_doubt() {
    let shop = Shop::start(World::new(Dialect::Postgres, "saga_serializable").await).await;
    let world = &shop.world;
    world
        .run("alter database saga_serializable set default_transaction_isolation = serializable")
        .await;
    let mut branch = world.connect().await;
    branch.begin().await.unwrap();
    // After this read-write conflict, a serializable reader of the branch's saga fails.
    branch.run("select * from effects").await.unwrap();
    world.expect_keys(0..1).await;
    let saga = saga_refusing_messages("orders");
    assert!(saga.begin(&mut branch, "42", &Order::default()).await.unwrap());
    branch
        .run("prepare transaction 'saga_serializable'")
        .await
        .unwrap();

    let in_own_session = shop.sagas("orders").list(Status::Running, "", 10).await;
    // For a sqlx connection, `owns_session` is false, as behind a pooler.
    let pool = sqlx::PgPool::connect(&world.url).await.unwrap();
    let in_shared_session = Sagas::new(pool, "orders").list(Status::Running, "", 10).await;
    world.run("rollback prepared 'saga_serializable'").await;
    assert!(in_own_session.unwrap().is_empty());
    assert!(in_shared_session.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_automatic_retry_does_not_repeat_a_step_that_has_committed_by_itself() {
    let shop = Shop::start(World::new(Dialect::MariaDb, "saga_auto_retry").await).await;
    let process = stop_at_own_commit(&shop, "payments").await;
    // With this trigger, a retry that sent another command would fail and leave the key blocked.
    shop.world
        .run("create trigger refuse before insert on unanimo_outbox for each row signal sqlstate '45000'")
        .await;
    // Makes the dead letter due for an automatic retry, as happens if the worker cannot check whether the
    // step has committed.
    shop.world.run("update unanimo_blocked_keys set due = 0").await;
    shop.world
        .wait_for(0, "select count(*) from unanimo_blocked_keys")
        .await;
    assert_eq!(shop.world.integers(MOVES).await, [1]);
    process.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_step_whose_command_is_discarded_during_a_retry_is_not_compensated() {
    let shop = Shop::start(World::new(Dialect::Postgres, "saga_discarded").await).await;
    let (started, released) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (start, release) = (Arc::clone(&started), Arc::clone(&released));
    let has_failed = Arc::new(AtomicBool::new(false));
    let pay = async move |_: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
        if has_failed.swap(true, Ordering::Relaxed) {
            start.notify_one();
            release.notified().await;
        }
        Err("the bank is closed".into())
    };
    let refund = async |_: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
        order.log.push("refund".to_owned());
        Ok(Progress::Done)
    };
    let saga: Checkout = Saga::new("payments").step(Step::new("pay", pay).compensate(refund));
    let (saga, sagas) = (Arc::new(saga), shop.sagas("payments"));
    let options = ConsumerOptions {
        attempts: 1,
        ..quick()
    };
    let process = shop.run(&saga, "payments", shop.database(), options);
    assert!(shop.begin(&saga, "42").await);
    wait_for(&sagas, "42", Status::NeedsOperator).await;

    let letters = DeadLetters::new(shop.world.database.clone());
    let letter = letters.list(0, 1).await.unwrap().remove(0);
    letters.retry(letter.number).await.unwrap();
    started.notified().await;
    letters.discard(letter.number).await.unwrap();
    released.notify_one();
    sagas.compensate("42").await.unwrap();
    assert_eq!(wait_for(&sagas, "42", Status::Compensated).await, [""; 0]);
    process.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_result_of_a_call_does_not_finish_another_step_with_the_same_revision() {
    let shop = Shop::start(World::new(Dialect::Postgres, "saga_diverged").await).await;
    let (started, released) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (start, release) = (Arc::clone(&started), Arc::clone(&released));
    let charge = async move |_: CallKeys, order: &mut Order| -> Result<Progress, BoxError> {
        start.notify_one();
        release.notified().await;
        order.log.push("charge".to_owned());
        Ok(Progress::Done)
    };
    let ship = async |_: CallKeys, order: &mut Order| -> Result<Progress, BoxError> {
        order.log.push("ship".to_owned());
        Ok(Progress::Done)
    };
    let saga: Checkout = Saga::new("shipments").step(Step::call("charge", charge));
    let saga = Arc::new(saga.step(Step::call("ship", ship)));
    let process = shop.run(&saga, "shipments", shop.database(), quick());
    assert!(shop.begin(&saga, "42").await);
    started.notified().await;
    // Simulates a promoted standby on which the saga has taken another path.
    shop.world.run("update unanimo_sagas set step = 'ship'").await;
    released.notify_one();
    assert_eq!(
        wait_for(&shop.sagas("shipments"), "42", Status::Finished).await,
        ["ship"]
    );
    process.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_duplicate_begin_blocks_neither_steps_nor_deadlines_on_postgres() {
    let shop = Shop::start(World::new(Dialect::Postgres, "saga_open_duplicate").await).await;
    let saga = Arc::new(saga_refusing_messages("duplicated"));
    assert!(shop.begin(&saga, "42").await);
    let mut duplicate = shop.world.connect().await;
    duplicate.begin().await.unwrap();
    assert!(!saga.begin(&mut duplicate, "42", &Order::default()).await.unwrap());
    let process = shop.run(&saga, "duplicated", shop.database(), quick());
    let log = wait_for(&shop.sagas("duplicated"), "42", Status::Compensated).await;
    assert_eq!(log, ["pay", "reserve"]);
    duplicate.commit().await.unwrap();
    process.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saga_without_steps_is_refused() {
    let shop = Shop::start(World::new(Dialect::Postgres, "saga_empty").await).await;
    let saga: Checkout = Saga::new("orders");
    let mut session = shop.world.connect().await;
    let begun = saga.begin(&mut session, "42", &Order::default()).await;
    let error = begun.unwrap_err().to_string();
    assert!(error.contains("has no steps"), "{error}");
}
