//! The processes of a run: coordinators and participants, each with an address, a data folder and a log.
//!
//! `unanimo-harness` starts and signals the processes, writes the nodes' configuration, and provides
//! certificates and database servers. Its own `Cluster` runs everything on the loopback interface and on one
//! disk, and fails when a process exits. Faults need more, which [`Cluster`] adds:
//!
//! - A [`Topology`] puts each process into a network namespace or behind a proxy, so that a fault can cut the
//!   link between any two.
//! - Each process may have a [`Disk`] of its own, which a fault can fill or shut down.
//! - With an [`Sdk`], each participant is two agents and a service.
//! - A fault may excuse the exit of a process. Any other exit is a finding.
//! - Each fault starts from a healthy cluster, which [`Cluster::wait_until_healthy`] defines.
//!
//! A wait that times out returns an error here, unlike those that tests take from `unanimo-harness`, which
//! panic. A run in which the cluster does not recover still has to collect its evidence and write its report.

mod agents;
mod companions;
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
mod sdk;
mod services;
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
pub use sdk::Sdk;
pub use services::Services;
pub use topology::Topology;
