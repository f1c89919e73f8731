//! The gRPC services: access checks, rate limits, forwarding to the leader, and translation between messages
//! and the driver.

mod access;
mod admin;
mod coordinator;
mod forward;
mod health;
mod holder;
mod identity;
mod origin;
mod rate_limit;
mod status;

use tonic::{Response, Status};

pub(crate) use access::AccessLayer;
pub(crate) use admin::{AdminService, AuditedAdmin, StatusReporter};
pub(crate) use coordinator::CoordinatorService;
pub(crate) use forward::Forwarder;
use forward::LeaderClient;
pub(crate) use health::HealthService;
pub(crate) use identity::IdentityCheck;

type GrpcResult<A> = Result<Response<A>, Status>;
