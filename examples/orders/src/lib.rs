//! A shop of two services: one records orders in PostgreSQL, the other keeps the stock in MariaDB. An order
//! is recorded and its stock is taken, or neither.
//!
//! Read in this order:
//!
//! 1. [`order_service`]: a service on PostgreSQL, whose operation is one SQL statement.
//! 2. [`stock_service`]: a service on MariaDB, which reserves an order's goods.
//! 3. [`checkout`]: the application, which places an order at both.
//!
//! The SQL files in `migrations` create their tables. [`demo`] is not part of the shop: it starts the
//! database servers and all processes, simulates customers, kills services, and compares the two databases.

pub mod checkout;
pub mod demo;
pub mod order_service;
pub mod stock_service;
