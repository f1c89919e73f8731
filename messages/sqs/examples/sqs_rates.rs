//! Measures how fast a relay sends an outbox to a local imitation of SQS, whose own speed limits the rates:
//! `cargo run --release -p unanimo-messages-sqs --example sqs_rates -- [SECONDS [BACKLOG]] [--loads]
//! [--json]`

#[path = "../tests/sqs/client.rs"]
mod client;

use aws_sdk_sqs::types::QueueAttributeName::{FifoQueue, MessageRetentionPeriod};
use unanimo_broker_suite::rates;
use unanimo_harness::{SqsServer, fresh_folder, target_tmp};
use unanimo_messages::BoxError;
use unanimo_messages_sqs::{SqsOptions, SqsPublisher, SqsSubscriber};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let options = rates::Options::parse()?;
    let server = SqsServer::start(&fresh_folder(), &target_tmp()?)?;
    let sqs = SqsOptions::new(client::client(&server.address()));
    let connect = async |topic: &str| -> Result<_, BoxError> {
        let create = sqs.client.create_queue().queue_name(format!("{topic}.fifo"));
        create
            .attributes(FifoQueue, "true")
            .attributes(MessageRetentionPeriod, "1209600")
            .send()
            .await?;
        Ok(SqsPublisher::new(sqs.clone()))
    };
    let subscribe = |topic: &str| Ok(SqsSubscriber::new(sqs.clone(), topic));
    rates::measure("SQS", &options, connect, subscribe).await
}
