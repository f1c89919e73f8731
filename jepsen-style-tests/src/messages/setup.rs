//! The processes of a run, and their configuration.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use unanimo_harness::Process;
use unanimo_messages::BoxError;

use super::broker::Broker;
use super::database::DatabaseKind;

/// The service that sends messages and consumes them. Its participant and its database have the same name.
pub(super) const SHOP: &str = "shop";
/// The second service, whose data each order also changes.
pub(super) const STOCK: &str = "stock";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
pub(super) enum Role {
    /// One of the relays is active, and the other is its standby.
    Relay1,
    Relay2,
    /// Both consumers read the same topics, and serve the participant of the shop. With XA only the first one
    /// serves it.
    Consumer1,
    Consumer2,
    /// Serves the participant of the stock.
    Stock,
}

impl Role {
    pub(super) const ALL: [Self; 5] = [
        Self::Relay1,
        Self::Relay2,
        Self::Consumer1,
        Self::Consumer2,
        Self::Stock,
    ];
    pub(super) const RELAYS: [Self; 2] = [Self::Relay1, Self::Relay2];
    pub(super) const CONSUMERS: [Self; 2] = [Self::Consumer1, Self::Consumer2];

    pub(super) fn process(self) -> Process {
        Process::Service(match self {
            Self::Relay1 => "relay1",
            Self::Relay2 => "relay2",
            Self::Consumer1 => "consumer1",
            Self::Consumer2 => "consumer2",
            Self::Stock => "stock",
        })
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.process().fmt(f)
    }
}

/// The name of a value on the command line.
pub(super) fn name_of(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

/// A service with a participant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Service {
    /// The name of its participant.
    pub(super) name: String,
    /// The connection string of its database.
    pub(super) database: String,
    /// The folder with the certificate of its participant.
    pub(super) certificate: PathBuf,
}

/// The options that every process reads at its start.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) broker: Broker,
    pub(super) broker_url: String,
    pub(super) database: DatabaseKind,
    pub(super) shop: Service,
    pub(super) stock: Service,
    pub(super) coordinators: Vec<String>,
    /// The folder with the certificate for submitting transactions.
    pub(super) client_certificate: PathBuf,
    /// The address of each process that listens.
    pub(super) addresses: BTreeMap<Role, String>,
    /// Whether consumers deduplicate messages with the inbox.
    pub(super) with_inbox: bool,
    /// The folder with the logs.
    pub(super) folder: PathBuf,
}

impl Setup {
    pub(super) fn read(file: &Path) -> Result<Self, BoxError> {
        Ok(serde_json::from_slice(&fs::read(file)?)?)
    }

    /// Writes the setup to a file in its folder, and returns the path.
    pub(super) fn write(&self) -> Result<PathBuf, BoxError> {
        let file = self.folder.join("setup.json");
        fs::write(&file, serde_json::to_vec_pretty(self)?)?;
        Ok(file)
    }
}
