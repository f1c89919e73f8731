//! The state of the nodes, which [`World`](crate::world::World) holds. The modules `coordinator`, `log`,
//! `participant` and `initiator` implement the nodes' behaviour.

mod coordinator;
mod disks;
mod initiator;
mod participant;
mod replica;

pub(crate) use coordinator::{Call, Caller, Continuation, Coordinator, Run, RunId};
pub(crate) use disks::Disks;
pub(crate) use initiator::{Initiator, Stage};
pub(crate) use participant::{BranchCaller, BranchEntry, CallKind, Handler, Participant};
pub(crate) use replica::{Barrier, LeaderState, Role};
