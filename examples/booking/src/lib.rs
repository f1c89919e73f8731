//! Books a journey (a seat, a room and a payment) atomically across three services.
//!
//! The application ([`journey`]) calls the services sequentially, because the price depends on the seat and
//! the room. All three join one interactive transaction: claims are provisional holds until the commit, and
//! are released if the card is refused, a call fails, or a process crashes.
//!
//! Read in this order:
//!
//! 1. [`journey`]: the application, which calls the services within a transaction.
//! 2. [`service`]: the three gRPC services, whose handlers join the caller's transaction.
//! 3. [`process`]: a server with one of the services and its participant.
//! 4. [`inventory`]: the resource manager of all three services, with stock, holds and ledger.
//!
//! The rest is not part of the application. [`demo`] starts the processes, books many journeys, and audits
//! the ledgers. [`crash`] lets the fault test kill a service at a named step.

pub mod crash;
pub mod demo;
pub mod inventory;
pub mod journey;
pub mod process;
pub mod service;

/// The messages and services of booking.proto.
#[allow(unreachable_pub, clippy::all)]
pub mod wire {
    tonic::include_proto!("booking.v1");
}

use std::fmt;
use std::str::FromStr;

/// One of the three services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Deserialize, serde::Serialize)]
pub enum ServiceKind {
    /// Seats of one flight.
    Seats,
    /// Rooms of one hotel.
    Hotel,
    /// Cards with a limit.
    Payment,
}

impl ServiceKind {
    /// All three services.
    pub const ALL: [Self; 3] = [Self::Seats, Self::Hotel, Self::Payment];

    /// The name of the service and of its participant.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Seats => "seats",
            Self::Hotel => "hotel",
            Self::Payment => "payment",
        }
    }
}

impl fmt::Display for ServiceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for ServiceKind {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL
            .into_iter()
            .find(|service_kind| service_kind.as_str() == name);
        found.ok_or_else(|| format!("{name:?} is not a service of this example; use seats, hotel or payment"))
    }
}
