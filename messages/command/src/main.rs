//! The `unanimo-messages` command: a standalone relay, and operators' commands for dead letters, refused
//! messages and sagas. `unanimo relay` and `unanimo messages` start it.

mod broker;
mod database;
mod description;
mod json;
#[cfg(feature = "kafka")]
mod kafka;
mod letter;
mod letters;
mod operator;
mod output;
#[cfg(feature = "pubsub")]
mod pubsub;
mod relay;
mod sagas;
#[cfg(feature = "sqs")]
mod sqs;
mod table;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use unanimo_messages::BoxError;
use unanimo_program::{LogFormat, LogOutput, VERSION_AND_COMMIT, log_to, parse_arguments, runtime};
use unanimo_values::error_chain;

use database::DatabaseArguments;
use operator::OperatorCommand;
use relay::RelayArguments;

/// Silences the brokers' client libraries, which log every failed attempt. The relay itself logs each cause
/// once, with its remedy.
const LOG_FILTER: &str = "info,async_nats=off,aws_config=off,aws_smithy_runtime=off,lapin=off";

/// Messages that are sent and consumed in the SQL transactions of a service.
#[derive(Parser)]
#[command(name = "unanimo-messages", version = VERSION_AND_COMMIT)]
struct Arguments {
    #[command(flatten)]
    database: DatabaseArguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Send the messages of an outbox to a broker until SIGTERM or Ctrl-C. One relay is active, the others
    /// are standbys.
    Relay(RelayArguments),
    #[command(flatten)]
    Operator(OperatorCommand),
}

fn main() -> ExitCode {
    let log = LogOutput::open();
    let Arguments { database, command } = parse_arguments();
    log_to(log.lines(), LogFormat::Text, LOG_FILTER);
    let result = runtime()
        .map_err(|error| format!("cannot start the worker threads: {error}").into())
        .and_then(|runtime| runtime.block_on(execute(command, database)));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let error = output::printable_lines(&error_chain(&*error));
            log.end_with(format_args!("unanimo-messages: {error}"));
            ExitCode::FAILURE
        }
    }
}

async fn execute(command: Command, database: DatabaseArguments) -> Result<(), BoxError> {
    match command {
        Command::Relay(arguments) => arguments.run(database).await,
        Command::Operator(command) => command.run(database).await,
    }
}
