//! The tokio runtime of a program.

use std::io;
use std::num::NonZero;
use std::thread::available_parallelism;

use tokio::runtime::{Builder, Runtime};
use unanimo_core::check_setting;

/// The runtime for a process that runs a node: one worker for every two processors, or
/// `TOKIO_WORKER_THREADS`.
///
/// The other processors run the threads that write the log and the table. A transaction is many short tasks,
/// and waking a sleeping worker for each costs more than queueing them on a busy one.
///
/// # Errors
///
/// The variable is no positive number, or the system refuses to start the threads.
pub fn runtime() -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    let workers = match std::env::var_os("TOKIO_WORKER_THREADS") {
        // tokio would panic at a wrong value.
        Some(count) => parse_workers(&count.to_string_lossy()).map_err(|problem| {
            io::Error::other(format!(
                "the environment variable TOKIO_WORKER_THREADS: {problem}"
            ))
        })?,
        None => available_parallelism().map_or(1, NonZero::get).div_ceil(2),
    };
    builder.worker_threads(workers);
    builder.enable_all().build()
}

fn parse_workers(count: &str) -> Result<usize, String> {
    check_setting(count).map_err(|error| error.to_string())?;
    let count = count.parse().map(NonZero::<usize>::get);
    count.map_err(|_| "use a whole number above 0".to_owned())
}
