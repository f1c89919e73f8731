//! The idempotency keys of a saga's calls: which sagas share them, and for how long they are used.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use unanimo_messages::saga::{CallKeys, Progress, Saga, SagaError, Status, Step};
use unanimo_messages::{BoxError, DeadLetters};

use super::consumers::quick;
use super::crashing_database::CrashingSession;
use super::sagas::{Checkout, Order, Shop, wait_for};

const A_DAY_LATER: &str = "update unanimo_sagas set since = since - 86400000000";

async fn charge(keys: CallKeys, order: &mut Order) -> Result<Progress, BoxError> {
    order.log.push(keys.call);
    Ok(Progress::Done)
}

async fn refund(keys: CallKeys, order: &mut Order) -> Result<Progress, BoxError> {
    order.log.extend([keys.call, keys.step]);
    Ok(Progress::Done)
}

async fn ship(_: &mut CrashingSession, _: &mut Order) -> Result<Progress, BoxError> {
    Ok(Progress::failed("the van is gone"))
}

fn refunded_checkout() -> Arc<Checkout> {
    let saga = Saga::new("checkout").step(Step::call("charge", charge).compensate_by_call(refund));
    Arc::new(saga.step(Step::new("ship", ship)))
}

#[tokio::test(flavor = "multi_thread")]
async fn sagas_with_one_id_have_different_keys_in_other_databases_and_at_other_times() {
    let mut keys = HashSet::new();
    for shop in Shop::both("saga_keys").await {
        let saga = refunded_checkout();
        let process = shop.run(&saga, "checkout", shop.database(), quick());
        for _ in 0..2 {
            assert!(shop.begin(&saga, "42").await);
            let log = wait_for(&shop.sagas("checkout"), "42", Status::Compensated).await;
            let [charge, refund, refunded] = log.try_into().unwrap();
            assert_eq!(charge, refunded);
            keys.extend([charge, refund]);
            shop.world.run("delete from unanimo_sagas").await;
        }
        process.abort();
    }
    assert_eq!(keys.len(), 8, "{keys:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saga_without_a_nonce_keeps_its_keys_and_its_format() {
    for shop in Shop::both("saga_plain_keys").await {
        let saga = refunded_checkout();
        assert!(shop.begin(&saga, "42").await);
        let plain = "select count(*) from unanimo_sagas where effects like '[%'";
        assert_eq!(shop.world.integers(plain).await, [0]);
        shop.world.run("update unanimo_sagas set effects = '[]'").await;
        let process = shop.run(&saga, "checkout", shop.database(), quick());
        let log = wait_for(&shop.sagas("checkout"), "42", Status::Compensated).await;
        assert_eq!(
            log,
            [
                "checkout/charge/42",
                "checkout/charge:compensation/42",
                "checkout/charge/42"
            ]
        );
        assert_eq!(shop.world.integers(plain).await, [1]);
        process.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_whose_key_may_have_expired_waits_for_the_word_of_an_operator() {
    for shop in Shop::both("saga_late_calls").await {
        let (saga, sagas) = (refunded_checkout(), shop.sagas("checkout"));
        for id in ["charge", "refund"] {
            assert!(shop.begin(&saga, id).await);
        }
        let compensate =
            r#"update unanimo_sagas set status = 'compensating', effects = '["charge"]' where id = 'refund'"#;
        shop.world.run(compensate).await;
        shop.world.run(A_DAY_LATER).await;
        let process = shop.run(&saga, "checkout", shop.database(), quick());
        for id in ["charge", "refund"] {
            wait_for(&sagas, id, Status::NeedsOperator).await;
        }
        let letters = DeadLetters::new(shop.world.database.clone());
        assert_eq!(letters.retry_all("checkout").await.unwrap(), 2);
        for (id, logged) in [("charge", 3), ("refund", 2)] {
            sagas.retry(id).await.unwrap();
            assert_eq!(wait_for(&sagas, id, Status::NeedsOperator).await, [""; 0]);
            let stopped = sagas.state(id).await.unwrap().unwrap();
            sagas.repeat_call(&stopped).await.unwrap();
            let log = wait_for(&sagas, id, Status::Compensated).await;
            assert_eq!(log.len(), logged, "{log:?}");
            assert!(matches!(
                sagas.repeat_call(&stopped).await,
                Err(SagaError::Ended { .. })
            ));
            let error = stopped.error.unwrap();
            assert!(error.contains(&log[0]), "{error}");
        }
        process.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_call_is_made_if_its_key_lasts_and_abandoned_after_its_deadline() {
    for shop in Shop::both("saga_key_lifetimes").await {
        let step = || Step::call("charge", charge).compensate_by_call(refund);
        for (name, step, end, logged) in [
            ("lasting", step().key_lifetime(Duration::MAX), Status::Finished, 1),
            (
                "limited",
                step().within(Duration::from_secs(3600)),
                Status::Compensated,
                2,
            ),
        ] {
            let saga: Arc<Checkout> = Arc::new(Saga::new(name).step(step));
            assert!(shop.begin(&saga, "42").await);
            shop.world.run(A_DAY_LATER).await;
            let process = shop.run(&saga, name, shop.database(), quick());
            assert_eq!(wait_for(&shop.sagas(name), "42", end).await.len(), logged);
            process.abort();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_has_waited_is_not_repeated_after_its_key_has_expired() {
    let poll = async |_: CallKeys, order: &mut Order| -> Result<Progress, BoxError> {
        order.log.push("poll".to_owned());
        Ok(match order.log.len() {
            1 => Progress::Waiting,
            _ => Progress::Done,
        })
    };
    for shop in Shop::both("saga_waiting_call").await {
        let version = |lifetime| -> Arc<Checkout> {
            Arc::new(Saga::new("polls").step(Step::call("poll", poll).key_lifetime(lifetime)))
        };
        let process = shop.run(&version(Duration::MAX), "polls", shop.database(), quick());
        assert!(shop.begin(&version(Duration::MAX), "42").await);
        let waiting = "select count(*) from unanimo_sagas where due = 9223372036854775807";
        shop.world.wait_for(1, waiting).await;
        process.abort();
        assert!(process.await.unwrap_err().is_cancelled());
        let process = shop.run(&version(Duration::ZERO), "polls", shop.database(), quick());
        let sagas = shop.sagas("polls");
        sagas.retry("42").await.unwrap();
        assert_eq!(wait_for(&sagas, "42", Status::NeedsOperator).await, ["poll"]);
        process.abort();
        assert!(process.await.unwrap_err().is_cancelled());
        let process = shop.run(&version(Duration::MAX), "polls", shop.database(), quick());
        sagas.retry("42").await.unwrap();
        assert_eq!(wait_for(&sagas, "42", Status::Finished).await, ["poll"; 2]);
        process.abort();
    }
}
