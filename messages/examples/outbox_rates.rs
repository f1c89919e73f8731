//! Measures the cost of an outbox on PostgreSQL, and the rate at which a relay sends its messages to a broker
//! that confirms immediately: `cargo run --release -p unanimo-messages --example outbox_rates -- [SECONDS
//! [BACKLOG]] [--loads] [--json]`

use unanimo_broker_suite::rates;
use unanimo_messages::{BoxError, Delivery, Message, PublishError, Publisher, SubscribeError, Subscriber};

struct Broker;

impl Publisher for Broker {
    async fn publish(&self, _: &Message) -> Result<(), PublishError> {
        Ok(())
    }
}

/// The broker stores nothing, so a consumer receives nothing.
impl Subscriber for Broker {
    type Receipt = ();

    async fn receive(&mut self) -> Result<Delivery<()>, SubscribeError> {
        std::future::pending().await
    }

    async fn acknowledge(&mut self, _: Vec<()>) -> Result<(), SubscribeError> {
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let options = rates::Options::parse()?;
    rates::measure("none", &options, async |_: &str| Ok(Broker), |_| Ok(Broker)).await
}
