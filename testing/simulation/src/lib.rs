//! An internal test rig: a deterministic simulation of the protocol.
//!
//! A bug in a commit protocol often needs a crash at one particular step, together with a late message. Real
//! processes rarely get there, and do not get there twice. This crate runs coordinators, participants,
//! initiators and their faults in one thread, from a seed. Time jumps from event to event, so a simulated
//! minute takes a few milliseconds, and a seed always gives the same run.
//!
//! # What is real
//!
//! The state machines are the shipped ones of `unanimo-core`. Everything around them is a model:
//!
//! - `coordinator`, `participant` and `initiator` stand in for the drivers and the client library. `state`
//!   has their data.
//! - `log` is a small Raft, in place of openraft.
//! - `journal` loses unsynced records in a crash, and `bank` is a resource manager with one account.
//! - `world` has the event queue, the network and the faults.
//!
//! So the simulator cannot find a bug in the shipped drivers; `testing/full-stack` runs those. The scripts in
//! `core/tests` test the same state machines without time or drivers, one chosen step after another. They
//! write the same kind of transcript, but share no code with this crate, because `core` depends on nothing in
//! the workspace.
//!
//! # A run
//!
//! 1. The seed draws a `schedule`: the requests, the faults, and all sizes and times. A script may give one
//!    instead.
//! 2. After every step, `invariants` checks the rules R1 to R14.
//! 3. The faults stop, and every transaction has to finish.
//!
//! If a rule is violated, `runner` shrinks the schedule to a small one that violates it, too. A set of runs
//! can also pass because nothing interesting happened. So `counters` lists the situations that have to occur,
//! and a large set fails if one of them never does.
//!
//! `testing/simulation/README.md` has the commands, explains the output, and lists what is not covered.

mod bank;
mod coordinator;
mod counters;
mod event;
mod idempotency_key;
mod initiator;
mod invariants;
mod journal;
mod log;
mod log_message;
mod message;
mod node;
mod observer;
mod participant;
mod rng;
mod runner;
mod schedule;
mod state;
mod world;

pub use observer::BrokenInvariant;
pub use runner::command::{MutantsArguments, SimulateArguments};
pub use runner::run::{ScriptError, replay};
pub use runner::set::{Report, simulate};
