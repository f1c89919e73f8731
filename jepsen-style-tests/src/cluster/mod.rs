//! The processes: coordinators and participants, each with an address, a data folder and a log of its own.

mod config;
mod connections;
mod database;
mod disk;
mod error;
mod health;
mod layout;
mod nodes;
mod processes;
mod queries;
mod second_process;
mod topology;

pub use crate::member::Member;
pub use config::Settings;
pub(crate) use config::node_settings;
pub use connections::{Caller, Connections, ConnectionsError};
pub use database::{Database, ForeignConnections, Product, Row};
pub use disk::{Disk, sweep as sweep_disks, unavailable as disks_unavailable};
pub use error::{ClusterError, DatabaseError};
pub use layout::{Addresses, CLUSTER, Layout};
pub use processes::Cluster;
pub use topology::Topology;
