//! The gRPC side of the participant, which has two kinds of callers.
//!
//! Coordinators send Prepare, Commit and Abort to the [`Endpoint`]. It refuses callers of another role or
//! cluster, and its handlers turn each message into an input of a branch. Applications call the service's own
//! methods, and [`JoinLayer`] enlists those calls that belong to an interactive transaction. The module
//! `serve` runs both on one listener, and shuts them down gracefully.

mod grpc;
mod handlers;
mod join_layer;
mod serve;

pub use grpc::Endpoint;
pub use join_layer::{Enlistment, JoinLayer, JoinService};
