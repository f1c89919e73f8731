//! The processes of a run: real coordinators and participants on simulated machines, and the initiators with
//! their history.

pub(crate) mod bank;
pub(crate) mod history;
pub(crate) mod hosts;
pub(crate) mod initiator;
mod interactive;
mod keys;
pub(crate) mod ledger;
pub(crate) mod machine;
pub(crate) mod status;
mod teller;
