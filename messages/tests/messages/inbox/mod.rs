//! Consumers with an unreliable broker in memory.

mod broker;
mod cancelled_statements;
mod consumers;
mod crashing_database;
mod dead_letters;
mod identity;
mod loans;
mod lost_clients;
mod lost_commits;
mod marks;
mod metrics;
#[path = "../../../../resources/sql/tests/sql/mistakes.rs"]
mod mistakes;
mod offsets;
mod outages;
mod own_sqlx;
mod pools;
mod saga_calls;
mod saga_faults;
mod saga_states;
mod sagas;
mod secrets;
mod similar_names;
mod stalls;
mod standbys;
mod stray_commits;
mod tables;
mod traces;
mod transactions;
