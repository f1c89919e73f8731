//! The program as an operator uses it, on real servers.

#![allow(clippy::unwrap_used, missing_docs)]

mod errors;
#[path = "../../src/kafka.rs"]
mod kafka;
mod letters;
#[allow(dead_code)]
#[path = "../../src/output.rs"]
mod output;
mod program;
mod sagas;
mod server;
