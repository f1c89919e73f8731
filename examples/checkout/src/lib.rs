//! A customer clicks twice, and gets one order, one charge and one mail.
//!
//! Read in this order:
//!
//! 1. [`shop`]: the HTTP handler, which places an order at three services in one transaction.
//! 2. [`order_service`], [`payment_service`] and [`stock_service`]: the services, on PostgreSQL and MariaDB.
//!    Two of them consume messages, and call external services.
//! 3. [`outside`]: a payment provider and a mail service, which deduplicate requests by key.
//!
//! [`demo`] is not part of the shop: it starts all processes, simulates customers, kills processes, and
//! audits the result.

pub mod demo;
pub mod http_client;
pub mod order_service;
pub mod outside;
pub mod page;
pub mod payment_service;
pub mod shop;
pub mod stock_service;
