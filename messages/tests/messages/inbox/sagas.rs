//! Sagas whose processes die, whose steps fail, and which wait for messages.

use std::collections::HashMap;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::select;
use tokio::task::JoinHandle;
use unanimo_harness::wait_until;
use unanimo_messages::saga::{
    CallKeys, Instance, Progress, Saga, SagaError, Sagas, Status, Step, create_saga_tables,
};
use unanimo_messages::{
    BoxError, Connection as _, ConsumerOptions, Event, Message, Outbox, PublishError, Publisher, Relay,
    RelayOptions,
};
use unanimo_service_database::servers::connect_with_retry;
use unanimo_service_database::session::Service;
use unanimo_service_database::world::World;

use super::broker::Broker;
use super::consumers::quick;
use super::crashing_database::{CrashingDatabase, CrashingSession};

/// A broker for each topic.
#[derive(Clone, Default)]
struct Topics(Arc<Mutex<HashMap<String, Broker>>>);

impl Topics {
    fn broker(&self, topic: &str) -> Broker {
        let mut brokers = self.0.lock().unwrap();
        brokers.entry(topic.to_owned()).or_default().clone()
    }
}

impl Publisher for Topics {
    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        self.broker(&message.topic).publish(message).await
    }
}

/// A service with sagas, and the relay of its outbox.
pub(crate) struct Shop {
    pub(crate) world: World,
    topics: Topics,
    _relay: Relay,
}

#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct Order {
    pub(crate) number: u32,
    /// The steps that have run.
    pub(crate) log: Vec<String>,
    is_paid: bool,
    #[serde(default)]
    pub(crate) rates: Vec<f64>,
    #[serde(default)]
    parcels: Vec<Parcel>,
}

#[derive(Clone, Deserialize, Serialize)]
#[serde(tag = "by")]
enum Parcel {
    Van { weight: u32 },
}

pub(crate) type Checkout = Saga<CrashingSession, Order>;

impl Shop {
    pub(crate) async fn both(name: &'static str) -> [Self; 2] {
        let [postgres, mariadb] = World::both(name).await;
        [Self::start(postgres).await, Self::start(mariadb).await]
    }

    pub(crate) async fn start(world: World) -> Self {
        let mut session = world.connect().await;
        Outbox::create_tables(&mut session).await.unwrap();
        create_saga_tables(&mut session).await.unwrap();
        let topics = Topics::default();
        let options = RelayOptions::new(&world.url, "shop");
        Self {
            _relay: connect_with_retry(|| Relay::start(options.clone(), topics.clone()))
                .await
                .unwrap(),
            world,
            topics,
        }
    }

    /// Spawns a task that simulates a process and runs the saga.
    pub(crate) fn run(
        &self,
        saga: &Arc<Checkout>,
        name: &str,
        database: CrashingDatabase,
        options: ConsumerOptions,
    ) -> JoinHandle<()> {
        let subscription = self.topics.broker(name).subscribe();
        tokio::spawn(Arc::clone(saga).run(subscription, database, options, pending()))
    }

    pub(crate) async fn begin(&self, saga: &Checkout, id: &str) -> bool {
        let mut session = self.world.connect().await;
        session.begin().await.unwrap();
        let is_new = saga.begin(&mut session, id, &Order::default()).await.unwrap();
        session.commit().await.unwrap();
        is_new
    }

    /// A database handle that never simulates a crash.
    pub(crate) fn database(&self) -> CrashingDatabase {
        CrashingDatabase::new(&self.world.database, u32::MAX)
    }

    pub(crate) fn sagas(&self, name: &str) -> Sagas<Service> {
        Sagas::new(self.world.database.clone(), name)
    }
}

/// Waits until a saga has this status, and returns the log of its steps.
pub(crate) async fn wait_for(sagas: &Sagas<Service>, id: &str, status: Status) -> Vec<String> {
    let state = async || sagas.state(id).await.unwrap().unwrap();
    wait_until(id, async || state().await.status == status).await;
    let order: Order = serde_json::from_slice(&state().await.state).unwrap();
    order.log
}

#[tokio::test(flavor = "multi_thread")]
async fn floats_keep_their_last_digit_between_steps() {
    let rates = || (1..100).map(|number| f64::from(number).sqrt() / 7.0);
    let quote = async move |_: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
        order
            .log
            .push(order.rates.iter().copied().eq(rates()).to_string());
        order.rates = rates().collect();
        Ok(Progress::Done)
    };
    for shop in Shop::both("floats").await {
        let saga = Saga::new("rates").step(Step::new("write", quote));
        let saga = Arc::new(saga.step(Step::new("read", quote)));
        let running = shop.run(&saga, "rates", shop.database(), quick());
        shop.begin(&saga, "1").await;
        let are_equal = wait_for(&shop.sagas("rates"), "1", Status::Finished).await;
        assert_eq!(are_equal, ["false", "true"]);
        running.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_share_their_logins() {
    let write = async |sql: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
        sql.run("insert into steps values (1)").await?;
        order.log.push("write".to_owned());
        Ok(Progress::Done)
    };
    let call = async |_: CallKeys, order: &mut Order| -> Result<Progress, BoxError> {
        order.log.push("call".to_owned());
        Ok(Progress::Done)
    };
    for shop in Shop::both("saga_logins").await {
        shop.world
            .run("create table steps (number bigint not null)")
            .await;
        let mut saga: Checkout = Saga::new("long");
        for number in 0..20 {
            saga = saga
                .step(Step::new(&format!("write {number}"), write))
                .step(Step::call(&format!("call {number}"), call));
        }
        let (saga, database) = (Arc::new(saga), shop.database());
        let options = ConsumerOptions {
            parallel: 2,
            ..quick()
        };
        let process = shop.run(&saga, "long", database.clone(), options);
        assert!(shop.begin(&saga, "42").await);
        assert_eq!(
            wait_for(&shop.sagas("long"), "42", Status::Finished).await.len(),
            40
        );
        process.abort();
        // The consumer and the timer have connections of their own, and after a stall a pool replaces those
        // that it finds too slow.
        assert!(database.logins() < 20, "{} logins", database.logins());
    }
}

/// The idempotency keys of all calls to a payment provider, which ignores duplicates.
type Calls = Arc<Mutex<Vec<String>>>;

/// A saga that charges, reserves, and then fails to ship.
fn failing_checkout(name: &str, calls: &Calls) -> Checkout {
    let call = |calls: &Calls| {
        let calls = Arc::clone(calls);
        async move |keys: CallKeys, _: &mut Order| -> Result<Progress, BoxError> {
            calls.lock().unwrap().push(keys.call);
            Ok(Progress::Done)
        }
    };
    let write = |step: &'static str, progress: Progress| {
        async move |sql: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
            let number = order.number;
            sql.run(&format!("insert into steps values ({number}, '{step}')"))
                .await?;
            Ok(progress.clone())
        }
    };
    Saga::new(name)
        .step(Step::call("charge", call(calls)).compensate_by_call(call(calls)))
        .step(
            Step::new("reserve", write("reserve", Progress::Done))
                .compensate(write("release", Progress::Done)),
        )
        .step(Step::new(
            "ship",
            write("ship", Progress::failed("the van is gone")),
        ))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_after_any_call_to_the_database_leaves_each_effect_once() {
    let [postgres, mariadb] = Shop::both("saga_crashes").await;
    tokio::join!(
        check_effects_after_crashes(postgres),
        check_effects_after_crashes(mariadb)
    );
}

async fn check_effects_after_crashes(shop: Shop) {
    let steps = "create table steps (number bigint not null, step varchar(20) not null)";
    shop.world.run(steps).await;
    let calls = Calls::default();
    let all = crash(&shop, &calls, 0, u32::MAX).await;
    assert!(all > 30, "{all}");
    let crashes = stream::iter(1..=all).map(|last| crash(&shop, &calls, last, last));
    crashes.buffer_unordered(8).collect::<Vec<u32>>().await;

    let sagas = i64::from(all) + 1;
    let query = "select count(*), count(case when step = 'ship' then 1 end) from steps";
    assert_eq!(shop.world.integers(query).await, [2 * sagas, 0]);
    let query = "select count(*) from (select distinct number, step from steps) different";
    assert_eq!(shop.world.integers(query).await, [2 * sagas]);
    let mut calls = calls.lock().unwrap().clone();
    let made = calls.len();
    calls.sort_unstable();
    calls.dedup();
    assert_eq!(i64::try_from(calls.len()).unwrap(), 2 * sagas);
    assert!(made > calls.len(), "no call was retried");
}

/// Runs a saga in a process that dies at its database call number `last`, and then in another process.
/// Returns the number of database calls that the first process made.
async fn crash(shop: &Shop, calls: &Calls, number: u32, last: u32) -> u32 {
    let name = format!("checkout-{number}");
    let saga = Arc::new(failing_checkout(&name, calls));
    let order = Order {
        number,
        ..Order::default()
    };
    let mut session = shop.world.connect().await;
    session.begin().await.unwrap();
    assert!(saga.begin(&mut session, "42", &order).await.unwrap());
    session.commit().await.unwrap();

    let sagas = shop.sagas(&name);
    let refund = format!("{name}/charge:compensation/");
    let is_over = async || {
        // Queries the database only after the last compensation, to keep the test fast.
        let is_refunded = calls.lock().unwrap().iter().any(|key| key.starts_with(&refund));
        is_refunded && sagas.state("42").await.unwrap().unwrap().status == Status::Compensated
    };
    let crashing = CrashingDatabase::new(&shop.world.database, last);
    let process = shop.run(&saga, &name, crashing.clone(), quick());
    select! {
        () = crashing.end() => {}
        () = wait_until("the end without a crash", &is_over) => {}
    }
    process.abort();
    let process = shop.run(&saga, &name, shop.database(), quick());
    wait_until("the end after a crash", &is_over).await;
    process.abort();
    crashing.calls()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compensation_that_fails_waits_for_an_operator() {
    for shop in Shop::both("saga_operators").await {
        let is_repaired = Arc::new(AtomicBool::new(false));
        let repaired = Arc::clone(&is_repaired);
        let refund = async move |_: CallKeys, order: &mut Order| -> Result<Progress, BoxError> {
            if !repaired.load(Ordering::Relaxed) {
                return Err("the provider knows no refunds".into());
            }
            order.log.push("refund".to_owned());
            Ok(Progress::Done)
        };
        let charge = async |_: CallKeys, order: &mut Order| -> Result<Progress, BoxError> {
            order.log.push("charge".to_owned());
            Ok(Progress::Done)
        };
        let log = |step: &'static str| {
            async move |_: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
                order.log.push(step.to_owned());
                Ok(Progress::Done)
            }
        };
        let ship = async |_: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
            order.log.push("ship".to_owned());
            Ok(Progress::failed("the van is gone"))
        };
        let saga: Checkout = Saga::new("checkout")
            .step(Step::new("reserve", log("reserve")).compensate(log("release")))
            .step(Step::call("charge", charge).compensate_by_call(refund))
            .step(Step::new("ship", ship).compensate(log("return")));
        let (saga, sagas) = (Arc::new(saga), shop.sagas("checkout"));
        let options = ConsumerOptions {
            attempts: 2,
            ..quick()
        };
        let process = shop.run(&saga, "checkout", shop.database(), options);
        for id in ["1", "2"] {
            assert!(shop.begin(&saga, id).await);
            assert!(!shop.begin(&saga, id).await, "saga begun twice with the same id");
        }
        for id in ["1", "2"] {
            assert_eq!(
                wait_for(&sagas, id, Status::NeedsOperator).await,
                ["reserve", "charge"]
            );
        }
        let listed = sagas.list(Status::NeedsOperator, "1", 10).await.unwrap();
        let [second] = &listed[..] else {
            panic!("{listed:?}")
        };
        assert_eq!((second.id.as_str(), second.step.as_str()), ("2", "charge"));
        assert_eq!(second.reason.as_deref(), Some("the van is gone"));
        assert_eq!(second.error.as_deref(), Some("the provider knows no refunds"));
        assert!(sagas.list(Status::Compensating, "", 10).await.unwrap().is_empty());

        // The operator's view is outdated.
        let earlier = Instance {
            step: "ship".to_owned(),
            ..second.clone()
        };
        assert!(matches!(sagas.skip(&earlier).await, Err(SagaError::Moved { .. })));
        sagas.skip(second).await.unwrap();
        let log = wait_for(&sagas, "2", Status::Compensated).await;
        assert_eq!(log, ["reserve", "charge", "release"]);
        is_repaired.store(true, Ordering::Relaxed);
        sagas.retry("1").await.unwrap();
        let log = wait_for(&sagas, "1", Status::Compensated).await;
        assert_eq!(log, ["reserve", "charge", "refund", "release"]);
        assert_eq!(sagas.list(Status::Compensated, "", 10).await.unwrap().len(), 2);
        assert!(matches!(sagas.skip(second).await, Err(SagaError::Ended { .. })));
        assert!(matches!(sagas.retry("3").await, Err(SagaError::Unknown { .. })));
        process.abort();
    }
}

/// Waits until the payment of an order was received.
async fn wait_for_payment(_: &mut CrashingSession, order: &mut Order) -> Result<Progress, BoxError> {
    Ok(match order.is_paid {
        true => Progress::Done,
        false => Progress::Waiting,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_waits_for_a_message_until_its_deadline() {
    for shop in Shop::both("saga_deadlines").await {
        let cancel = async |_: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
            order.log.push("cancel".to_owned());
            Ok(Progress::Done)
        };
        let pay = Step::new("pay", wait_for_payment).compensate(cancel);
        let saga: Checkout = Saga::new("payments")
            .step(pay.within(Duration::from_secs(1)))
            .on_message(|order: &mut Order, message| {
                order.is_paid = message.kind == "Paid";
                Ok(())
            });
        let (saga, sagas) = (Arc::new(saga), shop.sagas("payments"));
        let process = shop.run(&saga, "payments", shop.database(), quick());
        assert!(shop.begin(&saga, "unpaid").await);

        // The payment arrives before the saga waits for it, so a stall of the disk until the deadline cannot
        // fail the test.
        let mut session = shop.world.connect().await;
        session.begin().await.unwrap();
        let paid = Event {
            key: "paid",
            kind: "Paid",
            payload: b"",
        };
        Outbox::new("payments").send(&mut session, paid).await.unwrap();
        assert!(saga.begin(&mut session, "paid", &Order::default()).await.unwrap());
        session.commit().await.unwrap();

        assert_eq!(wait_for(&sagas, "paid", Status::Finished).await, [""; 0]);
        assert_eq!(wait_for(&sagas, "unpaid", Status::Compensated).await, ["cancel"]);
        let unpaid = sagas.state("unpaid").await.unwrap().unwrap();
        assert!(unpaid.reason.unwrap().contains("timed out"));
        process.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queued_message_does_not_outdate_the_command_of_an_operator() {
    for shop in Shop::both("saga_queued_messages").await {
        let saga: Checkout = Saga::new("payments")
            .step(Step::new("pay", wait_for_payment))
            .step(Step::new("confirm", wait_for_payment))
            .on_message(|order: &mut Order, message| {
                order.is_paid = message.kind == "Paid";
                Ok(())
            });
        let (saga, sagas) = (Arc::new(saga), shop.sagas("payments"));
        let mut session = shop.world.connect().await;
        for (key, kind) in [("cancelled", "Paid"), ("skipped", "Reminded")] {
            assert!(shop.begin(&saga, key).await);
            let event = Event {
                key,
                kind,
                payload: b"",
            };
            session.begin().await.unwrap();
            Outbox::new("payments").send(&mut session, event).await.unwrap();
            session.commit().await.unwrap();
        }
        let state = async |id: &str| sagas.state(id).await.unwrap().unwrap();
        sagas.compensate("cancelled").await.unwrap();
        // A repeated request skips only one step.
        let seen = state("skipped").await;
        sagas.skip(&seen).await.unwrap();
        sagas.skip(&seen).await.unwrap();

        let process = shop.run(&saga, "payments", shop.database(), quick());
        wait_until("the end", async || {
            state("cancelled").await.status != Status::Running
        })
        .await;
        assert_eq!(state("cancelled").await.status, Status::Compensated);
        wait_until("the skip", async || state("skipped").await.step != "pay").await;
        shop.topics.broker("payments").until_empty().await;
        assert_eq!(state("skipped").await.step, "confirm");
        process.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_deadline_applies_to_sagas_that_already_wait() {
    async fn upgrade(shop: Shop) {
        let pay = || Step::new("pay", wait_for_payment);
        let earlier: Arc<Checkout> = Arc::new(Saga::new("payments").step(pay()));
        let process = shop.run(&earlier, "payments", shop.database(), quick());
        assert!(shop.begin(&earlier, "42").await);
        let waiting = "select count(*) from unanimo_sagas where due = 9223372036854775807";
        shop.world.wait_for(1, waiting).await;
        process.abort();
        assert!(process.await.unwrap_err().is_cancelled());

        let later: Checkout = Saga::new("payments").step(pay().within(Duration::from_millis(1)));
        let process = shop.run(&Arc::new(later), "payments", shop.database(), quick());
        wait_for(&shop.sagas("payments"), "42", Status::Compensated).await;
        process.abort();
    }
    let [postgres, mariadb] = Shop::both("saga_new_deadline").await;
    tokio::join!(upgrade(postgres), upgrade(mariadb));
}
