//! Measures how fast a relay sends an outbox to a local Redis server, which fsyncs each message before it
//! confirms: `cargo run --release -p unanimo-messages-redis --example redis_rates -- [SECONDS [BACKLOG]]
//! [--loads] [--json]`

use unanimo_broker_suite::rates;
use unanimo_harness::{RedisServer, fresh_folder};
use unanimo_messages::BoxError;
use unanimo_messages_redis::{RedisOptions, RedisPublisher, RedisSubscriber, Start};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let options = rates::Options::parse()?;
    let server = RedisServer::start(&fresh_folder(), &[])?;
    let mut redis = RedisOptions::new(server.url());
    redis.start = Some(Start::First);
    let connect = async |_: &str| Ok(RedisPublisher::new(redis.clone()));
    let subscribe = |topic: &str| Ok(RedisSubscriber::new(redis.clone(), topic, "rates"));
    rates::measure("Redis", &options, connect, subscribe).await
}
