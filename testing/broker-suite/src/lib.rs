//! Internal: the tests that every broker's adapter passes, and the measurement of its rates.
//!
//! An adapter's tests implement [`suite::Broker`] for their server, and call [`suite!`], which emits all
//! common tests. The other modules are the parts of those tests, which an adapter combines for what only its
//! broker has: [`guarantees`] and [`standby`] check redelivery and order, [`orders`] is a whole service with
//! an outbox and an inbox, and [`outcomes`] and [`support`] publish and receive single messages. [`rates`] is
//! the body of each adapter's example `*_rates`.
//!
//! A check panics when it fails. The servers themselves are started by `unanimo-harness`.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

pub mod guarantees;
pub mod orders;
pub mod outcomes;
pub mod rates;
pub mod standby;
pub mod suite;
pub mod support;
