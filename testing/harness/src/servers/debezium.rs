//! Debezium's connector for PostgreSQL in a private Kafka Connect worker, from the jars on Maven Central.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::java::{Artifact, jars_of, java, write_properties};
use super::server::{Product, Server, system};
use crate::{KafkaBroker, ServerError};

const CONNECTOR: Artifact = ["io.debezium", "debezium-connector-postgres", "3.7.1.Final"];

const JSON: &str = "org.apache.kafka.connect.json.JsonConverter";

/// A standalone worker with one connector, which keeps its offsets in the worker's folder. Its REST interface
/// listens on the loopback interface. Its settings are the worker's properties, such as
/// `("offset.flush.interval.ms", "1000")`.
pub type DebeziumServer = Server<KafkaConnect>;

/// The product Kafka Connect. Holds the path of the folder with Kafka's jars.
#[derive(Debug)]
pub struct KafkaConnect(PathBuf);

impl Product for KafkaConnect {
    const PROGRAM: &'static str = "connect-standalone";
    // A start takes five CPU seconds, and may get only a small share of a processor while other tests run.
    const TIMEOUT: Duration = Duration::from_secs(600);
    const REPORTED_LINES: usize = 60;

    fn launch(server: &mut DebeziumServer) -> Result<(), ServerError> {
        write_properties(&server.folder().join("worker.properties"), server.settings())?;
        let mut command = java(
            &server.product.0,
            "warn",
            "org.apache.kafka.connect.cli.ConnectStandalone",
        );
        command.args(["worker.properties", "connector.properties"]);
        command.current_dir(server.folder());
        server.spawn(command, |server| server.listens(0))
    }
}

impl DebeziumServer {
    /// Creates a worker for this broker in this folder, which must not exist, and starts it. `connector` is
    /// the text of the connector's file of properties. The connector starts after this call has returned, and
    /// reports its errors in the [log](Server::log).
    pub fn start(
        folder: &Path,
        broker: &KafkaBroker,
        settings: &[(&str, &str)],
        connector: &str,
    ) -> Result<Self, ServerError> {
        let jars = jars_of(&[CONNECTOR])?;
        let mut server = Self::in_new_folder(folder, KafkaConnect(broker.product.jars.clone()))?;
        let written = fs::write(folder.join("connector.properties"), connector);
        system("write the connector's configuration", written)?;
        // A plugin is a folder of jars, and the worker looks for such folders.
        let plugins = jars.parent().unwrap_or(&jars).display().to_string();
        let listener = format!("http://{}", server.address());
        server.set(&[
            ("bootstrap.servers", &broker.address()),
            ("listeners", &listener),
            ("key.converter", JSON),
            ("value.converter", JSON),
            ("offset.storage.file.filename", "offsets"),
            ("plugin.path", &plugins),
            // By default the worker scans all classes, which takes longer than the rest of its start.
            ("plugin.discovery", "service_load"),
        ]);
        server.set(settings);
        server.restart()?;
        Ok(server)
    }
}
