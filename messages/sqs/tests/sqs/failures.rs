//! Failures and their error messages.

use std::sync::OnceLock;
use std::time::Duration;

use aws_sdk_sqs::Client;
use aws_sdk_sqs::config::StalledStreamProtectionConfig;
use aws_sdk_sqs::config::timeout::TimeoutConfig;
use aws_sdk_sqs::types::QueueAttributeName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::timeout;
use unanimo_broker_suite::outcomes::{assert_failure, publish_until, refusal, subscription_refusal};
use unanimo_broker_suite::support::{TIMEOUT, message, number};
use unanimo_harness::PortBlock;
use unanimo_messages::{Message, Publisher as _, SubscribeError, Subscriber as _};
use unanimo_messages_sqs::{SqsOptions, SqsPublisher, SqsSubscriber};

use crate::server::{SERVER, client, create_queue, options};

async fn refused_subscription(options: SqsOptions, topic: &str) -> (bool, String) {
    subscription_refusal(SqsSubscriber::new(options, topic)).await
}

#[tokio::test]
async fn an_invalid_message_is_refused_with_the_reason() {
    create_queue("small", &[(QueueAttributeName::MaximumMessageSize, "1024")]).await;
    let publisher = SqsPublisher::new(options(&SERVER.address()));
    let large = |bytes| Message {
        payload: vec![b'x'; bytes].into(),
        ..message("small", "a", 1)
    };
    for (message, expected) in [
        (large(2_000_000), "SQS accepts 1 MiB"),
        (large(2_000), "raise the queue's MaximumMessageSize"),
        (message("two words", "a", 1), "cannot be the name of a queue"),
    ] {
        assert_failure(refusal(&publisher, &message).await, (true, expected));
    }
    publisher.publish(&message("small", "a", 1)).await.unwrap();
}

#[tokio::test]
async fn a_topic_waits_for_its_queue() {
    let options = options(&SERVER.address());
    let publisher = SqsPublisher::new(options.clone());
    let expected = "create-queue --queue-name orders.fifo";
    let refused = refusal(&publisher, &message("orders", "a", 1)).await;
    assert_failure(refused, (false, expected));
    let mut subscriber = SqsSubscriber::new(options.clone(), "orders");
    assert!(subscriber.receive().await.is_err());
    assert_failure(refused_subscription(options, "orders").await, (true, expected));

    create_queue("orders", &[]).await;
    publish_until(&publisher, Result::is_ok).await;
    let received = async {
        loop {
            // The subscriber reports the missing queue until its next attempt.
            if let Ok(delivery) = subscriber.receive().await {
                break delivery;
            }
        }
    };
    let delivery = timeout(TIMEOUT, received).await.unwrap();
    assert_eq!(number(&delivery), 1);
}

/// A queue accepts any number of messages, but SQS rate-limits calls.
#[tokio::test]
async fn a_throttled_publish_can_be_retried() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let publisher = SqsPublisher::new(options(&listener.local_addr().unwrap().to_string()));
    let message = message("busy", "a", 1);
    tokio::select! {
        refused = refusal(&publisher, &message) => assert_failure(refused, (false, "FifoThroughputLimit")),
        () = throttle_calls(&listener) => {}
    }
    create_queue("busy", &[]).await;
    tokio::select! {
        published = publisher.publish(&message) => published.unwrap(),
        () = forward_calls(&listener) => {}
    }
}

/// Replies as SQS does when it throttles a client.
async fn throttle_calls(listener: &TcpListener) {
    let error = r#"{"__type":"com.amazonaws.sqs#RequestThrottled","message":"Rate exceeded."}"#;
    answer_calls(listener, |_| ("400 Bad Request", error)).await;
}

#[tokio::test]
async fn a_refusal_for_another_reason_suggests_no_smaller_message() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let publisher = SqsPublisher::new(options(&listener.local_addr().unwrap().to_string()));
    let message = message("picky", "a", 1);
    let error = r#"{"__type":"com.amazonaws.sqs#InvalidParameterValue","message":"Too many attributes."}"#;
    let server = answer_calls(&listener, |request| match request.contains("GetQueue") {
        true => ("200 OK", r#"{"QueueUrl":"picky.fifo"}"#),
        false => ("400 Bad Request", error),
    });
    let expected = "SQS rejected the message: Too many attributes.";
    tokio::select! {
        refused = refusal(&publisher, &message) => assert_eq!(refused, (true, expected.to_owned())),
        () = server => {}
    }
}

#[tokio::test]
async fn a_rejected_receive_attempt_id_is_replaced() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _subscriber = SqsSubscriber::new(options(&listener.local_addr().unwrap().to_string()), "replayed");
    let error = r#"{"__type":"com.amazonaws.sqs#InvalidParameterValue","message":"Not retryable."}"#;
    let (first, replaced) = (OnceLock::<String>::new(), Notify::new());
    let server = answer_calls(&listener, |request| {
        let Some((_, rest)) = request.split_once(r#""ReceiveRequestAttemptId":""#) else {
            return ("200 OK", r#"{"QueueUrl":"replayed.fifo"}"#);
        };
        let id = rest.split('"').next().unwrap();
        if first.get_or_init(|| id.to_owned()).as_str() != id {
            replaced.notify_one();
        }
        ("400 Bad Request", error)
    });
    tokio::select! {
        replaced = timeout(TIMEOUT, replaced.notified()) => replaced.unwrap(),
        () = server => {}
    }
}

/// Answers each request with the status and the body that `reply` returns for it.
pub(crate) async fn answer_calls(
    listener: &TcpListener,
    reply: impl Fn(&str) -> (&'static str, &'static str),
) {
    loop {
        let (mut client, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        // The body is a JSON object.
        while !request.ends_with(b"}") && client.read_buf(&mut request).await.unwrap() > 0 {}
        let (status, body) = reply(&String::from_utf8_lossy(&request));
        let length = body.len();
        let answer =
            format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
        client.write_all(answer.as_bytes()).await.unwrap();
    }
}

/// Forwards connections to the server of all tests.
async fn forward_calls(listener: &TcpListener) {
    loop {
        let (mut client, _) = listener.accept().await.unwrap();
        tokio::spawn(async move {
            let mut server = TcpStream::connect(SERVER.address()).await.unwrap();
            let _ = copy_bidirectional(&mut client, &mut server).await;
        });
    }
}

#[tokio::test]
async fn an_unresponsive_server_is_a_retryable_error() {
    let message = message("orders", "a", 1);
    // A reserved port without a server.
    let ports = PortBlock::claim().unwrap();
    let unreachable = options(&ports.address(0));
    let expected = "check the client's region, endpoint and credentials";
    let publisher = SqsPublisher::new(unreachable.clone());
    assert_failure(refusal(&publisher, &message).await, (false, expected));
    assert_failure(
        refused_subscription(unreachable, "orders").await,
        (false, expected),
    );

    // A server that accepts connections, but never answers.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let publisher = SqsPublisher::new(SqsOptions {
        confirm_timeout: Duration::from_millis(200),
        ..options(&silent.local_addr().unwrap().to_string())
    });
    assert_failure(
        refusal(&publisher, &message).await,
        (false, "publish to SQS timed out after 200ms"),
    );
}

#[tokio::test(start_paused = true)]
async fn a_subscription_times_out_if_its_client_does_not() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = client(&silent.local_addr().unwrap().to_string())
        .config()
        .to_builder();
    let config = config
        .timeout_config(TimeoutConfig::disabled())
        .stalled_stream_protection(StalledStreamProtectionConfig::disabled());
    let mut subscriber = SqsSubscriber::new(SqsOptions::new(Client::from_conf(config.build())), "orders");
    let error = timeout(TIMEOUT, subscriber.receive()).await.unwrap().unwrap_err();
    assert!(
        matches!(&error, SubscribeError::Unavailable { reason } if reason.contains("timed out after 30s")),
        "{error}"
    );
}

#[tokio::test]
async fn plain_text_beyond_loopback_has_to_be_allowed() {
    create_queue("remote", &[]).await;
    // `127.1` reaches the test's own server, but the check reads only the text and treats it as another
    // machine.
    let mut remote = options(&SERVER.address().replace("127.0.0.1", "127.1"));
    let (sent, expected) = (message("remote", "a", 1), "set allow_plain_text");
    // The message is not at fault, so it waits in the outbox.
    assert_failure(
        refusal(&SqsPublisher::new(remote.clone()), &sent).await,
        (false, expected),
    );
    assert_failure(
        refused_subscription(remote.clone(), "remote").await,
        (false, expected),
    );
    remote.allow_plain_text = true;
    unanimo_broker_suite::outcomes::publish(&SqsPublisher::new(remote), &sent).await;
}
