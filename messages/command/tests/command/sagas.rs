//! Sagas as operators see them.

use std::future::pending;
use std::sync::Arc;

use serde_json::Value;
use unanimo_harness::wait_until;
use unanimo_messages::saga::{CallKeys, Progress, Saga, Sagas, Status, Step, create_saga_tables};
use unanimo_messages::{BoxError, Connection as _, ConsumerOptions, Dialect, Outbox};
use unanimo_service_database::session::Session;
use unanimo_service_database::world::World;

use crate::letters::list;
use crate::program::{RelayProcess, run};
use crate::server::{create_stream, subscribe};

const SAGA: &str = "payments";

/// A saga whose only step fails.
fn payments() -> Arc<Saga<Session, u32>> {
    let charge =
        async |_: CallKeys, _: &mut u32| -> Result<Progress, BoxError> { Err("the bank is closed".into()) };
    let refund = async |_: CallKeys, _: &mut u32| -> Result<Progress, BoxError> { Ok(Progress::Done) };
    let charge = Step::call("charge", charge).compensate_by_call(refund);
    Arc::new(Saga::new(SAGA).step(charge))
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_skip_a_step_or_compensate_its_saga() {
    let world = World::new(Dialect::Postgres, "saga_letters").await;
    let mut sql = world.connect().await;
    Outbox::create_tables(&mut sql).await.unwrap();
    create_saga_tables(&mut sql).await.unwrap();
    create_stream(SAGA).await;
    let _relay = RelayProcess::start(&world.url);
    let consumer_options = ConsumerOptions {
        attempts: 1,
        ..ConsumerOptions::default()
    };
    let subscriber = subscribe(SAGA, SAGA);
    let running = payments().run(subscriber, world.database.clone(), consumer_options, pending());
    // The task ends with the test.
    tokio::spawn(running);
    for id in ["skipped", "compensated"] {
        sql.begin().await.unwrap();
        assert!(payments().begin(&mut sql, id, &7).await.unwrap());
        sql.commit().await.unwrap();
    }
    let stopped = async || {
        let letters = list(&world.url).await;
        letters.len() == 2
            && letters
                .iter()
                .all(|letter| letter["next_attempt_unix_ms"].is_null())
    };
    wait_until("two sagas that need an operator", stopped).await;

    for letter in list(&world.url).await {
        let id = letter["id"].as_str().unwrap();
        let shown = run(&world.url, &["show", id]).await.output;
        for text in [
            "at the step charge",
            "the bank is closed",
            "unanimo messages skip",
        ] {
            assert!(shown.contains(text), "{text}: {shown}");
        }
        let whole = run(&world.url, &["show", id, "--json"]).await.output;
        let whole: Value = serde_json::from_str(&whole).unwrap();
        assert_eq!(whole["saga"]["step"], "charge");
        assert_eq!(whole["saga"]["state"], 7);
        let dropped = run(&world.url, &["drop", id, "--reason", "a test"]).await;
        assert_eq!(
            (dropped.code, dropped.output.as_str()),
            (Some(1), ""),
            "{dropped:?}"
        );
        assert!(
            dropped.error.contains("unanimo messages compensate"),
            "{dropped:?}"
        );
        let command = match letter["key"] == "skipped" {
            true => "skip",
            false => "compensate",
        };
        let settled = run(&world.url, &[command, id]).await;
        assert_eq!(settled.code, Some(0), "{settled:?}");
    }
    let sagas = Sagas::new(world.database.clone(), SAGA);
    for (id, end) in [
        ("skipped", Status::Finished),
        ("compensated", Status::Compensated),
    ] {
        wait_until(id, async || sagas.state(id).await.unwrap().unwrap().status == end).await;
    }
    wait_until("an empty list", async || list(&world.url).await.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_repeat_a_call_whose_key_may_have_expired() {
    const CHARGES: &str = "charges";
    let world = World::new(Dialect::Postgres, "saga_late_call").await;
    let mut sql = world.connect().await;
    Outbox::create_tables(&mut sql).await.unwrap();
    create_saga_tables(&mut sql).await.unwrap();
    create_stream(CHARGES).await;
    let _relay = RelayProcess::start(&world.url);
    let charge = async |_: CallKeys, _: &mut u32| -> Result<Progress, BoxError> { Ok(Progress::Done) };
    let charges: Arc<Saga<Session, u32>> = Arc::new(Saga::new(CHARGES).step(Step::call("charge", charge)));
    sql.begin().await.unwrap();
    assert!(charges.begin(&mut sql, "1", &7).await.unwrap());
    sql.commit().await.unwrap();
    world
        .run("update unanimo_sagas set since = since - 86400000000")
        .await;
    let repeat = ["retry", "saga/charges/1", "--repeat-call"];
    let early = run(&world.url, &repeat).await;
    assert!(early.error.contains("does not need an operator"), "{early:?}");

    let subscriber = subscribe(CHARGES, CHARGES);
    // The task ends with the test.
    tokio::spawn(charges.run(
        subscriber,
        world.database.clone(),
        ConsumerOptions::default(),
        pending(),
    ));
    let sagas = Sagas::new(world.database.clone(), CHARGES);
    let status = async || sagas.state("1").await.unwrap().unwrap().status;
    wait_until("the stop", async || status().await == Status::NeedsOperator).await;
    let shown = run(&world.url, &["show", "saga/charges/1"]).await.output;
    assert!(shown.contains("--repeat-call"), "{shown}");
    let repeated = run(&world.url, &repeat).await;
    assert_eq!(repeated.code, Some(0), "{repeated:?}");
    wait_until("the end", async || status().await == Status::Finished).await;
}

async fn deliver(_: &mut Session, _: &mut u32) -> Result<Progress, BoxError> {
    Ok(Progress::Waiting)
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_end_a_saga_that_waits_for_a_message() {
    const DELIVERIES: &str = "deliveries";
    let world = World::new(Dialect::Postgres, "saga_waits").await;
    let mut sql = world.connect().await;
    Outbox::create_tables(&mut sql).await.unwrap();
    create_saga_tables(&mut sql).await.unwrap();
    create_stream(DELIVERIES).await;
    let _relay = RelayProcess::start(&world.url);
    let deliveries = Arc::new(Saga::new(DELIVERIES).step(Step::new("deliver", deliver)));
    let subscriber = subscribe(DELIVERIES, DELIVERIES);
    let running = Arc::clone(&deliveries).run(
        subscriber,
        world.database.clone(),
        ConsumerOptions::default(),
        pending(),
    );
    // The task ends with the test.
    tokio::spawn(running);
    sql.begin().await.unwrap();
    for id in ["skipped", "compensated/1"] {
        assert!(deliveries.begin(&mut sql, id, &7).await.unwrap());
    }
    sql.commit().await.unwrap();
    let sagas = Sagas::new(world.database.clone(), DELIVERIES);
    for (command, id, end) in [
        ("skip", "skipped", Status::Finished),
        ("compensate", "compensated/1", Status::Compensated),
    ] {
        let saga_id = format!("saga/{DELIVERIES}/{id}");
        let shown = run(&world.url, &["show", &saga_id]).await.output;
        let mut arguments = vec![command, &saga_id];
        if command == "skip" {
            arguments.extend(["--step", "deliver"]);
        }
        let remedy = format!("unanimo messages {}", arguments.join(" "));
        assert!(
            shown.contains("at the step deliver") && shown.contains(&remedy),
            "{shown}"
        );
        for arguments in [vec!["retry", &saga_id], arguments] {
            let ended = run(&world.url, &arguments).await;
            assert_eq!(ended.code, Some(0), "{ended:?}");
        }
        wait_until(id, async || sagas.state(id).await.unwrap().unwrap().status == end).await;
    }
    let unknown = run(&world.url, &["skip", "saga/deliveries/7"]).await;
    assert!(unknown.error.contains("there is no saga"), "{unknown:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn skip_refuses_a_missing_or_stale_step_name() {
    for world in World::both("skipped_steps").await {
        let mut sql = world.connect().await;
        Outbox::create_tables(&mut sql).await.unwrap();
        create_saga_tables(&mut sql).await.unwrap();
        sql.begin().await.unwrap();
        assert!(payments().begin(&mut sql, "1", &7).await.unwrap());
        sql.commit().await.unwrap();
        let compensate = "update unanimo_sagas set status = 'compensating', reason = 'the bank is closed'";
        for (change, current, earlier) in [
            ("select 1", "charge", "reserve"),
            (compensate, "charge:compensation", "charge"),
        ] {
            world.run(change).await;
            let listed = run(&world.url, &["sagas"]).await.output;
            assert!(listed.contains(&format!(" {current} ")), "{listed}");
            let unnamed = run(&world.url, &["skip", "saga/payments/1"]).await;
            let outdated = run(&world.url, &["skip", "saga/payments/1", "--step", earlier]).await;
            let remedy = format!("skip saga/payments/1 --step {current}`");
            for refused in [unnamed, outdated] {
                assert_eq!(refused.code, Some(1), "{refused:?}");
                assert!(refused.error.contains(&remedy), "{refused:?}");
            }
            let skipped = run(&world.url, &["skip", "saga/payments/1", "--step", current]).await;
            assert_eq!(skipped.code, Some(0), "{skipped:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sagas_that_have_not_ended_are_listed() {
    for world in World::both("running_sagas").await {
        let none = run(&world.url, &["sagas"]).await;
        assert_eq!(none.output, "no saga is in progress\n", "{none:?}");
        let mut sql = world.connect().await;
        Outbox::create_tables(&mut sql).await.unwrap();
        create_saga_tables(&mut sql).await.unwrap();
        let deliveries = Saga::new("deliveries").step(Step::new("deliver", deliver));
        sql.begin().await.unwrap();
        let long = "order-019b76da-a800-7000-8000-000000000001";
        for id in ["1", long] {
            assert!(deliveries.begin(&mut sql, id, &7).await.unwrap());
        }
        assert!(payments().begin(&mut sql, "1", &7).await.unwrap());
        sql.commit().await.unwrap();
        let listed = run(&world.url, &["sagas", "--json"]).await;
        let sagas: Vec<Value> = listed
            .output
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        let rows: Vec<_> = sagas
            .iter()
            .map(|saga| ["saga", "id", "status", "step"].map(|field| saga[field].as_str().unwrap()))
            .collect();
        let expected = [
            ["deliveries", "1", "running", "deliver"],
            ["deliveries", long, "running", "deliver"],
            ["payments", "1", "running", "charge"],
        ];
        assert_eq!(rows, expected);
        let text = run(&world.url, &["sagas"]).await.output;
        assert!(text.starts_with("SAGA ") && text.lines().count() == 4, "{text}");
        assert!(text.contains(long), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn json_keeps_every_digit_of_a_state() {
    for world in World::both("saga_digits").await {
        let mut sql = world.connect().await;
        Outbox::create_tables(&mut sql).await.unwrap();
        create_saga_tables(&mut sql).await.unwrap();
        sql.begin().await.unwrap();
        assert!(payments().begin(&mut sql, "1", &7).await.unwrap());
        sql.commit().await.unwrap();
        let numbers = [&u128::MAX.to_string(), "0.12345678901234567890123"];
        let state = numbers.join(",\r\n\t");
        world
            .run(&format!("update unanimo_sagas set state = '[{state}]'"))
            .await;
        for arguments in [&["sagas", "--json"][..], &["show", "saga/payments/1", "--json"]] {
            let output = run(&world.url, arguments).await.output;
            assert!(numbers.iter().all(|number| output.contains(number)), "{output}");
            assert_eq!(output.lines().count(), 1, "{output}");
            let saga: Value = serde_json::from_str(&output).unwrap();
            assert!(saga["state"][1].is_number(), "{output}");
        }
    }
}
