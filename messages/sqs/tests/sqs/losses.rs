//! Queues that could lose or reorder messages.

use aws_sdk_sqs::types::QueueAttributeName::{
    self, ApproximateNumberOfMessages, FifoQueue, MessageRetentionPeriod, QueueArn, RedrivePolicy,
};
use tokio::net::TcpListener;
use unanimo_broker_suite::outcomes::{
    assert_failure, publish, refusal, subscription_refusal, wait_for_delivery, wait_for_error,
};
use unanimo_broker_suite::support::{message, number, receive};
use unanimo_messages_sqs::{SqsPublisher, SqsSubscriber};

use crate::failures::answer_calls;
use crate::server::{SERVER, attribute, client, create_queue, options};

async fn set(url: &str, name: QueueAttributeName, value: &str) {
    let set = client(&SERVER.address()).set_queue_attributes().queue_url(url);
    set.attributes(name, value).send().await.unwrap();
}

#[tokio::test]
async fn a_queue_with_its_defaults_gets_no_message_until_the_remedy() {
    let (topic, options) = ("defaults", options(&SERVER.address()));
    let (publisher, sent) = (SqsPublisher::new(options.clone()), message(topic, "a", 1));
    let create = || options.client.create_queue();
    // A standard queue keeps no order.
    create().queue_name(topic).send().await.unwrap();
    assert_failure(
        refusal(&publisher, &sent).await,
        (false, "FifoQueue=true,MessageRetentionPeriod=1209600"),
    );

    let fifo = create().queue_name("defaults.fifo").attributes(FifoQueue, "true");
    let url = fifo.send().await.unwrap().queue_url.unwrap();
    let remedy = format!("--queue-url {url} --attributes MessageRetentionPeriod=1209600");
    assert_failure(refusal(&publisher, &sent).await, (false, &remedy));
    assert_eq!(attribute(&url, ApproximateNumberOfMessages).await, "0");
    set(&url, MessageRetentionPeriod, "1209600").await;
    publish(&publisher, &sent).await;

    // A subscriber saves what it can.
    set(&url, MessageRetentionPeriod, "3600").await;
    assert_eq!(number(&receive(&mut SqsSubscriber::new(options, topic)).await), 1);
}

#[tokio::test]
async fn a_redrive_policy_stops_publishers_and_subscribers() {
    let (topic, options) = ("redriven", options(&SERVER.address()));
    let (url, sent) = (create_queue(topic, &[]).await, message(topic, "a", 1));
    publish(&SqsPublisher::new(options.clone()), &sent).await;
    let target = attribute(&create_queue("redrive-target", &[]).await, QueueArn).await;
    let policy = format!(r#"{{"deadLetterTargetArn":"{target}","maxReceiveCount":1}}"#);
    set(&url, RedrivePolicy, &policy).await;

    let (publisher, expected) = (SqsPublisher::new(options.clone()), "unsafe setting RedrivePolicy");
    assert_failure(refusal(&publisher, &sent).await, (false, expected));
    let mut subscriber = SqsSubscriber::new(options, topic);
    wait_for_error(&mut subscriber, expected).await;
    assert_eq!(attribute(&url, ApproximateNumberOfMessages).await, "1");

    set(&url, RedrivePolicy, "").await;
    publish(&publisher, &sent).await;
    wait_for_delivery(&mut subscriber).await;
}

/// The test server has no permissions, so the test replies as SQS does.
#[tokio::test]
async fn a_missing_permission_for_the_check_is_reported() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let options = options(&listener.local_addr().unwrap().to_string());
    let error = r#"{"__type":"com.amazon.coral.service#AccessDeniedException","message":"Not authorized."}"#;
    let server = answer_calls(&listener, |request| {
        match request.contains("GetQueueAttributes") {
            true => ("403 Forbidden", error),
            false => ("200 OK", r#"{"QueueUrl":"hidden.fifo"}"#),
        }
    });
    let refused = async {
        let (publisher, expected) = (
            SqsPublisher::new(options.clone()),
            (false, "Permit sqs:GetQueueAttributes"),
        );
        assert_failure(refusal(&publisher, &message("hidden", "a", 1)).await, expected);
        assert_failure(
            subscription_refusal(SqsSubscriber::new(options, "hidden")).await,
            expected,
        );
    };
    tokio::select! {
        () = refused => {}
        () = server => {}
    }
}
