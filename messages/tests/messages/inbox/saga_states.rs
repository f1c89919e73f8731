//! States that cannot be read back, and sagas with steps or fields that a process does not know.

use std::sync::Arc;

use unanimo_messages::saga::{Progress, Saga, Status, Step};
use unanimo_messages::{BoxError, Connection as _, ConsumerOptions, DeadLetters, Event, Outbox};

use super::consumers::quick;
use super::crashing_database::CrashingSession;
use super::sagas::{Checkout, Order, Shop, wait_for};

fn once() -> ConsumerOptions {
    ConsumerOptions {
        attempts: 1,
        ..quick()
    }
}

/// A step that logs its name, and fails if that is `fail`.
fn step(name: &'static str) -> Step<CrashingSession, Order> {
    let run = async move |_: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
        order.log.push(name.to_owned());
        Ok(match name {
            "fail" => Progress::failed("sold out"),
            _ => Progress::Done,
        })
    };
    Step::new(name, run)
}

async fn release(_: &mut CrashingSession, order: &mut Order) -> Result<Progress, BoxError> {
    order.log.push("release".to_owned());
    Ok(Progress::Done)
}

async fn error(shop: &Shop, name: &str) -> String {
    shop.sagas(name)
        .state("42")
        .await
        .unwrap()
        .unwrap()
        .error
        .unwrap()
}

pub(super) async fn send_message(shop: &Shop, name: &str) {
    let event = Event {
        key: "42",
        kind: "Priced",
        payload: b"",
    };
    let mut session = shop.world.connect().await;
    session.begin().await.unwrap();
    Outbox::new(name).send(&mut session, event).await.unwrap();
    session.commit().await.unwrap();
}

/// Waits for a dead letter of a service's message, and returns its error.
async fn error_of_message(shop: &Shop) -> String {
    shop.world
        .wait_for(
            1,
            "select count(*) from unanimo_dead_letters where kind = 'Priced'",
        )
        .await;
    let letters = DeadLetters::new(shop.world.database.clone());
    letters.list(0, 10).await.unwrap().pop().unwrap().error
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_cannot_be_read_back_is_not_stored() {
    let price = async |_: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
        order.rates.push(f64::NAN);
        Ok(Progress::Done)
    };
    for shop in Shop::both("saga_nan").await {
        let saga: Checkout = Saga::new("prices")
            .step(step("reserve").compensate(release))
            .step(Step::new("price", price))
            .step(step("ship"))
            .on_message(|order: &mut Order, _| {
                order.rates.push(f64::INFINITY);
                Ok(())
            });
        let (saga, sagas) = (Arc::new(saga), shop.sagas("prices"));
        let mut order = Order::default();
        order.rates.push(f64::NAN);
        let begun = saga.begin(&mut shop.world.connect().await, "42", &order).await;
        assert!(begun.unwrap_err().to_string().contains("cannot be read back"));

        let process = shop.run(&saga, "prices", shop.database(), once());
        assert!(shop.begin(&saga, "42").await);
        assert_eq!(wait_for(&sagas, "42", Status::NeedsOperator).await, ["reserve"]);
        send_message(&shop, "prices").await;
        for error in [error(&shop, "prices").await, error_of_message(&shop).await] {
            assert!(error.contains("cannot be read back"), "{error}");
        }
        sagas.compensate("42").await.unwrap();
        assert_eq!(
            wait_for(&sagas, "42", Status::Compensated).await,
            ["reserve", "release"]
        );
        process.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_version_skips_no_added_step_or_compensation() {
    for shop in Shop::both("saga_added_steps").await {
        let version = |name, steps: Vec<_>| -> Arc<Checkout> {
            Arc::new(steps.into_iter().fold(Saga::new(name), Saga::step))
        };
        for (name, earlier, later, missing, end, log) in [
            (
                "steps",
                vec![step("reserve"), step("ship")],
                vec![step("reserve"), step("check"), step("ship")],
                "no step \"check\"",
                Status::Finished,
                &["reserve", "check", "ship"][..],
            ),
            (
                "compensations",
                vec![step("reserve"), step("fail")],
                vec![step("reserve").compensate(release), step("fail")],
                "no compensation of the step \"reserve\"",
                Status::Compensated,
                &["reserve", "release"][..],
            ),
        ] {
            let (earlier, later, sagas) = (version(name, earlier), version(name, later), shop.sagas(name));
            assert!(shop.begin(&later, "42").await);
            let process = shop.run(&earlier, name, shop.database(), once());
            wait_for(&sagas, "42", Status::NeedsOperator).await;
            let error = error(&shop, name).await;
            assert!(error.contains(missing), "{error}");
            process.abort();
            assert!(process.await.unwrap_err().is_cancelled());

            let process = shop.run(&later, name, shop.database(), quick());
            sagas.retry("42").await.unwrap();
            assert_eq!(wait_for(&sagas, "42", end).await, log);
            process.abort();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_without_an_added_step_can_cancel_the_saga() {
    for shop in Shop::both("saga_rolled_back").await {
        let earlier = || -> Checkout { Saga::new("orders").step(step("reserve").compensate(release)) };
        assert!(shop.begin(&earlier().step(step("check")), "42").await);
        let process = shop.run(&Arc::new(earlier()), "orders", shop.database(), once());
        let sagas = shop.sagas("orders");
        assert_eq!(wait_for(&sagas, "42", Status::NeedsOperator).await, [""; 0]);
        sagas.compensate("42").await.unwrap();
        assert_eq!(wait_for(&sagas, "42", Status::Compensated).await, [""; 0]);
        process.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_version_drops_no_added_field() {
    const ADDED: &str =
        r#"update unanimo_sagas set state = '{"number":0,"log":[],"is_paid":false,"coupon":"SPRING"}'"#;
    const NESTED: &str = r#"update unanimo_sagas
        set state = '{"number":0,"log":[],"is_paid":false,"parcels":[{"by":"Van","weight":1},{"by":"Van","weight":2,"floor":3}]}'"#;
    const UNSET: &str =
        r#"update unanimo_sagas set state = '{"number":0,"log":[],"is_paid":false,"coupon":null}'"#;
    for shop in Shop::both("saga_added_fields").await {
        let saga: Checkout = Saga::new("orders")
            .step(step("reserve"))
            .on_message(|_, _| Ok(()));
        let (saga, sagas) = (Arc::new(saga), shop.sagas("orders"));
        assert!(shop.begin(&saga, "42").await);
        shop.world.run(ADDED).await;
        let process = shop.run(&saga, "orders", shop.database(), once());
        assert_eq!(wait_for(&sagas, "42", Status::NeedsOperator).await, [""; 0]);
        send_message(&shop, "orders").await;
        for error in [error(&shop, "orders").await, error_of_message(&shop).await] {
            assert!(error.contains("no field \"coupon\""), "{error}");
        }
        shop.world.run(NESTED).await;
        sagas.retry("42").await.unwrap();
        assert_eq!(wait_for(&sagas, "42", Status::NeedsOperator).await, [""; 0]);
        let error = error(&shop, "orders").await;
        assert!(error.contains("no field \"parcels.floor\""), "{error}");
        shop.world.run(UNSET).await;
        sagas.retry("42").await.unwrap();
        assert_eq!(wait_for(&sagas, "42", Status::Finished).await, ["reserve"]);
        process.abort();
    }
}
