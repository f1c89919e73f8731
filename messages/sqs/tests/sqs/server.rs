//! One server for all tests, with a queue for each test.

use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use aws_sdk_sqs::types::QueueAttributeName;
use unanimo_harness::{SqsServer, fresh_folder};
use unanimo_messages_sqs::SqsOptions;

pub(crate) use crate::client::client;

/// The server of all tests. It ends with this process.
pub(crate) static SERVER: LazyLock<SqsServer> = LazyLock::new(|| {
    let programs = Path::new(env!("CARGO_TARGET_TMPDIR"));
    SqsServer::start(&fresh_folder(), programs).unwrap()
});

pub(crate) fn options(address: &str) -> SqsOptions {
    SqsOptions::new(client(address))
}

/// Options with this visibility timeout.
pub(crate) fn redelivering_after(address: &str, seconds: u64) -> SqsOptions {
    SqsOptions {
        redeliver_after: Duration::from_secs(seconds),
        ..options(address)
    }
}

/// Creates the queue of a topic, and returns its URL.
pub(crate) async fn create_queue(topic: &str, settings: &[(QueueAttributeName, &str)]) -> String {
    let create = client(&SERVER.address()).create_queue();
    let mut create = create
        .queue_name(format!("{topic}.fifo"))
        .attributes(QueueAttributeName::FifoQueue, "true")
        .attributes(QueueAttributeName::MessageRetentionPeriod, "1209600");
    for (name, value) in settings {
        create = create.attributes(name.clone(), *value);
    }
    create.send().await.unwrap().queue_url.unwrap()
}

pub(crate) async fn attribute(url: &str, name: QueueAttributeName) -> String {
    let get = client(&SERVER.address()).get_queue_attributes();
    let got = get.queue_url(url).attribute_names(name.clone()).send().await;
    got.unwrap().attributes.unwrap().remove(&name).unwrap()
}
