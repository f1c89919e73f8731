//! Shared test support: a recording resource manager, a scripted coordinator, and a participant on simulated
//! disks.

mod coordinator;
mod recorder;
mod world;

pub(crate) use coordinator::FakeCoordinator;
pub(crate) use recorder::{Call, Failure, Recorder};
pub(crate) use world::{Peer, World, advance_until, commit_hash, reason, transaction};
