//! A test kit for services in Unanimo transactions: checks an implementation of [`ResourceManager`].
//!
//! The author of a service implements [`Service`]: how to reopen the data after a crash, how to describe its
//! effects, and a few operations. [`test()`] runs the real participant library around it, duplicates, delays
//! and reorders messages, and cuts the power before and after the calls `prepare`, `vote`, `commit`, `abort`,
//! `restore` and `prepared`, and at every write. It also commits while many operations run, which detects
//! connection pools that deadlock. The result is a [`Matrix`] of rules and schedules.
//! `docs/reference/testkit.md` lists the rules, and shows the results of a faulty implementation.
//!
//! ```
//! use std::collections::BTreeSet;
//! use std::sync::{Arc, Mutex};
//! use unanimo_participant::{Bytes, Durable, Preparation, ResourceError, ResourceManager, TransactionId};
//! use unanimo_testkit::{OpenError, Operations, Service, Storage};
//!
//! /// The transactions that have taken the only seat. Survives a crash.
//! #[derive(Clone, Default)]
//! struct Seat { taken: Arc<Mutex<BTreeSet<TransactionId>>> }
//!
//! /// The seat, with the holds of prepared transactions in memory.
//! struct Seats { seat: Seat, held: Mutex<BTreeSet<TransactionId>> }
//!
//! impl ResourceManager for Seats {
//!     async fn prepare(&self, transaction: TransactionId, _: Bytes) -> Result<Preparation, ResourceError> {
//!         let mut held = self.held.lock().unwrap();
//!         if !held.is_empty() || !self.seat.taken.lock().unwrap().is_empty() {
//!             return Ok(Preparation::No { reason: "the seat is taken".to_owned() });
//!         }
//!         held.insert(transaction);
//!         Ok(Preparation::Yes { redo: Bytes::new() })
//!     }
//!     async fn commit(&self, transaction: TransactionId, _: Bytes) -> Result<Durable, ResourceError> {
//!         self.seat.taken.lock().unwrap().insert(transaction);
//!         self.held.lock().unwrap().remove(&transaction);
//!         Ok(Durable::Already)
//!     }
//!     async fn abort(&self, transaction: TransactionId, _: Option<Bytes>) -> Result<(), ResourceError> {
//!         self.held.lock().unwrap().remove(&transaction);
//!         Ok(())
//!     }
//!     async fn restore(&self, transaction: TransactionId, _: Bytes) -> Result<(), ResourceError> {
//!         self.held.lock().unwrap().insert(transaction);
//!         Ok(())
//!     }
//! }
//!
//! impl Service for Seat {
//!     type Manager = Seats;
//!     async fn open(&self, _: &Storage) -> Result<Seats, OpenError> {
//!         Ok(Seats { seat: self.clone(), held: Mutex::default() })
//!     }
//!     async fn effects(&self, _: &Seats) -> String {
//!         format!("{} on the seat", self.taken.lock().unwrap().len())
//!     }
//!     fn operations(&self) -> Operations {
//!         let sit = Bytes::from_static(b"sit");
//!         Operations { operation: sit.clone(), rival: sit, refused: None, read: None }
//!     }
//! }
//!
//! unanimo_testkit::test(Seat::default).assert_all_passed();
//! ```
//!
//! Every run has a simulated disk for the participant's journal. Each start has its own runtime, which a
//! crash drops with all its tasks. If a service keeps its data in the table of [`Storage`], the kit also cuts
//! the power at the service's own writes. With other storage, the kit can crash the service around its calls,
//! but not at its writes.
//!
//! Left out: interactive transactions (`extend`), isolation between committed transactions and readers, and
//! timing.
//!
//! [`ResourceManager`]: unanimo_participant::ResourceManager

mod coordinator;
mod crash_points;
mod kit;
mod matrix;
mod prepare_calls;
mod rule;
mod run;
mod running_service;
mod schedule;
mod service;
mod storage;

pub use kit::test;
pub use matrix::{Cell, Matrix, Row};
pub use service::{OpenError, Operations, Service};
pub use storage::Storage;
