//! Deliveries: content, redelivery and order.

use std::time::Duration;

use redis::{Value, from_redis_value};
use tokio::time::{sleep, timeout};
use unanimo_broker_suite::outcomes::publish;
use unanimo_broker_suite::support::{TIMEOUT, message, receive};
use unanimo_broker_suite::{guarantees, standby};
use unanimo_harness::{RedisServer, fresh_folder};
use unanimo_messages::{Message, Subscriber as _};
use unanimo_messages_redis::{RedisPublisher, RedisSubscriber};

use crate::server::{SERVER, acknowledge, options, redelivering, run};

#[tokio::test]
async fn a_message_is_stored_with_the_fields_of_the_binding() {
    let (topic, mut options) = ("whole", options(&SERVER.url()));
    options.confirm_timeout = Duration::MAX;
    let sent = guarantees::whole_message(topic);
    publish(&RedisPublisher::new(options), &sent).await;
    let stored = format!("{:?}", run(&SERVER.url(), "XRANGE whole - +").await.unwrap());
    for field in [
        "ce-specversion",
        "ce-id",
        "ce-source",
        "ce-type",
        "ce-subject",
        "ce-time",
        "data",
    ] {
        assert!(stored.contains(field), "{field}: {stored}");
    }
}

#[tokio::test]
async fn a_takeover_waits_for_the_last_deadline() {
    let (topic, url) = ("takeover", SERVER.url());
    let publisher = RedisPublisher::new(options(&url));
    for n in 0..10 {
        publish(&publisher, &message(topic, "a", n)).await;
    }
    run(&url, "XGROUP CREATE takeover billing 0").await.unwrap();
    let read = run(&url, "XREADGROUP GROUP billing dead STREAMS takeover >").await;
    let read: Vec<(String, Vec<(String, Value)>)> = redis::from_redis_value(read.unwrap()).unwrap();
    // Simulates a process that crashed after extending only the first five deadlines.
    for (id, _) in &read[0].1[5..] {
        let overdue = format!("XCLAIM takeover billing dead 0 {id} IDLE 60000 JUSTID");
        run(&url, &overdue).await.unwrap();
    }
    let mut subscriber = RedisSubscriber::new(redelivering(&url), topic, "billing");
    guarantees::settle_in_order(0..10, &mut subscriber).await;
}

#[tokio::test]
async fn one_process_reads_at_a_time() {
    let (topic, options) = ("alone", options(&SERVER.url()));
    let publisher = RedisPublisher::new(options.clone());
    let subscribe = || RedisSubscriber::new(options.clone(), topic, "billing");
    // One message stays unacknowledged, because Redis lets another process read as soon as this one has
    // acknowledged everything.
    standby::one_process_reads_at_a_time(topic, &publisher, subscribe, 1).await;
}

/// A stall of the machine may delay one extension past its deadline, but not all ten.
#[tokio::test]
async fn the_deadline_of_a_slow_handler_is_extended() {
    let (topic, options) = ("slow", redelivering(&SERVER.url()));
    let publisher = RedisPublisher::new(options.clone());
    let mut subscriber = RedisSubscriber::new(options.clone(), topic, "billing");
    for n in 0..10 {
        publish(&publisher, &message(topic, "a", n)).await;
        let delivery = guarantees::receive_nth(n, &mut subscriber).await;
        sleep(options.redeliver_after * 2).await;
        let idle = format!(
            "XPENDING slow billing IDLE {} - + 1",
            options.redeliver_after.as_millis()
        );
        let overdue = run(&SERVER.url(), &idle).await.unwrap();
        acknowledge(&mut subscriber, delivery.receipt).await;
        if overdue == Value::Array(Vec::new()) {
            return;
        }
    }
    panic!("the deadline of each message passed while it was handled");
}

#[tokio::test]
async fn maximum_prefetch_and_redelivery_timeout_do_not_block_delivery() {
    let (topic, mut options) = ("largest", options(&SERVER.url()));
    (options.prefetch, options.redeliver_after) = (usize::MAX, Duration::MAX);
    let publisher = RedisPublisher::new(options.clone());
    let mut subscriber = RedisSubscriber::new(options, topic, "billing");
    let mut pending = Vec::new();
    for n in 0..2 {
        publish(&publisher, &message(topic, "a", n)).await;
        pending.push(guarantees::receive_nth(n, &mut subscriber).await);
    }
}

#[tokio::test]
async fn prefetch_is_limited_by_bytes() {
    let (topic, options) = ("large", options(&SERVER.url()));
    let publisher = RedisPublisher::new(options.clone());
    for n in 0..6 {
        let large = Message {
            payload: vec![b'x'; 8 << 20].into(),
            ..message(topic, "a", n)
        };
        publish(&publisher, &large).await;
    }
    // The first acknowledgement opens a connection, which may time out. Then the test starts again with
    // another group, which receives all messages.
    'groups: for group in ["billing", "stock", "mail"] {
        let mut subscriber = RedisSubscriber::new(options.clone(), topic, group);
        for n in 0..6 {
            let delivery = receive(&mut subscriber).await;
            assert_eq!(delivery.message.unwrap().id, message(topic, "a", n).id);
            let summary = format!("XPENDING large {group}");
            let pending = run(&SERVER.url(), &summary).await.unwrap();
            let Value::Array(parts) = pending else {
                panic!("{pending:?}");
            };
            // Four messages reach the limit for unacknowledged deliveries, 32 MiB.
            assert!(matches!(parts[0], Value::Int(1..=4)), "{:?}", parts[0]);
            if subscriber.acknowledge(vec![delivery.receipt]).await.is_err() {
                continue 'groups;
            }
        }
        return;
    }
    panic!("an acknowledgement failed in every group");
}

/// `XINFO STREAM` copies the first and the last message, and blocks the server meanwhile.
#[tokio::test]
async fn an_idle_subscriber_copies_no_messages() {
    let server = RedisServer::start(&fresh_folder(), &[]).unwrap();
    let url = server.url();
    let mut subscriber = RedisSubscriber::new(options(&url), "idle", "billing");
    publish(&RedisPublisher::new(options(&url)), &message("idle", "a", 0)).await;
    guarantees::settle_in_order(0..1, &mut subscriber).await;
    let until_blocked = async || loop {
        let commands: String = from_redis_value(run(&url, "INFO commandstats").await.unwrap()).unwrap();
        if commands.contains("cmdstat_xread:") && commands.contains("cmdstat_eval:") {
            return commands;
        }
        sleep(Duration::from_millis(20)).await;
    };
    // The first round may still set the group's counter.
    let mut commands = String::new();
    for _ in 0..2 {
        run(&url, "CONFIG RESETSTAT").await.unwrap();
        commands = timeout(TIMEOUT, until_blocked()).await.unwrap();
    }
    assert!(!commands.contains("xinfo|stream"), "{commands}");
}

#[tokio::test]
async fn an_attribute_that_is_not_text_makes_a_message_unreadable() {
    let (url, topic) = (SERVER.url(), "conventions");
    let mut subscriber = RedisSubscriber::new(options(&url), topic, "billing");
    let binary = format!(
        "EVAL redis.call('XADD',KEYS[1],'*','ce-id','8','ce-source','erp','ce-type','Paid','ce-subject','\\255') 1 {topic}"
    );
    run(&url, &binary).await.unwrap();
    let unreadable = receive(&mut subscriber).await.message.unwrap_err();
    assert_eq!(unreadable.reason, "the field ce-subject is not UTF-8");
}
