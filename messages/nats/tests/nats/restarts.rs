//! A server that loses its store.

use async_nats::jetstream::stream::Config;
use unanimo_broker_suite::outcomes::publish;
use unanimo_broker_suite::support::{message, number, receive};
use unanimo_harness::{NatsServer, fresh_folder};
use unanimo_messages::Subscriber as _;
use unanimo_messages_nats::{NatsPublisher, NatsSubscriber};

use crate::server::{create_stream, options, receive_after_failures};

#[tokio::test]
async fn a_new_message_with_the_sequence_number_of_a_held_one_is_delivered() {
    let topic = "orders";
    let mut server = NatsServer::start(&fresh_folder(), &[]).unwrap();
    let url = server.url();
    create_stream(&url, topic, Config::default()).await;
    publish(&NatsPublisher::new(options(&url)), &message(topic, "a", 1)).await;
    let mut subscriber = NatsSubscriber::new(options(&url), topic, "billing");
    let held = receive(&mut subscriber).await;

    server.set(&[("jetstream", "{ store_dir: empty }")]);
    server.restart().unwrap();
    create_stream(&url, topic, Config::default()).await;
    publish(&NatsPublisher::new(options(&url)), &message(topic, "a", 2)).await;
    let new = receive_after_failures(&mut subscriber).await;
    assert_eq!(number(&new), 2);
    // The server would apply this acknowledgement to the new message.
    subscriber.acknowledge(vec![held.receipt]).await.unwrap_err();
}
