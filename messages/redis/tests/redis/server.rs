//! One server for most tests, with a stream for each test.

use std::sync::LazyLock;
use std::time::Duration;

use redis::{AsyncConnectionConfig, RedisError, Value};
use unanimo_broker_suite::support::{TIMEOUT, is_timeout};
use unanimo_harness::{RedisServer, fresh_folder};
use unanimo_messages::Subscriber as _;
use unanimo_messages_redis::{RedisOptions, RedisReceipt, RedisSubscriber, Start};

/// The server of most tests. It ends with this process.
pub(crate) static SERVER: LazyLock<RedisServer> =
    LazyLock::new(|| RedisServer::start(&fresh_folder(), &[]).unwrap());

pub(crate) fn options(url: &str) -> RedisOptions {
    let mut options = RedisOptions::new(url);
    // Longer than a stall of the machine. Shorter than the tests' receive timeout, because a message sent to
    // a subscriber that was just dropped is redelivered only after this time.
    options.redeliver_after = TIMEOUT / 3;
    options.start = Some(Start::First);
    options
}

/// Options for a test whose messages are redelivered after a deadline.
pub(crate) fn redelivering(url: &str) -> RedisOptions {
    RedisOptions {
        redeliver_after: Duration::from_secs(1),
        ..options(url)
    }
}

/// Runs a command on the test's own connection.
pub(crate) async fn run(url: &str, command: &str) -> Result<Value, RedisError> {
    let mut words = command.split(' ');
    let mut command = redis::cmd(words.next().unwrap());
    for word in words {
        command.arg(word);
    }
    execute(url, &command).await
}

/// As [`run`], for a command with spaces in its arguments.
pub(crate) async fn execute(url: &str, command: &redis::Cmd) -> Result<Value, RedisError> {
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(TIMEOUT))
        .set_response_timeout(Some(TIMEOUT));
    let client = redis::Client::open(url).unwrap();
    let connection = client.get_multiplexed_async_connection_with_config(&config);
    let mut connection = connection.await.unwrap();
    command.query_async(&mut connection).await
}

/// Acknowledges a message. First opens the connection with retries, because a stalled disk would time out its
/// handshake.
pub(crate) async fn acknowledge(subscriber: &mut RedisSubscriber, receipt: RedisReceipt) {
    let connecting = async {
        // An empty acknowledgement only opens the connection: the server refuses the command, but stays
        // connected.
        while subscriber
            .acknowledge(Vec::new())
            .await
            .is_err_and(|error| is_timeout(&error.to_string()))
        {}
    };
    tokio::time::timeout(TIMEOUT, connecting).await.unwrap();
    subscriber.acknowledge(vec![receipt]).await.unwrap();
}
