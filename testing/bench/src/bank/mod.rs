//! What the benchmark adds to the banks of `bank-transfer`, so that they apply the same changes with and
//! without a transaction.
//!
//! A bank on files is the plain [`Bank`] of `examples/bank-transfer`, with its operations and holds.
//! `on_files` has the plain calls, which apply an operation without a transaction. `change_journal` makes the
//! bank's books durable with a small sequential write, because a checkpoint of the table for each group of
//! plain calls would make the baseline needlessly slow.
//!
//! Plain and transactional changes share the books and the journal, so the difference between them is the
//! cost of the transaction. A plain change is acknowledged after its forced write. A transactional change is
//! already durable in the participant's journal once it is prepared, so its record in the bank's journal can
//! linger and share a forced write with others.
//!
//! A bank in a database has the tables and [statements](bank_transfer::banks::sql) of `bank-transfer`, without
//! the locks that its audits need. `on_postgres` and `on_mariadb` offer them through each kind of adapter, and
//! add the plain statement.
//!
//! [`Bank`]: reference_bank::bank::Bank

mod change_journal;
mod on_files;
pub(crate) mod on_mariadb;
pub(crate) mod on_postgres;
mod operations;
mod plain_sql;
pub(crate) mod serving;
pub(crate) mod settings;
pub(crate) mod tables;
mod work;

pub(crate) use operations::{JsonChange, to_escrow_operation, to_operation};
