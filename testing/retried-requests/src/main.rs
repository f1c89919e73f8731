//! The processes that the tests of this package start and kill: a coordinator, a role of the payments
//! example, or a link of the chain. Each ends with the test.

mod chain;

use std::path::Path;

use unanimo::{BoxError, Cluster};
use unanimo_harness::{exit_with_parent, open_log, run_coordinator};

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<(), BoxError> {
    let _log = open_log(true);
    exit_with_parent()?;
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [program, first, rest @ ..] = &arguments[..] else {
        return Err("this program is started by `cargo test -p retried-requests`".into());
    };
    let cluster = || Cluster::new("test", first.split(','));
    match (program.as_str(), rest) {
        ("coordinator", [config]) => run_coordinator(Path::new(config)).await,
        ("payments", role) => payments::run(&cluster()?, role).await,
        ("chain", role) => chain::run(&cluster()?, role).await,
        _ => Err(format!("unknown arguments: {arguments:?}").into()),
    }
}
