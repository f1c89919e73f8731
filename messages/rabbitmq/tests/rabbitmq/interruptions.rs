//! The server stops, blocks its publishers, or changes a password while messages are in flight.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use unanimo_messages::{Message, PublishError, Publisher, SubscribeError, Subscriber as _};
use unanimo_messages_rabbitmq::{RabbitMqPublisher, RabbitMqSubscriber};

use crate::passwords::{wait_for_delivery, wait_for_error};
use crate::server::{Admin, SERVER, options, publisher, subscriber};
use crate::support::{message, number};

/// Longer than the slowest start of a server.
const TIMEOUT: Duration = Duration::from_secs(900);
const PAUSE: Duration = Duration::from_millis(50);

/// Retries until the message is confirmed.
async fn publish_with_retries(publisher: &impl Publisher, message: &Message) {
    let publish = async {
        while let Err(error) = publisher.publish(message).await {
            assert!(matches!(error, PublishError::Unavailable { .. }), "{error}");
            sleep(PAUSE).await;
        }
    };
    timeout(TIMEOUT, publish).await.unwrap();
}

#[tokio::test]
async fn nothing_is_lost_when_the_server_is_killed() {
    let mut server = SERVER.write().await;
    // A classic queue, because in Debian's version of RabbitMQ a quorum queue may stay without a leader when its only node restarts.
    Admin::connect(&server).await.declare("killed", &[]).await;
    server.sync_definitions().unwrap();
    let publisher = publisher(&server);
    let mut subscriber = subscriber(&server, "killed");
    let (is_over, over) = watch::channel(false);
    let (progress, mut progressed) = watch::channel(0);
    let (published, mut expected) = watch::channel(None);
    let (begins, mut begun) = watch::channel(false);

    let publish = async {
        // Publishes like a relay: one message in flight for each key.
        let keys = (0..32).map(async |key: u32| {
            let mut number = 0;
            while !*over.borrow() {
                publish_with_retries(&publisher, &message("killed", &key.to_string(), number)).await;
                number += 1;
                progress.send_modify(|count| *count += 1);
            }
            (key.to_string(), number)
        });
        let counts: BTreeMap<String, usize> = join_all(keys).await.into_iter().collect();
        published.send_replace(Some(counts));
    };
    let interrupt = async {
        // Waits until the consumer has the first message, which it does not acknowledge.
        begun.wait_for(|begun| *begun).await.unwrap();
        let before = *progressed.wait_for(|count| *count >= 500).await.unwrap();
        let restarted = spawn_blocking(move || {
            server.kill().unwrap();
            server.restart().unwrap();
            server
        });
        let server = restarted.await.unwrap();
        progressed.wait_for(|count| *count >= before + 500).await.unwrap();
        is_over.send_replace(true);
        server
    };
    let consume = async {
        let mut received: BTreeMap<String, usize> = BTreeMap::new();
        let (mut old, mut repeated) = (None, 0);
        loop {
            let delivery = tokio::select! {
                delivery = subscriber.receive() => delivery,
                _ = expected.wait_for(|expected| expected.as_ref() == Some(&received)) => break,
            };
            let delivery = match delivery {
                Ok(delivery) => delivery,
                Err(SubscribeError::Unavailable { .. }) => {
                    sleep(PAUSE).await;
                    continue;
                }
                Err(error) => panic!("{error}"),
            };
            let number = number(&delivery);
            let next = received.entry(delivery.message.unwrap().key).or_default();
            assert!(number <= *next, "{number} overtook {next}");
            repeated += u32::from(number < *next);
            *next = (*next).max(number + 1);
            // Keeps the first receipt until its connection is lost.
            if old.is_none() {
                old = Some(delivery.receipt);
                begins.send_replace(true);
            } else {
                let _ = subscriber.acknowledge(vec![delivery.receipt]).await;
            }
        }
        println!("{repeated} messages were delivered twice");
        assert!(repeated > 0, "the unacknowledged message was not redelivered");
        let error = subscriber.acknowledge(vec![old.unwrap()]).await.unwrap_err();
        assert!(error.to_string().contains("redelivers the message"), "{error}");
    };
    let all = async { tokio::join!(publish, interrupt, consume) };
    drop(timeout(TIMEOUT, all).await.unwrap());
}

#[tokio::test]
async fn a_publisher_reports_a_memory_alarm_and_continues_after_it() {
    let server = SERVER.write().await;
    Admin::connect(&server).await.declare("memory", &[]).await;
    let publisher = publisher(&server);
    publisher.publish(&message("memory", "a", 0)).await.unwrap();
    server.control(&["set_vm_memory_high_watermark", "0"]).unwrap();
    // The server blocks a connection at its next publish. The connection may be lost before that, because the command has
    // blocked this thread, and with it the client's heartbeats.
    let until_refused = async {
        loop {
            let published = publisher.publish(&message("memory", "a", 1)).await;
            if published.is_err_and(|error| error.to_string().contains("rabbitmq-diagnostics alarms")) {
                break;
            }
        }
    };
    timeout(TIMEOUT, until_refused).await.unwrap();
    server.control(&["set_vm_memory_high_watermark", "0.4"]).unwrap();
    publish_with_retries(&publisher, &message("memory", "a", 3)).await;
}

#[tokio::test]
async fn a_changed_password_needs_no_restart() {
    let server = SERVER.write().await;
    Admin::connect(&server).await.declare("password", &[]).await;
    let file = server.folder().join("password");
    server.control(&["add_user", "ann", "first"]).unwrap();
    server
        .control(&["set_permissions", "ann", ".*", ".*", ".*"])
        .unwrap();
    fs::write(&file, "first\n").unwrap();
    let mut options = options(&server);
    options.url = options.url.replace("guest:guest", "ann");
    options.password_file = Some(file.clone());
    let publisher = RabbitMqPublisher::new(options.clone()).unwrap();
    publisher.publish(&message("password", "a", 1)).await.unwrap();
    let mut subscriber = RabbitMqSubscriber::new(options, "password").unwrap();
    wait_for_delivery(&mut subscriber).await;

    server.control(&["change_password", "ann", "second"]).unwrap();
    server
        .control(&["close_all_user_connections", "ann", "the password has changed"])
        .unwrap();
    let refused = async {
        loop {
            let published = publisher.publish(&message("password", "a", 2)).await;
            if published.is_err_and(|error| error.to_string().contains("rejected the login of ann")) {
                break;
            }
        }
    };
    timeout(TIMEOUT, refused).await.unwrap();
    wait_for_error(&mut subscriber, "rejected the login of ann").await;
    fs::write(&file, "second\n").unwrap();
    publisher.publish(&message("password", "a", 2)).await.unwrap();
    wait_for_delivery(&mut subscriber).await;
}
