//! The initiators: transfers from a file or a seed, and the auditor that reads all accounts meanwhile.

pub(crate) mod application;
pub mod auditor;
pub mod distribution;
pub mod generate;
pub mod input;
pub mod load;
pub mod progress;
