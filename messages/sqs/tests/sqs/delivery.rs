//! Deliveries: content, redelivery and order.

use aws_sdk_sqs::types::QueueAttributeName;
use tokio::time::sleep;
use unanimo_broker_suite::guarantees;
use unanimo_broker_suite::support::{message, number, receive};
use unanimo_messages::{Publisher as _, Subscriber as _};
use unanimo_messages_sqs::{SqsOptions, SqsPublisher, SqsSubscriber};

use crate::server::{SERVER, attribute, client, create_queue, options, redelivering_after};

#[tokio::test]
async fn a_message_is_stored_once_with_the_attributes_of_the_binding() {
    let (topic, address) = ("whole", SERVER.address());
    let url = create_queue(topic, &[]).await;
    let sent = guarantees::whole_message(topic);
    let publisher = SqsPublisher::new(options(&address));
    publisher.publish(&sent).await.unwrap();
    // A duplicate is confirmed, but not stored.
    publisher.publish(&sent).await.unwrap();
    let stored = attribute(&url, QueueAttributeName::ApproximateNumberOfMessages).await;
    assert_eq!(stored, "1");

    let peek = client(&address).receive_message().queue_url(url);
    let peeked = peek.visibility_timeout(0).message_attribute_names("All").send();
    let peeked = peeked.await.unwrap().messages.unwrap().remove(0);
    let attributes = peeked.message_attributes.unwrap();
    for (name, value) in [
        ("ce-specversion", "1.0"),
        ("ce-type", "OrderPlaced"),
        ("ce-subject", "Zoë's order, 100%"),
        ("ce-time", "2023-11-14T22:13:20Z"),
        ("unanimo-transaction", "0190-transaction"),
    ] {
        assert_eq!(attributes[name].string_value(), Some(value), "{name}");
    }
}

#[tokio::test]
async fn a_key_waits_for_its_earlier_messages_at_another_process() {
    let topic = "shared";
    create_queue(topic, &[]).await;
    let options = SqsOptions {
        prefetch: 1,
        ..options(&SERVER.address())
    };
    let publisher = SqsPublisher::new(options.clone());
    publisher.publish(&message(topic, "a", 0)).await.unwrap();
    let mut first = SqsSubscriber::new(options.clone(), topic);
    let earlier = receive(&mut first).await;
    publisher.publish(&message(topic, "a", 1)).await.unwrap();
    publisher.publish(&message(topic, "b", 2)).await.unwrap();
    let mut second = SqsSubscriber::new(options, topic);
    let other = receive(&mut second).await;
    assert_eq!(number(&other), 2);

    first.acknowledge(vec![earlier.receipt]).await.unwrap();
    second.acknowledge(vec![other.receipt]).await.unwrap();
    let later = tokio::select! {
        delivery = receive(&mut first) => delivery,
        delivery = receive(&mut second) => delivery,
    };
    assert_eq!(number(&later), 1);
}

/// A stall of the machine may delay one extension past its deadline, but not all ten.
#[tokio::test]
async fn the_deadline_of_a_slow_handler_is_extended() {
    let topic = "slow";
    let url = create_queue(topic, &[]).await;
    let options = SqsOptions {
        // With one unacknowledged message the subscriber receives nothing else, so the server shows the
        // message as visible if its deadline is missed.
        prefetch: 1,
        ..redelivering_after(&SERVER.address(), 1)
    };
    let publisher = SqsPublisher::new(options.clone());
    let mut subscriber = SqsSubscriber::new(options.clone(), topic);
    for n in 0..10 {
        publisher.publish(&message(topic, "a", n)).await.unwrap();
        let delivery = receive(&mut subscriber).await;
        assert_eq!(number(&delivery), n);
        sleep(options.redeliver_after * 2).await;
        let overdue = attribute(&url, QueueAttributeName::ApproximateNumberOfMessages).await;
        subscriber.acknowledge(vec![delivery.receipt]).await.unwrap();
        if overdue == "0" {
            return;
        }
    }
    panic!("the deadline of each message passed while it was handled");
}
