//! Each refusal names its remedy, and affects no other message.

use futures::{StreamExt as _, stream};
use lapin::types::AMQPValue;
use tokio::time::timeout;
use unanimo_broker_suite::support::{TIMEOUT, message, next_delivery, receive};
use unanimo_harness::PortBlock;
use unanimo_messages::{Message, PublishError, Publisher as _, SubscribeError, Subscriber as _};
use unanimo_messages_rabbitmq::{RabbitMqOptions, RabbitMqPublisher, RabbitMqSubscriber};

use crate::server::{Admin, MAX_MESSAGE, SERVER, find, options, publisher, subscriber, tap};

fn refused(result: Result<(), PublishError>) -> String {
    match result.unwrap_err() {
        PublishError::Refused { reason } => reason,
        other @ PublishError::Unavailable { .. } => panic!("{other}"),
    }
}

fn unavailable(result: Result<(), PublishError>) -> String {
    match result.unwrap_err() {
        PublishError::Unavailable { reason } => reason,
        other @ PublishError::Refused { .. } => panic!("{other}"),
    }
}

#[tokio::test]
async fn an_error_fails_only_its_own_concurrent_publish() {
    let server = SERVER.read().await;
    let admin = Admin::connect(&server).await;
    admin.declare("among", &[]).await;
    let (exchange, queue) = ("amq.direct", "among");
    let bound = admin.0.queue_bind(
        queue.into(),
        exchange.into(),
        queue.into(),
        Default::default(),
        Default::default(),
    );
    bound.await.unwrap();
    let mut options = options(&server);
    options.exchange = exchange.to_owned();
    let publisher = RabbitMqPublisher::new(options).unwrap();
    let large = vec![0; MAX_MESSAGE + 1];
    // For every fifth message there is no queue, and some are too large.
    let results = stream::iter(0..1000).map(async |number| {
        let mut message = message("among", "a", number);
        if number % 5 == 0 {
            message.topic = format!("nowhere-{number}");
        } else if number % 101 == 0 {
            message.payload = large.clone().into();
        }
        let result = publisher.publish(&message).await;
        (number, message, result)
    });
    let results: Vec<_> = results.buffer_unordered(200).collect().await;
    let mut stored = Vec::new();
    for (number, message, result) in results {
        if number % 5 == 0 {
            let reason = unavailable(result);
            let expected = format!(
                "the exchange {exchange} has no queue for {}: bind one",
                message.topic
            );
            assert!(reason.starts_with(&expected), "{reason}");
        } else if number % 101 == 0 {
            let reason = refused(result);
            assert!(reason.contains("raise max_message_size"), "{reason}");
        } else {
            result.unwrap();
            stored.push(message.id);
        }
    }
    let mut taken = admin.take_all("among").await;
    taken.sort();
    stored.sort();
    assert_eq!(taken, stored);
}

#[tokio::test]
async fn a_message_beyond_amqp_limits_is_refused() {
    let server = SERVER.read().await;
    let admin = Admin::connect(&server).await;
    admin.declare("limits", &[]).await;
    let publisher = publisher(&server);
    let long = "x".repeat(300);
    for (message, expected) in [
        (
            Message {
                topic: long.clone(),
                ..message("limits", "a", 1)
            },
            "its topic has 300 bytes",
        ),
        (
            Message {
                id: long,
                ..message("limits", "a", 1)
            },
            "its id has 300 bytes",
        ),
        (
            Message {
                id: "a\0b".to_owned(),
                ..message("limits", "a", 1)
            },
            "AMQP cannot carry it",
        ),
        (message("limits", &"x".repeat(200_000), 1), "shorten the key"),
    ] {
        let reason = refused(publisher.publish(&message).await);
        assert!(reason.contains(expected), "{reason}");
    }
    // The longest id, the largest payload and a long key are accepted.
    let key = "x".repeat(100_000);
    let largest = Message {
        payload: vec![7; MAX_MESSAGE].into(),
        ..message("limits", &key, 2)
    };
    let largest = Message {
        id: "x".repeat(255),
        ..largest
    };
    publisher.publish(&largest).await.unwrap();
    let delivery = receive(&mut subscriber(&server, "limits")).await;
    assert!(delivery.message.unwrap() == largest);
}

#[tokio::test]
async fn a_full_queue_takes_messages_when_it_has_room() {
    let server = SERVER.read().await;
    let admin = Admin::connect(&server).await;
    let limits = [
        ("x-max-length", AMQPValue::LongInt(1)),
        ("x-overflow", AMQPValue::LongString("reject-publish".into())),
    ];
    admin.declare("full", &limits).await;
    let publisher = publisher(&server);
    let (mut stored, mut number) = (Vec::new(), 0);
    // A full queue may still accept a few messages.
    let reason = loop {
        let message = message("full", "a", number);
        match publisher.publish(&message).await {
            Ok(()) => stored.push(message.id),
            result => break unavailable(result),
        }
        number += 1;
    };
    assert!(reason.contains("reject-publish") && number > 0, "{reason}");
    assert_eq!(admin.take_all("full").await, stored);
    publisher.publish(&message("full", "a", number)).await.unwrap();
}

#[tokio::test]
async fn a_wrong_address_name_or_password_is_a_retryable_error() {
    let server = SERVER.read().await;
    let (url, address) = (server.url(), server.address());
    // A reserved port without a server.
    let ports = PortBlock::claim().unwrap();
    let silent = ports.address(0);
    let mut other_exchange = options(&server);
    other_exchange.exchange = "nowhere".to_owned();
    for (options, expected) in [
        (
            RabbitMqOptions::new(url.replace(":guest", ":hush")),
            format!("RabbitMQ at {address} rejected the login of guest: check the credentials"),
        ),
        (
            RabbitMqOptions::new(format!("{url}/none")),
            "create it".to_owned(),
        ),
        (
            RabbitMqOptions::new(url.replace(&address, &silent)),
            format!("cannot connect to RabbitMQ at {silent}"),
        ),
        (other_exchange, "Declare the exchange".to_owned()),
    ] {
        let publisher = RabbitMqPublisher::new(options.clone()).unwrap();
        // Concurrent callers wait for the same connection attempt.
        let messages = [1, 2, 3].map(|number| message("any", "a", number));
        for result in futures::future::join_all(messages.iter().map(|one| publisher.publish(one))).await {
            let reason = unavailable(result);
            assert!(reason.contains(&expected) && !reason.contains("hush"), "{reason}");
        }
    }
}

#[tokio::test]
async fn a_refused_subscription_names_the_cause() {
    let server = SERVER.read().await;
    let admin = Admin::connect(&server).await;
    let mut subscriber = subscriber(&server, "later");
    let first = message("later", "a", 1);
    publisher(&server).publish(&first).await.unwrap();
    let delivery = receive(&mut subscriber).await;
    assert_eq!(delivery.message.unwrap(), first);
    admin
        .0
        .queue_delete("later".into(), Default::default())
        .await
        .unwrap();
    let error = subscriber.receive().await.map(drop).unwrap_err();
    assert!(error.to_string().contains("the queue was deleted"), "{error}");

    let url = server.url().replace(":guest", ":hush");
    let mut subscriber = RabbitMqSubscriber::new(RabbitMqOptions::new(url), "later").unwrap();
    let error = subscriber.receive().await.map(drop).unwrap_err();
    assert!(matches!(error, SubscribeError::Refused { .. }), "{error}");
    assert!(!error.to_string().contains("hush"));
}

#[tokio::test]
async fn errors_of_closed_channels_do_not_affect_later_messages() {
    let server = SERVER.read().await;
    publisher(&server)
        .publish(&message("reused", "a", 0))
        .await
        .unwrap();
    let options = RabbitMqOptions::new(format!("{}?channel_max=4&connection_timeout=60000", server.url()));
    let (publisher, small) = (
        RabbitMqPublisher::new(options).unwrap(),
        message("reused", "a", 1),
    );
    let large = Message {
        payload: vec![0; MAX_MESSAGE + 1].into(),
        ..small.clone()
    };
    for _ in 0..4 {
        refused(publisher.publish(&large).await);
    }
    // Every channel id was last used by a channel that the server closed, so this attempt may fail, but it
    // must not report the message as refused.
    let first = publisher.publish(&small).await;
    assert!(!matches!(first, Err(PublishError::Refused { .. })), "{first:?}");
    publisher.publish(&small).await.unwrap();
}

#[tokio::test]
async fn a_message_with_a_binary_property_is_reported() {
    let server = SERVER.read().await;
    Admin::connect(&server).await.declare("binary", &[]).await;
    let (proxy, proxied) = tap(&server).await;
    // The client cannot send such a property, so the proxy makes the message id invalid UTF-8.
    let forwarding = proxy.forward(async |chunk| {
        while let Some(at) = find(chunk, b"binary-a-1") {
            chunk[at] = 0xff;
        }
    });
    let (publisher, sent) = (
        RabbitMqPublisher::new(proxied).unwrap(),
        message("binary", "a", 1),
    );
    tokio::select! {
        () = forwarding => panic!("the connection was closed"),
        published = publisher.publish(&sent) => published.unwrap(),
    }
    let mut subscriber = subscriber(&server, "binary");
    // Retries, because the client loses the parse error if the connection fails while the subscription
    // begins.
    let reported = async {
        loop {
            let error = next_delivery(&mut subscriber).await.err().unwrap();
            if error.to_string().contains("not UTF-8") {
                return;
            }
        }
    };
    timeout(TIMEOUT, reported).await.unwrap();
}

#[tokio::test]
async fn a_url_may_have_several_hosts_and_a_final_slash() {
    let server = SERVER.read().await;
    Admin::connect(&server).await.declare("hosts", &[]).await;
    // Reserved ports without a server.
    let ports = PortBlock::claim().unwrap();
    let (silent, other, address) = (ports.address(0), ports.address(1), server.address());
    let options =
        |hosts: &str| RabbitMqOptions::new(format!("amqp://guest:guest@{hosts}/?connection_timeout=60000"));
    for hosts in [
        address.clone(),
        format!("{silent},{address}"),
        format!("{address},{silent}"),
    ] {
        let publisher = RabbitMqPublisher::new(options(&hosts)).unwrap();
        publisher.publish(&message("hosts", "a", 1)).await.unwrap();
        let mut subscriber = RabbitMqSubscriber::new(options(&hosts), "hosts").unwrap();
        receive(&mut subscriber).await;
        subscriber.close().await;
    }
    let publisher = RabbitMqPublisher::new(options(&format!("{silent},{other}"))).unwrap();
    let reason = unavailable(publisher.publish(&message("hosts", "a", 1)).await);
    assert!(reason.contains(&silent) && reason.contains(&other), "{reason}");
    // `127.1` is not recognised as loopback, so it stands for another machine.
    for (hosts, expected) in [
        ("localhost,", "empty"),
        ("localhost,localhost:x", "port"),
        ("localhost,127.1", "plain text"),
    ] {
        let error = RabbitMqPublisher::new(options(hosts)).err().unwrap();
        assert!(error.to_string().contains(expected), "{error}");
    }
}
