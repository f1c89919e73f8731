//! The suite that every adapter passes.

use std::fmt::Debug;
use std::sync::LazyLock;

use unanimo_broker_suite::suite;
use unanimo_broker_suite::suite::Broker;
use unanimo_harness::{RedisServer, fresh_folder};
use unanimo_messages::{Publisher, Subscriber};
use unanimo_messages_redis::{RedisPublisher, RedisSubscriber};

use crate::server::{execute, options, redelivering};

suite!(Redis);

/// A server with the lowest size limit. The default of 512 MiB is checked before a message is sent.
static SERVER: LazyLock<RedisServer> =
    LazyLock::new(|| RedisServer::start(&fresh_folder(), &[("proto-max-bulk-len", "1048576")]).unwrap());

struct Redis {
    url: String,
    topic: &'static str,
}

impl Broker for Redis {
    const OVERSIZED: usize = 2_000_000;
    const WRONG_URLS: &[&str] = &[
        "",
        "localhost",
        "http://shop:hush@localhost",
        "redis://",
        "redis://localhost:x",
        "redis://localhost/x",
        "unix:///redis",
    ];

    async fn create(topic: &'static str) -> Self {
        Self {
            url: SERVER.url(),
            topic,
        }
    }

    async fn create_failing(topic: &'static str) -> (Self, impl FnMut() + Send + 'static) {
        let mut server = RedisServer::start(&fresh_folder(), &[]).unwrap();
        (
            Self {
                url: server.url(),
                topic,
            },
            move || {
                server.kill().unwrap();
                server.restart().unwrap();
            },
        )
    }

    fn publisher(&self) -> impl Publisher {
        RedisPublisher::new(options(&self.url))
    }

    fn subscriber(&self) -> impl Subscriber<Receipt: Debug> {
        RedisSubscriber::new(redelivering(&self.url), self.topic, "billing")
    }

    async fn send_foreign(&self, headers: &[(&str, &str)], body: &str) {
        let mut append = redis::cmd("XADD");
        append.arg(self.topic).arg("*").arg(headers).arg("data").arg(body);
        execute(&self.url, &append).await.unwrap();
    }

    fn check_url(url: &str) -> Result<(), String> {
        let checked = RedisPublisher::new(options(url)).check();
        checked.inspect_err(|reason| assert!(reason.contains("write rediss://"), "{reason}"))
    }
}

#[test]
fn a_url_may_have_a_database() {
    Redis::check_url("redis://localhost/1").unwrap();
}
