//! A private Apache Kafka broker, from the jars on Maven Central.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::java::{Artifact, jars_of, java, write_properties};
use super::server::{Product, Server, output_of, run, system};
use super::tls::make_certificates;
use crate::ServerError;

const VERSION: &str = "4.4.0";

/// The broker, the command-line tools with Kafka Connect, and a logger.
const ARTIFACTS: [Artifact; 3] = [
    ["org.apache.kafka", "kafka_2.13", VERSION],
    ["org.apache.kafka", "kafka-tools", VERSION],
    ["org.slf4j", "slf4j-simple", "1.7.36"],
];

const CONFIGURATION: &str = "server.properties";

/// The ports, by their index in the block. Those of further listeners follow.
const PLAINTEXT: u16 = 0;
const CONTROLLER: u16 = 1;

/// What the quick start's `server.properties` changes of the broker's defaults, apart from addresses and
/// folders.
const QUICK_START: [(&str, &str); 8] = [
    ("process.roles", "broker,controller"),
    ("node.id", "1"),
    ("controller.listener.names", "CONTROLLER"),
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
];

/// Settings for a small heap and a busy machine, which clients do not notice.
const SMALL_MACHINE: [(&str, &str); 2] = [
    ("log.cleaner.dedupe.buffer.size", "8388608"),
    ("initial.broker.registration.timeout.ms", "600000"),
];

/// One node that is both broker and KRaft controller, as in Kafka's quick start. It listens on the loopback
/// interface, and accepts every client at its [`address`](Server::address). Its settings are the broker's
/// properties, such as `("num.partitions", "4")`.
///
/// A start takes about four CPU seconds. After a kill, it also waits until the killed broker's session has
/// expired, which takes `broker.session.timeout.ms`, 9 s by default. A lower value needs a lower
/// `broker.heartbeat.interval.ms`, too.
pub type KafkaBroker = Server<ApacheKafka>;

/// The product Apache Kafka.
#[derive(Debug)]
pub struct ApacheKafka {
    pub(super) jars: PathBuf,
    listeners: Vec<KafkaListener>,
    /// The id of the cluster that this broker joins. None if it is its own controller.
    joins: Option<String>,
}

/// The security protocol of a further listener.
///
/// With SASL it accepts [`KafkaBroker::USER`] with [`KafkaBroker::PASSWORD`] by PLAIN, SCRAM-SHA-256 and
/// SCRAM-SHA-512, and every unsigned token by OAUTHBEARER. With TLS it is `localhost`, and the broker's
/// folder has the files of [`make_certificates`]. The property `ssl.client.auth`, or
/// `listener.name.sasl_ssl.ssl.client.auth` with SASL, makes it ask for a client certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KafkaListener {
    /// SASL in plain text.
    SaslPlaintext,
    /// TLS without SASL.
    Ssl,
    /// SASL over TLS.
    SaslSsl,
}

impl KafkaListener {
    /// The name of the listener and of its protocol.
    fn name(self) -> &'static str {
        match self {
            Self::SaslPlaintext => "SASL_PLAINTEXT",
            Self::Ssl => "SSL",
            Self::SaslSsl => "SASL_SSL",
        }
    }

    fn port_index(self) -> u16 {
        CONTROLLER + 1 + self as u16
    }
}

impl Product for ApacheKafka {
    const PROGRAM: &'static str = "kafka";
    // A start may get only a small share of a processor while other tests run.
    const TIMEOUT: Duration = Duration::from_secs(600);
    const REPORTED_LINES: usize = 60;

    fn launch(server: &mut KafkaBroker) -> Result<(), ServerError> {
        server.write_configuration()?;
        if !server.folder().join("data/meta.properties").exists() {
            server.format_storage()?;
        }
        let mut command = java(&server.product.jars, "info", "kafka.Kafka");
        command.arg(CONFIGURATION).current_dir(server.folder());
        // The broker opens these ports once the controller has unfenced it.
        server.spawn(command, |server| {
            let mut further = server.product.listeners.iter();
            server.listens(PLAINTEXT) && further.all(|listener| server.listens(listener.port_index()))
        })
    }
}

impl KafkaBroker {
    /// The user of the listeners with SASL.
    pub const USER: &'static str = "shop";
    /// The password of that user.
    pub const PASSWORD: &'static str = "open-sesame";

    /// Creates a broker in this folder, which must not exist, and starts it. The first call on a machine
    /// fetches the jars with Maven.
    pub fn start(folder: &Path, properties: &[(&str, &str)]) -> Result<Self, ServerError> {
        let mut server = Self::create(folder, properties)?;
        server.restart()?;
        Ok(server)
    }

    /// Creates a broker in this folder, which must not exist, but does not start it.
    pub fn create(folder: &Path, properties: &[(&str, &str)]) -> Result<Self, ServerError> {
        let product = ApacheKafka {
            jars: jars_of(&ARTIFACTS)?,
            listeners: Vec::new(),
            joins: None,
        };
        let mut server = Self::in_new_folder(folder, product)?;
        let controller = server.ports().address(CONTROLLER);
        server.set(&QUICK_START);
        server.set(&SMALL_MACHINE);
        server.set(&[
            ("controller.quorum.bootstrap.servers", &controller),
            ("log.dirs", "data"),
        ]);
        server.set(properties);
        Ok(server)
    }

    /// Starts a further broker of this node's cluster, in a folder that must not exist. This node has the
    /// id 1.
    pub fn start_peer(&self, folder: &Path, id: u16) -> Result<Self, ServerError> {
        let mut peer = Self::create(
            folder,
            &[("process.roles", "broker"), ("node.id", &id.to_string())],
        )?;
        let listener = format!("PLAINTEXT://{}", peer.address());
        peer.set(&[
            (
                "controller.quorum.bootstrap.servers",
                &self.ports().address(CONTROLLER),
            ),
            ("listeners", &listener),
            ("advertised.listeners", &listener),
        ]);
        peer.product.joins = Some(self.cluster_id());
        peer.restart()?;
        Ok(peer)
    }

    /// Adds a listener, which opens at the next start, and returns its address.
    pub fn add_listener(&mut self, listener: KafkaListener) -> Result<String, ServerError> {
        if listener != KafkaListener::SaslPlaintext {
            self.set_up_tls()?;
        }
        if listener != KafkaListener::Ssl {
            self.set_up_sasl(listener);
        }
        if !self.product.listeners.contains(&listener) {
            self.product.listeners.push(listener);
        }
        Ok(self.address_of(listener))
    }

    /// The address `host:port` of a listener that [`add_listener`](Self::add_listener) has added.
    pub fn address_of(&self, listener: KafkaListener) -> String {
        let host = match listener {
            KafkaListener::SaslPlaintext => "127.0.0.1",
            KafkaListener::Ssl | KafkaListener::SaslSsl => "localhost",
        };
        format!("{host}:{}", self.ports().port(listener.port_index()))
    }

    /// Runs one of Kafka's command-line tools against this broker, and returns its standard output. `class`
    /// is its main class, such as `org.apache.kafka.tools.TopicCommand` for `kafka-topics.sh`. Each call
    /// takes about two CPU seconds.
    pub fn run_tool(&self, class: &str, arguments: &[&str]) -> Result<String, ServerError> {
        let mut command = java(&self.product.jars, "warn", class);
        command
            .args(["--bootstrap-server", &self.address()])
            .args(arguments);
        output_of("Kafka's tool", command.current_dir(self.folder()))
    }

    fn set_up_tls(&mut self) -> Result<(), ServerError> {
        let file = |name| self.folder().join(name);
        if !file("server.pem").exists() {
            make_certificates(self.folder())?;
            let joined = fs::read(file("server.key"))
                .and_then(|key| fs::write(file("server.pem"), [key, fs::read(file("server.crt"))?].concat()));
            system("write the server's key store", joined)?;
        }
        self.set(&[
            ("ssl.keystore.type", "PEM"),
            ("ssl.keystore.location", "server.pem"),
            ("ssl.truststore.type", "PEM"),
            ("ssl.truststore.location", "root.crt"),
        ]);
        Ok(())
    }

    fn set_up_sasl(&mut self, listener: KafkaListener) {
        let prefix = format!("listener.name.{}", listener.name().to_lowercase());
        let user = format!(r#"user_{}="{}""#, Self::USER, Self::PASSWORD);
        let subject = r#"unsecuredLoginStringClaim_sub="broker""#;
        for (mechanism, module, options) in [
            ("plain", "plain.PlainLoginModule", user.as_str()),
            ("scram-sha-256", "scram.ScramLoginModule", ""),
            ("scram-sha-512", "scram.ScramLoginModule", ""),
            ("oauthbearer", "oauthbearer.OAuthBearerLoginModule", subject),
        ] {
            self.set(&[(
                &format!("{prefix}.{mechanism}.sasl.jaas.config"),
                &format!("org.apache.kafka.common.security.{module} required {options};"),
            )]);
        }
        self.set(&[(
            "sasl.enabled.mechanisms",
            "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
        )]);
    }

    /// Writes the listeners and then the settings, so that a setting such as `advertised.listeners` overrides
    /// them.
    fn write_configuration(&self) -> Result<(), ServerError> {
        let ports = self.ports();
        let mut bound = format!(
            "PLAINTEXT://{},CONTROLLER://{}",
            ports.address(PLAINTEXT),
            ports.address(CONTROLLER)
        );
        let mut advertised = bound.clone();
        for &listener in &self.product.listeners {
            bound += &format!(",{}://{}", listener.name(), ports.address(listener.port_index()));
            advertised += &format!(",{}://{}", listener.name(), self.address_of(listener));
        }
        let protocols = "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL";
        let listeners = [
            ("listeners".to_owned(), bound),
            ("advertised.listeners".to_owned(), advertised),
            ("listener.security.protocol.map".to_owned(), protocols.to_owned()),
        ];
        write_properties(
            &self.folder().join(CONFIGURATION),
            &[&listeners, self.settings()].concat(),
        )
    }

    fn cluster_id(&self) -> String {
        // A cluster id is any 16 bytes in Base64. No two brokers that exist at the same time have the same
        // port.
        let own = || format!("unanimo-cluster-{:05}A", self.port());
        self.product.joins.clone().unwrap_or_else(own)
    }

    fn format_storage(&self) -> Result<(), ServerError> {
        let cluster = self.cluster_id();
        let mut command = java(&self.product.jars, "warn", "kafka.tools.StorageTool");
        command.args(["format", "--config", CONFIGURATION, "--cluster-id", &cluster]);
        if self.product.joins.is_some() {
            return run("kafka-storage", command.current_dir(self.folder()));
        }
        command.arg("--standalone");
        for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512"] {
            let user = format!("{mechanism}=[name={},password={}]", Self::USER, Self::PASSWORD);
            command.args(["--add-scram", &user]);
        }
        run("kafka-storage", command.current_dir(self.folder()))
    }
}
