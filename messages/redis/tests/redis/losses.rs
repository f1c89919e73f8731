//! Settings that lose messages, and messages that were removed before they were consumed.

use redis::{Value, from_redis_value};
use tokio::time::timeout;
use unanimo_broker_suite::orders::Orders;
use unanimo_broker_suite::outcomes::{assert_failure, publish, publish_until, refusal, subscription_refusal};
use unanimo_broker_suite::support::{TIMEOUT, message, next_delivery, number, receive};
use unanimo_harness::{RedisServer, fresh_folder, wait_until};
use unanimo_messages::Subscriber as _;
use unanimo_messages_redis::{RedisPublisher, RedisSubscriber};

use crate::server::{SERVER, acknowledge, options, redelivering, run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_with_its_defaults_is_killed_and_loses_nothing() {
    let defaults = [
        ("save", "3600 1"),
        ("appendonly", "no"),
        ("appendfsync", "everysec"),
    ];
    let mut server = RedisServer::start(&fresh_folder(), &defaults).unwrap();
    let orders = Orders::send("orders", RedisPublisher::new(options(&server.url()))).await;
    let address = server.address();
    let remedy = [address.as_str(), "appendonly yes", "appendfsync always"];
    orders.assert_waiting(&remedy).await;
    server.restart().unwrap();
    orders.assert_waiting(&remedy).await;

    server.set(&[("appendonly", "yes"), ("appendfsync", "always")]);
    server.restart().unwrap();
    orders.until_confirmed().await;
    server.restart().unwrap();
    orders
        .assert_billed_once(RedisSubscriber::new(options(&server.url()), "orders", "billing"))
        .await;
}

#[tokio::test]
async fn each_connection_refuses_settings_that_lose_messages() {
    let mut server = RedisServer::start(&fresh_folder(), &[]).unwrap();
    let url = server.url();
    let publisher = RedisPublisher::new(options(&url));
    for (name, value, safe) in [
        ("appendfsync", "everysec", "always"),
        ("maxmemory-policy", "allkeys-lru", "noeviction"),
    ] {
        server.set(&[(name, value)]);
        server.restart().unwrap();
        let remedy = format!("CONFIG SET {name} {safe}");
        publish_until(&publisher, |outcome| {
            outcome
                .as_ref()
                .is_err_and(|error| error.to_string().contains(&remedy))
        })
        .await;
        run(&url, &remedy).await.unwrap();
        server.set(&[(name, safe)]);
        publish_until(&publisher, Result::is_ok).await;
    }
}

#[tokio::test]
async fn nothing_is_published_until_a_new_log_is_complete() {
    let server = RedisServer::start(&fresh_folder(), &[("appendonly", "no")]).unwrap();
    let url = server.url();
    // The delay, in microseconds for each key, keeps the rewrite from ending.
    for command in [
        "SET slow 1",
        "CONFIG SET rdb-key-save-delay 90000000",
        "CONFIG SET appendonly yes",
    ] {
        run(&url, command).await.unwrap();
    }
    let publisher = RedisPublisher::new(options(&url));
    let refused = refusal(&publisher, &message("orders", "a", 1)).await;
    assert_failure(refused, (false, "still writing its first append-only file"));
    for command in [
        "CONFIG SET appendonly no",
        "CONFIG SET rdb-key-save-delay 0",
        "CONFIG SET appendonly yes",
    ] {
        run(&url, command).await.unwrap();
    }
    publish_until(&publisher, Result::is_ok).await;
}

#[tokio::test]
async fn hidden_settings_are_refused_with_the_permission() {
    let server = RedisServer::start(&fresh_folder(), &[]).unwrap();
    run(&server.url(), "ACL SETUSER shop on >x ~* +xadd +ping +info")
        .await
        .unwrap();
    let publisher = RedisPublisher::new(options(&format!("redis://shop:x@{}", server.address())));
    let refused = refusal(&publisher, &message("orders", "a", 1)).await;
    assert!(!refused.1.contains("appendonly"), "INFO shows it: {}", refused.1);
    assert_failure(refused, (false, "+config|get"));
    run(&server.url(), "ACL SETUSER shop +config|get").await.unwrap();
    publish(&publisher, &message("orders", "a", 1)).await;
}

/// Waits until the subscriber stops without a delivery, and returns the command that it names.
async fn stop_of(subscriber: &mut RedisSubscriber) -> String {
    let error = timeout(TIMEOUT, next_delivery(subscriber))
        .await
        .unwrap()
        .unwrap_err()
        .to_string();
    error.split_once("then run: ").expect(&error).1.to_owned()
}

async fn number_after_stop(subscriber: &mut RedisSubscriber) -> usize {
    let receiving = async {
        loop {
            if let Ok(delivery) = subscriber.receive().await {
                return number(&delivery);
            }
        }
    };
    timeout(TIMEOUT, receiving).await.unwrap()
}

#[tokio::test]
async fn a_trimmed_pending_message_stops_the_subscriber_until_the_command() {
    let (url, topic) = (SERVER.url(), "trimmed");
    let publisher = RedisPublisher::new(options(&url));
    for n in 0..3 {
        publish(&publisher, &message(topic, "a", n)).await;
    }
    for command in [
        "XGROUP CREATE trimmed billing 0",
        "XREADGROUP GROUP billing dead STREAMS trimmed >",
        "XTRIM trimmed MAXLEN 1",
    ] {
        run(&url, command).await.unwrap();
    }
    let subscribe = || RedisSubscriber::new(redelivering(&url), topic, "billing");
    assert_failure(subscription_refusal(subscribe()).await, (true, "are gone"));
    let mut subscriber = subscribe();
    run(&url, &stop_of(&mut subscriber).await).await.unwrap();
    assert_eq!(number_after_stop(&mut subscriber).await, 2);
}

#[tokio::test]
async fn trimmed_unread_messages_stop_a_running_subscriber_until_the_command() {
    let (url, topic) = (SERVER.url(), "overrun");
    let publisher = RedisPublisher::new(options(&url));
    let mut one_by_one = options(&url);
    one_by_one.prefetch = 1;
    let mut subscriber = RedisSubscriber::new(one_by_one, topic, "billing");
    for n in 0..4 {
        publish(&publisher, &message(topic, "a", n)).await;
    }
    let first = receive(&mut subscriber).await;
    run(&url, "XTRIM overrun MAXLEN 1").await.unwrap();
    acknowledge(&mut subscriber, first.receipt).await;
    let command = stop_of(&mut subscriber).await;
    let other = RedisSubscriber::new(options(&url), topic, "billing");
    assert_failure(subscription_refusal(other).await, (true, command.as_str()));
    run(&url, &command).await.unwrap();
    assert_eq!(number_after_stop(&mut subscriber).await, 3);
}

/// Redis 7.0 does not log how many messages a group has read.
#[tokio::test]
async fn trimming_consumed_messages_after_a_restart_stops_nothing() {
    let mut server = RedisServer::start(&fresh_folder(), &[]).unwrap();
    let (url, topic) = (server.url(), "orders");
    let subscribe = || RedisSubscriber::new(options(&url), topic, "billing");
    let mut subscriber = subscribe();
    wait_until("the consumer group", async || {
        run(&url, "XPENDING orders billing").await.is_ok()
    })
    .await;
    for n in 0..3 {
        publish(&RedisPublisher::new(options(&url)), &message(topic, "a", n)).await;
        let delivery = receive(&mut subscriber).await;
        acknowledge(&mut subscriber, delivery.receipt).await;
    }
    drop(subscriber);
    server.restart().unwrap();
    let trimmed: Value = run(&url, "XTRIM orders MAXLEN 0").await.unwrap();
    assert!(from_redis_value::<u64>(trimmed).unwrap() >= 3);
    publish(&RedisPublisher::new(options(&url)), &message(topic, "a", 3)).await;
    assert_eq!(number(&receive(&mut subscribe()).await), 3);
}
