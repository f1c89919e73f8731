//! Deterministic simulation of the whole protocol: coordinators, participants, initiators and faults in one
//! process, in simulated time, reproducible from a seed.
//!
//! The state machines are the production ones of `unanimo-core`. Around them are models: a small Raft in
//! place of openraft (`log`), the drivers of the coordinator and the participant (`coordinator`,
//! `participant`), a journal that loses unsynced records (`journal`), a resource manager whose money is
//! conserved (`bank`), and initiators that retry (`initiator`). The state of these nodes is in `state`, and
//! `world` has the event queue and the network. A run has no threads, sockets or real clocks; time jumps from
//! event to event, so a simulated minute takes a few milliseconds.
//!
//! A run is a function of its `schedule`, which is data: it is drawn from a seed or read from a script. A
//! schedule that violates a rule is shrunk by removing parts of it (`shrink`). The rules R1-R14 are checked
//! after every step (`invariants`); at the end the faults stop, and everything has to finish. `counters` are
//! the situations that have to occur: a large set of runs fails if one of them stays at zero.
//!
//! The simulation complements the tests of `core/tests`, which have neither time nor drivers: their scripts
//! choose every step, so that each transition of the state machines can be repeated by hand. In the
//! simulation, drivers with timers run over a log that lags, loses entries and changes leaders. Both test the
//! same state machines, with the same names and the same transcript format. The two harnesses share no code,
//! because `core` depends on nothing in the workspace, not even in tests.
//!
//! `testing/simulation/README.md` explains the output, and what is not covered.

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
pub use runner::script::{ScriptError, replay};
pub use runner::set::{Report, simulate};
