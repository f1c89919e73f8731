//! A server that is killed while messages are in flight.

use async_nats::jetstream::stream::Config;
use local_processes::NatsServer;
use unanimo_messages_nats::{NatsPublisher, NatsSubscriber};

use crate::promises;
use crate::server::{create_stream, redelivering};
use crate::support::fresh_folder;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_confirmed_is_lost_or_out_of_order_when_the_server_is_killed() {
    let topic = "orders";
    let mut server = NatsServer::start(&fresh_folder(), &[]).unwrap();
    create_stream(&server.url(), topic, Config::default()).await;
    let publisher = NatsPublisher::new(redelivering(&server.url()));
    let subscriber = NatsSubscriber::new(redelivering(&server.url()), topic, "billing");
    let restart = move || {
        server.kill().unwrap();
        server.start_again().unwrap();
    };
    promises::nothing_confirmed_is_lost_or_out_of_order_when_the_server_is_killed(
        topic, publisher, subscriber, restart,
    )
    .await;
}
