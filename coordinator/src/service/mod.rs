//! The gRPC services of a node: they check the caller, and translate between messages and the driver.
//!
//! A node serves everybody on one port. Initiators and participants call [`coordinator`], operators and other
//! nodes call [`admin`], and load balancers call [`health`]. Raft's own service shares the port and the
//! access check, but lives in [`raft`](crate::raft). The [`gateway`] turns HTTP and JSON into calls of
//! [`coordinator`].
//!
//! # The way of a call
//!
//! 1. [`access`] compares the role in the caller's certificate with the method, before the message is read.
//!    It also refuses revoked certificates, and calls that are meant for another cluster of the same name.
//! 2. The handler parses the message into the types of `unanimo-core`, and checks that the caller may use the
//!    participants that it names.
//! 3. The handler calls the [`Driver`](crate::driver::Driver), which decides what happens.
//! 4. [`status`] turns an error of the driver into a gRPC status with a reason. The reason tells the caller
//!    whether nothing was started or the outcome is unknown, so no program has to read the text.
//!
//! # Followers
//!
//! Only the leader runs transactions, but a caller may reach any node, for example through a load balancer. A
//! follower answers what it can from its own table, such as the outcome of a decided transaction. It
//! [`forward`]s the other calls of initiators and participants to the leader, with the remaining time and
//! with what it knows about the [`caller`]. A forwarded call is never forwarded again, so it cannot loop
//! between two nodes that each consider the other the leader.
//!
//! The commands of operators are not forwarded. A follower refuses those that only the leader can execute,
//! and the `unanimo` program finds the leader itself.

mod access;
mod admin;
mod call_memory;
mod caller;
mod coordinator;
mod forward;
mod gateway;
mod health;
mod rate_limit;
mod status;

use tonic::{Response, Status};

pub(crate) use access::{AccessLayer, IdentityCheck};
pub(crate) use admin::{AdminService, AuditedAdmin, StatusReporter};
pub(crate) use coordinator::CoordinatorService;
pub(crate) use forward::Forwarder;
use forward::LeaderClient;
pub(crate) use gateway::Gateway;
pub(crate) use health::HealthService;

type GrpcResult<A> = Result<Response<A>, Status>;
