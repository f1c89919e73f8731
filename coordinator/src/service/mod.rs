//! The gRPC services: access checks, rate limits, forwarding to the leader, and translation between messages
//! and the driver.

mod access;
mod admin;
mod caller;
mod coordinator;
mod forward;
mod health;
mod rate_limit;
mod status;

use tonic::{Response, Status};

pub(crate) use access::{AccessLayer, IdentityCheck};
pub(crate) use admin::{AdminService, AuditedAdmin, StatusReporter};
pub(crate) use coordinator::CoordinatorService;
pub(crate) use forward::Forwarder;
use forward::LeaderClient;
pub(crate) use health::HealthService;

type GrpcResult<A> = Result<Response<A>, Status>;
