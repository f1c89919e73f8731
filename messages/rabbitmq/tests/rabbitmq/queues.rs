//! The library declares missing queues, uses safe ones, and refuses the others.

use lapin::options::QueueDeclareOptions;
use lapin::types::AMQPValue;
use unanimo_broker_suite::support::{message, number, receive};
use unanimo_messages::{PublishError, Publisher as _, Subscriber as _};
use unanimo_messages_rabbitmq::RabbitMqPublisher;

use crate::server::{Admin, SERVER, options, publisher, subscriber};

fn text(value: &str) -> AMQPValue {
    AMQPValue::LongString(value.into())
}

#[tokio::test]
async fn a_queue_that_loses_or_reorders_is_refused_until_it_is_replaced() {
    let server = SERVER.read().await;
    let (admin, publisher) = (Admin::connect(&server).await, publisher(&server));
    let (durable, large) = (QueueDeclareOptions::durable(), AMQPValue::LongInt(600_000));
    let quorum = ("x-queue-type", text("quorum"));
    let single = ("x-single-active-consumer", AMQPValue::Boolean(true));
    let cases = [
        ("durable", QueueDeclareOptions::default(), vec![]),
        ("auto_delete", durable.auto_delete(), vec![]),
        ("x-expires", durable, vec![("x-expires", large.clone())]),
        ("x-message-ttl", durable, vec![("x-message-ttl", large.clone())]),
        ("x-overflow", durable, vec![("x-max-length", large.clone())]),
        (
            "x-overflow",
            durable,
            vec![("x-max-length-bytes", large), ("x-overflow", text("drop-head"))],
        ),
        ("x-queue-type", durable, vec![("x-queue-type", text("stream"))]),
        ("x-single-active-consumer", durable, vec![quorum.clone()]),
        (
            "x-delivery-limit",
            durable,
            vec![quorum, single, ("x-delivery-limit", AMQPValue::LongInt(5))],
        ),
    ];
    for (index, (setting, flags, arguments)) in cases.into_iter().enumerate() {
        let queue = format!("unsafe-{index}");
        admin.declare_with(&queue, flags, &arguments).await;
        let error = publisher.publish(&message(&queue, "a", 1)).await.unwrap_err();
        assert!(matches!(error, PublishError::Unavailable { .. }), "{error}");
        let refusal = subscriber(&server, &queue).receive().await.map(drop).unwrap_err();
        for reason in [error.to_string(), refusal.to_string()] {
            assert!(
                reason.contains(&format!("unsafe setting {setting}:")),
                "{setting}: {reason}"
            );
            assert!(reason.contains(&format!("delete_queue {queue}")), "{reason}");
        }
    }
    admin.delete("unsafe-0").await;
    publisher.publish(&message("unsafe-0", "a", 2)).await.unwrap();
    assert_eq!(number(&receive(&mut subscriber(&server, "unsafe-0")).await), 2);
}

#[tokio::test]
async fn a_safe_queue_is_used_whatever_its_other_arguments() {
    let server = SERVER.read().await;
    let (admin, publisher) = (Admin::connect(&server).await, publisher(&server));
    let arguments = [
        ("x-single-active-consumer", AMQPValue::Boolean(true)),
        ("x-max-length", AMQPValue::ShortInt(100)),
        ("x-overflow", text("reject-publish")),
        ("x-dead-letter-exchange", text("")),
        ("x-dead-letter-routing-key", text("42")),
    ];
    // With the long name the server cuts its replies short.
    for (queue, arguments) in [
        ("bounded".to_owned(), &arguments[..]),
        ("q".repeat(240), &arguments[..1]),
    ] {
        admin.declare(&queue, arguments).await;
        publisher.publish(&message(&queue, "a", 1)).await.unwrap();
        assert_eq!(number(&receive(&mut subscriber(&server, &queue)).await), 1);
    }
}

#[tokio::test]
async fn a_deleted_queue_is_declared_again() {
    let server = SERVER.read().await;
    let (admin, publisher) = (Admin::connect(&server).await, publisher(&server));
    admin.declare("deleted", &[]).await;
    publisher.publish(&message("deleted", "a", 1)).await.unwrap();
    admin.delete("deleted").await;
    let error = publisher.publish(&message("deleted", "a", 2)).await.unwrap_err();
    assert!(error.to_string().contains("it was deleted"), "{error}");
    publisher.publish(&message("deleted", "a", 2)).await.unwrap();
    assert_eq!(number(&receive(&mut subscriber(&server, "deleted")).await), 2);
}

#[tokio::test]
async fn a_missing_permission_for_the_check_is_named() {
    let server = SERVER.read().await;
    Admin::connect(&server).await.declare("permitted", &[]).await;
    server.control(&["add_user", "bob", "secret"]).unwrap();
    server
        .control(&["set_permissions", "bob", "^$", ".*", ".*"])
        .unwrap();
    let mut options = options(&server);
    options.url = options.url.replace("guest:guest", "bob:secret");
    let publisher = RabbitMqPublisher::new(options).unwrap();
    let error = publisher
        .publish(&message("permitted", "a", 1))
        .await
        .unwrap_err();
    assert!(matches!(error, PublishError::Unavailable { .. }), "{error}");
    assert!(error.to_string().contains("permission to configure"), "{error}");
}
