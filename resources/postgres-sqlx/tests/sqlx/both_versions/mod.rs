//! The tests of what only sqlx has, and the tests' SQL in its style. The adapter for sqlx 0.8 includes this
//! file, too, and names itself `adapter`.

mod copy;
pub(crate) mod driver;
mod savepoints;
