//! The processes of a run: real coordinators and participants on simulated machines, and the applications with
//! their history.
//!
//! `hosts` starts the process of each `machine`; participants serve a `bank` through a `teller`. Each
//! `initiator` runs the `workload`, which mixes `one_shot`, `keyed` and `interactive` transfers, and calls the
//! cluster through either `api`. The `ledger` and the `key_ledger` check each `reply`.

mod api;
pub(crate) mod bank;
mod gateway;
pub(crate) mod history;
pub(crate) mod hosts;
mod initiator;
mod interactive;
pub(crate) mod key_ledger;
mod keyed;
pub(crate) mod ledger;
pub(crate) mod machine;
mod one_shot;
pub(crate) mod operator;
mod reply;
mod teller;
pub(crate) mod watched_table;
pub(crate) mod workload;
