//! The gRPC side of the participant, which has two kinds of callers.
//!
//! Coordinators send Prepare, Commit and Abort to the [`Endpoint`]. It refuses callers of another role or
//! cluster, and its handlers turn each message into an input of a branch. Applications call the service's own
//! methods, and [`JoinLayer`] gives those calls that belong to an interactive transaction an [`Enlistment`].
//! The module `serve` runs both on one listener, and shuts them down gracefully.

mod enlistment;
mod grpc;
mod handlers;
mod join_layer;
mod problem;
mod serve;

pub use enlistment::Enlistment;
pub use grpc::Endpoint;
pub use join_layer::{JoinLayer, JoinService};
