//! Runs a relay in a separate process.

use std::net::SocketAddr;
use std::pin::pin;

use clap::Args;
use unanimo_messages::{BoxError, Relay};
use unanimo_program::{COMMIT, VERSION, export_metrics, server_signals, watch_exporter};

use crate::broker::BrokerArguments;
use crate::database::DatabaseArguments;

#[derive(Args)]
pub(crate) struct RelayArguments {
    /// The name of the service. Its messages carry this name as their source.
    #[arg(long, value_name = "NAME")]
    source: String,
    #[command(flatten)]
    broker: BrokerArguments,
    /// Read new messages as soon as PostgreSQL reports their commit by logical replication, instead of
    /// polling. The server needs wal_level = logical, and the database role needs the attribute REPLICATION;
    /// without them the relay polls, and logs why.
    #[arg(long)]
    follow_log: bool,
    /// Serve metrics for Prometheus, and /livez for probes, on this address, such as 127.0.0.1:9102.
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<SocketAddr>,
}

impl RelayArguments {
    pub(crate) async fn run(self, database: DatabaseArguments) -> Result<(), BoxError> {
        // A relay has no configuration file, so SIGHUP finds nothing to reload.
        let (terminated, _) = server_signals()?;
        let mut terminated = pin!(terminated);
        let (_, mut options) = database.options(&self.source)?;
        options.follow_log = self.follow_log;
        let broker = self.broker.publisher().await?;
        // Installed before the relay, which registers its metrics with the current recorder.
        let mut exporter = match self.metrics {
            Some(address) => Some(export_metrics(address).await.map_err(|error| {
                let cause = error.source;
                format!("cannot serve metrics on {address} (--metrics): {cause}")
            })?),
            None => None,
        };
        tracing::info!(
            version = VERSION,
            commit = COMMIT,
            source = self.source,
            "relay starting"
        );
        let relay = tokio::select! {
            started = Relay::start(options, broker) => started?,
            () = &mut terminated => return Ok(()),
        };
        let result = tokio::select! {
            () = terminated => Ok(()),
            reason = watch_exporter(exporter.as_mut()) => Err(reason.into()),
        };
        relay.stop().await;
        result
    }
}
