//! The server blocks its publishers or changes a password while messages are in flight.

use std::fs;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use unanimo_broker_suite::outcomes::{wait_for_delivery, wait_for_error};
use unanimo_broker_suite::support::{message, receive};
use unanimo_messages::{Message, PublishError, Publisher, Subscriber as _};
use unanimo_messages_rabbitmq::{RabbitMqPublisher, RabbitMqSubscriber};

use crate::server::{Admin, SERVER, options, publisher};

/// Longer than the slowest command of an administrator.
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
async fn a_publisher_reports_a_memory_alarm_and_continues_after_it() {
    let server = SERVER.write().await;
    Admin::connect(&server).await.declare("memory", &[]).await;
    let publisher = publisher(&server);
    publisher.publish(&message("memory", "a", 0)).await.unwrap();
    server.control(&["set_vm_memory_high_watermark", "0"]).unwrap();
    // The server blocks a connection at its next publish. The connection may be lost before that, because the
    // command has blocked this thread, and with it the client's heartbeats.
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
    let old = receive(&mut subscriber).await.receipt;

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
    // On the new connection, the old receipt's delivery tag may belong to another message.
    let error = subscriber.acknowledge(vec![old]).await.unwrap_err();
    assert!(error.to_string().contains("redelivers the message"), "{error}");
}
