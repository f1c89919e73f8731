//! Consumers and sagas whose names are prefixes of each other, or differ in a digit, own nothing of each
//! other.

use std::future::pending;
use std::sync::Arc;

use unanimo_messages::saga::{Progress, Saga, Status, Step};
use unanimo_messages::{BoxError, Connection as _, Consumer, ConsumerOptions, DeadLetters, Inbox, Message};
use unanimo_service_database::world::{World, message};

use super::broker::Broker;
use super::consumers::quick;
use super::crashing_database::CrashingSession;
use super::sagas::{Checkout, Order, Shop, wait_for};

const NAMES: [&str; 5] = ["shard1", "shard2", "shard10", "shard", "shard-admin"];

#[tokio::test(flavor = "multi_thread")]
async fn marks_offsets_and_dead_letters_belong_to_one_consumer() {
    for world in World::both("similar_consumers").await {
        let (marked, failing) = (message(1, 1), message(2, 1));
        for name in NAMES {
            let (inbox, mut session) = (Inbox::new(name), world.connect().await);
            session.begin().await.unwrap();
            assert!(inbox.once(&mut session, &marked).await.unwrap(), "{name}");
            session.commit().await.unwrap();

            let offsets = inbox.offsets(world.database.clone());
            for log in ["orders/1", "orders/10"] {
                assert_eq!(offsets.resume_at(log).await.unwrap(), None, "{name} {log}");
                offsets.reset(log, 5).await.unwrap();
            }

            let broker = Broker::default();
            broker.send([failing.clone()]);
            let options = ConsumerOptions {
                attempts: 1,
                ..quick()
            };
            let consumer = Consumer::new(inbox, broker.subscribe(), world.database.clone()).options(options);
            let fail = async |_: Message| -> Result<(), BoxError> { Err("out of paper".into()) };
            let running = tokio::spawn(consumer.run(fail, pending()));
            broker.until_empty().await;
            running.abort();
        }
        let letters = DeadLetters::new(world.database.clone());
        for name in NAMES.into_iter().rev() {
            assert_eq!(letters.retry_all(name).await.unwrap(), 1, "{name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saga_belongs_to_one_name() {
    for shop in Shop::both("similar_sagas").await {
        for name in NAMES {
            let sign =
                async move |_: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
                    order.log.push(name.to_owned());
                    Ok(Progress::Done)
                };
            let saga: Arc<Checkout> = Arc::new(Saga::new(name).step(Step::new("sign", sign)));
            let running = shop.run(&saga, name, shop.database(), quick());
            for id in ["10", "1"] {
                assert!(shop.begin(&saga, id).await, "{name} {id}");
                assert_eq!(wait_for(&shop.sagas(name), id, Status::Finished).await, [name]);
            }
            running.abort();
            let finished = shop.sagas(name).list(Status::Finished, "", 100).await;
            assert_eq!(finished.unwrap().len(), 2, "{name}");
        }
    }
}
