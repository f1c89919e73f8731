//! Callers retry their payments while the leader, the API and each service are killed in turn.
//!
//! Two systems with the same API get the same [`load`], [`kills`] and [`audit`]. Every retry must get the bytes
//! of its key's first final answer, and the databases must hold exactly what those answers say.
//!
//! `UNANIMO_SECONDS` makes the rounds of kills go on for that long. `UNANIMO_SEED` repeats the random choices
//! of a run, but not its timing.
#![allow(clippy::unwrap_used)]

mod audit;
mod chain;
mod deployment;
mod kills;
mod load;
mod payments;
mod proxy;
mod tally;
