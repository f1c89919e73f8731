//! A server that is killed while messages are in flight.

use local_processes::RedisServer;
use unanimo_messages_redis::{RedisPublisher, RedisSubscriber};

use crate::guarantees;
use crate::server::redelivering;
use crate::support::fresh_folder;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_confirmed_is_lost_or_out_of_order_when_the_server_is_killed() {
    let topic = "orders";
    let mut server = RedisServer::start(&fresh_folder(), &[]).unwrap();
    let publisher = RedisPublisher::new(redelivering(&server.url()));
    let subscriber = RedisSubscriber::new(redelivering(&server.url()), topic, "billing");
    let restart = move || {
        server.kill().unwrap();
        server.restart().unwrap();
    };
    guarantees::nothing_confirmed_is_lost_or_out_of_order_when_the_server_is_killed(
        topic, publisher, subscriber, restart,
    )
    .await;
}
