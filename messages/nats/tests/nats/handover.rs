//! Lost connections, and the handover to another reader.

use std::time::Duration;

use async_nats::jetstream::stream::Config;
use tokio::time::sleep;
use unanimo_messages::Subscriber as _;
use unanimo_messages_nats::{NatsPublisher, NatsSubscriber};

use crate::network::TcpProxy;
use crate::outcomes::publish;
use crate::promises;
use crate::server::{SERVER, create_stream, redelivering};
use crate::support::{message, receive};

#[tokio::test]
async fn a_late_acknowledgement_of_the_former_reader_does_not_reorder() {
    let (url, topic) = (SERVER.url(), "handover");
    let stream = create_stream(&url, topic, Config::default()).await;
    let network = TcpProxy::start(SERVER.address()).await;
    let publisher = NatsPublisher::new(redelivering(&url));
    let proxied = redelivering(&format!("nats://{}", network.address));
    let (mut former, mut receipts) = (NatsSubscriber::new(proxied, topic, "billing"), Vec::new());
    for n in 0..2 {
        publish(&publisher, &message(topic, "a", n)).await;
        receipts.push(receive(&mut former).await.receipt);
    }

    network.switch(false);
    let info = async || stream.consumer_info("billing").await.unwrap();
    // The server delivers to the former reader until it detects the lost connection.
    while info().await.num_waiting > 0 {
        sleep(Duration::from_millis(20)).await;
    }
    let delivered = info().await.delivered.consumer_sequence;
    let mut next = NatsSubscriber::new(redelivering(&url), topic, "billing");
    publish(&publisher, &message(topic, "a", 2)).await;
    // Waits until message 0 is redelivered, and meanwhile keeps extending the deadline of message 1.
    let client = async_nats::connect(&url).await.unwrap();
    while info().await.delivered.consumer_sequence < delivered + 2 {
        let second = "$JS.ACK.handover.billing.1.2.2.0.0";
        client.publish(second, "+WPI".into()).await.unwrap();
        sleep(Duration::from_millis(20)).await;
    }

    // If the server accepted this late acknowledgement of message 0, messages 1 and 2 would be pending. The next reader has received
    // messages 0 and 2, so the counts would match although message 1 is missing.
    network.switch(true);
    let _ = former.acknowledge(vec![receipts.remove(0)]).await;
    for n in 0..3 {
        promises::settle(n, &mut next).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_confirmed_is_lost_or_out_of_order_when_connections_are_cut() {
    let topic = "cut";
    create_stream(&SERVER.url(), topic, Config::default()).await;
    let network = TcpProxy::start(SERVER.address()).await;
    let options = redelivering(&format!("nats://{}", network.address));
    let publisher = NatsPublisher::new(options.clone());
    let subscriber = NatsSubscriber::new(options, topic, "billing");
    let (of_each_key, cut) = (100, move || network.cut());
    promises::nothing_confirmed_is_lost_or_out_of_order(of_each_key, topic, publisher, subscriber, cut).await;
}
