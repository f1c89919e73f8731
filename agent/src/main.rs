//! The `unanimo-agent` command, which `unanimo agent` starts: the participant of one database, for services that
//! prepare [tickets](unanimo_core::ticket).

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use tokio::net::TcpListener;
use tokio::process::Command;
use unanimo::Cluster;
use unanimo_core::error_chain;
use unanimo_mariadb::{MariaDb, MariaDbOptions};
use unanimo_participant::database::tickets::{Agent, DecisionNotices, Sweep, TicketStore};
use unanimo_participant::{Participant, ParticipantOptions, ResourceManager};
use unanimo_postgres::{BoxError, Postgres, PostgresOptions};
use unanimo_program::{
    LogFormat, LogOutput, SiblingProgram, VERSION_AND_COMMIT, export_metrics, log_to, parse_arguments,
    runtime, server_signals, watch_exporter,
};
use unanimo_sql::Dialect;
use unanimo_sql::spelling::recognize;

/// Promises, commits and recovers the transactions that services in any language prepare in one database. Several
/// agents may serve a database, and need no folder. UNANIMO_CLUSTER, UNANIMO_COORDINATORS, UNANIMO_CERTIFICATES and
/// UNANIMO_ALLOW_PLAIN_TEXT name the cluster; without them it is that of `unanimo dev`.
#[derive(Parser)]
#[command(name = "unanimo-agent", version = VERSION_AND_COMMIT)]
struct Arguments {
    /// The name under which services join this database.
    #[arg(long, value_name = "NAME")]
    participant: String,
    /// The database: postgres://…, mysql://… or mariadb://…
    #[arg(long, value_name = "URL", env = "UNANIMO_DATABASE", hide_env_values = true)]
    database: String,
    /// A file with the database's password, read for each new connection.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The address at which to serve the coordinators.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// The host and port at which coordinators reach this agent, if that is not the address of --listen.
    #[arg(long, value_name = "ADDRESS")]
    advertise: Option<String>,
    /// Serve metrics for Prometheus, and /livez for probes, on this address, such as 127.0.0.1:9102.
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<SocketAddr>,
    /// Also run the outbox's relay, with these arguments of `unanimo relay`, such as `-- --broker nats://localhost`.
    #[arg(last = true, value_name = "RELAY")]
    relay: Vec<String>,
}

/// What an agent needs besides its database.
struct Surroundings {
    cluster: Cluster,
    options: ParticipantOptions,
    listener: TcpListener,
}

fn main() -> ExitCode {
    let log = LogOutput::open();
    let arguments = parse_arguments();
    log_to(log.lines(), LogFormat::Text, "warn");
    match runtime()
        .map_err(BoxError::from)
        .and_then(|runtime| runtime.block_on(run(arguments)))
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log.end_with(format_args!("unanimo-agent: {}", error_chain(&*error)));
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: Arguments) -> Result<(), BoxError> {
    // Installed before the participant, which registers its metrics with the current recorder.
    let mut exporter =
        match arguments.metrics {
            Some(address) => Some(export_metrics(address).await.map_err(|error| {
                format!("cannot serve metrics on {address} (--metrics): {}", error.source)
            })?),
            None => None,
        };
    tokio::select! {
        served = connect_and_serve(&arguments) => served,
        failure = relay(&arguments), if !arguments.relay.is_empty() => failure,
        reason = watch_exporter(exporter.as_mut()) => Err(reason.into()),
    }
}

/// Runs the relay as a child, which ends with the agent.
async fn relay(arguments: &Arguments) -> Result<(), BoxError> {
    let program = SiblingProgram::MESSAGES;
    let mut command = Command::from(program.command());
    command
        .args(["relay", "--source", &arguments.participant])
        .args(&arguments.relay);
    if let Some(file) = &arguments.password_file {
        command.arg("--password-file").arg(file);
    }
    command
        .env("UNANIMO_DATABASE", arguments.database.trim())
        .kill_on_drop(true);
    match command.status().await.map_err(|error| program.explain(error))? {
        // A signal to the process group has ended it, and the agent is finishing its calls.
        status if status.success() => std::future::pending().await,
        status => Err(format!("the relay has ended ({status})").into()),
    }
}

async fn connect_and_serve(arguments: &Arguments) -> Result<(), BoxError> {
    let surroundings = Surroundings::new(arguments).await?;
    let (url, options) = (arguments.database.trim(), &surroundings.options);
    if recognize(url)?.0 == Dialect::MariaDb {
        let mut options = MariaDbOptions::new(url, options);
        options.password_file.clone_from(&arguments.password_file);
        surroundings
            .serve(MariaDb::connect_with(options).await?.agent().await?)
            .await
    } else {
        let mut options = PostgresOptions::new(url, options);
        options.password_file.clone_from(&arguments.password_file);
        surroundings
            .serve(Postgres::connect_with(options).await?.agent().await?)
            .await
    }
}

impl Surroundings {
    async fn new(arguments: &Arguments) -> Result<Self, BoxError> {
        let (cluster, listen) = (Cluster::from_env()?, arguments.listen);
        let listener = TcpListener::bind(listen).await;
        let listener = listener.map_err(|error| format!("cannot listen on {listen} (--listen): {error}"))?;
        let address = match &arguments.advertise {
            Some(address) => address.clone(),
            None if listen.ip().is_unspecified() => {
                return Err(format!(
                    "coordinators cannot call {listen}: give this machine's name and port with --advertise"
                )
                .into());
            }
            None => listener.local_addr()?.to_string(),
        };
        let options = cluster.participant(&arguments.participant, address)?;
        Ok(Self {
            cluster,
            options,
            listener,
        })
    }

    async fn serve<M: ResourceManager, S: TicketStore>(mut self, agent: Agent<M, S>) -> Result<(), BoxError> {
        let (name, decisions) = (self.options.name.clone(), DecisionNotices::default());
        self.options.decision_notices = Some(decisions.clone());
        let sweep = Sweep::new(agent.store(), self.cluster.client()?, decisions);
        let participant = Participant::start(self.options, agent).await?;
        let (terminated, _) = server_signals()?;
        let announcing = async {
            // An agent may start long before its cluster. The participant logs why it waits.
            while participant.ready().await.is_err() {
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
            let _ = writeln!(io::stdout(), "The agent for {name} is ready.");
            std::future::pending().await
        };
        tokio::select! {
            served = participant.serve(self.listener, terminated) => Ok(served?),
            never = sweep.run() => match never {},
            never = announcing => never,
        }
    }
}
