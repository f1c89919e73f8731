//! A message of another producer that the client cannot parse.

use async_nats::jetstream::stream::Config;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use unanimo_broker_suite::outcomes::publish;
use unanimo_broker_suite::support::{TIMEOUT, message, number};
use unanimo_messages::Subscriber as _;
use unanimo_messages_nats::{NatsPublisher, NatsSubscriber};

use crate::server::{SERVER, create_stream, receive_after_failures, redelivering};

/// Stores a message whose header has a space in its name, which the client refuses to send.
async fn publish_bad_header(topic: &str) {
    let mut server = TcpStream::connect(SERVER.address()).await.unwrap();
    let header = "NATS/1.0\r\nTwo words: a\r\n\r\n";
    let length = header.len();
    let commands = format!(
        "CONNECT {{\"headers\":true}}\r\nSUB stored 1\r\nHPUB {topic} stored {length} {length}\r\n{header}\r\n"
    );
    server.write_all(commands.as_bytes()).await.unwrap();
    let mut replies = BufReader::new(server).lines();
    while !replies.next_line().await.unwrap().unwrap().contains("\"seq\"") {}
}

#[tokio::test]
async fn a_header_that_blocks_the_subscription_is_reported_with_its_remedy() {
    let (url, topic) = (SERVER.url(), "unparsable");
    let stream = create_stream(&url, topic, Config::default()).await;
    timeout(TIMEOUT, publish_bad_header(topic)).await.unwrap();
    publish(&NatsPublisher::new(redelivering(&url)), &message(topic, "a", 2)).await;
    let mut subscriber = NatsSubscriber::new(redelivering(&url), topic, "billing");
    let reported = async {
        while !subscriber
            .receive()
            .await
            .unwrap_err()
            .to_string()
            .contains("nats stream rmm unparsable")
        {}
    };
    timeout(TIMEOUT, reported).await.unwrap();
    assert!(stream.delete_message(1).await.unwrap());
    assert_eq!(number(&receive_after_failures(&mut subscriber).await), 2);
}
