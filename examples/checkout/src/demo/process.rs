//! The processes of the example.

use std::fmt;

use clap::ValueEnum;

/// The processes that can be killed, in the order in which the example kills them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Process {
    /// The first coordinator node.
    #[value(name = "coordinator-1")]
    Coordinator1,
    /// The second coordinator node.
    #[value(name = "coordinator-2")]
    Coordinator2,
    /// The third coordinator node.
    #[value(name = "coordinator-3")]
    Coordinator3,
    /// A process of the order service, which also serves the web shop.
    #[value(name = "order-service-1")]
    OrderService1,
    /// The second process of the order service.
    #[value(name = "order-service-2")]
    OrderService2,
    /// The payment service.
    PaymentService,
    /// The stock service.
    StockService,
    /// The payment provider.
    PaymentProvider,
    /// The mail service.
    MailService,
    /// The database server of all services except the stock service.
    #[value(name = "postgresql")]
    PostgreSql,
    /// The database server of the stock service.
    #[value(name = "mariadb")]
    MariaDb,
    /// The message broker.
    Nats,
}

impl Process {
    /// The coordinator nodes. A cluster of three tolerates the loss of one.
    pub const COORDINATORS: [Self; 3] = [Self::Coordinator1, Self::Coordinator2, Self::Coordinator3];

    /// The processes that serve the web shop.
    pub const SHOPS: [Self; 2] = [Self::OrderService1, Self::OrderService2];
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.to_possible_value() {
            Some(value) => f.write_str(value.get_name()),
            None => fmt::Debug::fmt(self, f),
        }
    }
}
