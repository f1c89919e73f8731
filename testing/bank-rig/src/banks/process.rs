//! A bank as a process: its accounts, the participant library, and one server for both.

use std::path::PathBuf;

use reference_bank::bank::Bank;
use reference_bank::bank_with_audits::BankWithAudits;
use reference_bank::wire::bank_server::BankServer;
use reference_bank::{BankError, BankName};
use thiserror::Error;
use tokio::net::TcpListener;
use unanimo_participant::{
    Credentials, CredentialsError, Participant, ParticipantOptions, ResourceManager, StartError, StopReason,
};
use unanimo_postgres::ConnectError;
use unanimo_transport::{Keepalive, MAX_MESSAGE_BYTES};

use crate::banks::decision_log::DecisionLog;
use crate::banks::files::{DECISIONS, PARTICIPANT, PROMISES, REFUSALS, RELEASES};
use crate::banks::mariadb::MariaDbBank;
use crate::banks::postgres::{IN_FLIGHT, PostgresBank};
use crate::banks::service::BankService;

/// Configuration of a bank.
#[derive(Clone, Debug)]
pub struct BankConfig {
    /// The bank's name.
    pub name: BankName,
    /// The bank's cluster.
    pub cluster: unanimo_core::ClusterId,
    /// Listen address, which is also the advertised one, as `host:port`.
    pub listen: String,
    /// Every coordinator node as `host:port`.
    pub coordinators: Vec<String>,
    /// The folder with the bank's certificate. None for plain text.
    pub certificates: Option<PathBuf>,
    /// The folder for the state that survives a restart.
    pub data: PathBuf,
    /// The connection string of the PostgreSQL server that stores the accounts. Without a database, the
    /// accounts are in the data folder.
    pub postgres: Option<String>,
    /// The connection string of the MariaDB server that stores the accounts.
    pub mariadb: Option<String>,
    /// Whether the participant's journal is in that database, too, so that several processes can serve the
    /// bank.
    pub shares_journal: bool,
}

/// A bank failed to start, or stopped.
#[derive(Debug, Error)]
pub enum BankProcessError {
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The listen address, as configured.
        address: String,
        /// The error of `bind`.
        source: std::io::Error,
    },
    /// The data folder or a file in it cannot be created.
    #[error("cannot use the data folder {}: {source}", path.display())]
    Data {
        /// The configured data folder.
        path: PathBuf,
        /// The error that the operating system reported.
        source: std::io::Error,
    },
    /// The certificate cannot be used.
    #[error(transparent)]
    Certificate(#[from] CredentialsError),
    /// The accounts cannot be opened.
    #[error("cannot open the accounts: {0}")]
    Accounts(#[from] BankError),
    /// The database server cannot be used.
    #[error(transparent)]
    Database(#[from] ConnectError),
    /// The MariaDB server cannot be used.
    #[error(transparent)]
    MariaDb(#[from] unanimo_mariadb::ConnectError),
    /// The participant failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The participant stopped.
    #[error("the participant stopped: {0}")]
    Stopped(StopReason),
    /// The server failed.
    #[error("the server failed: {0}")]
    Server(#[from] tonic::transport::Error),
    /// The reflection service refused its descriptors.
    #[error("the reflection service cannot start: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// Runs a bank until `shutdown` resolves or the bank fails.
pub async fn run(
    config: BankConfig,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), BankProcessError> {
    // Binds the listener first, so that a second bank at the same address fails before it touches any file.
    let listener = TcpListener::bind(&config.listen)
        .await
        .map_err(|source| BankProcessError::Listen {
            address: config.listen.clone(),
            source,
        })?;
    run_on(listener, config, shutdown).await
}

/// Like [`run`], on this listener.
pub async fn run_on(
    listener: TcpListener,
    config: BankConfig,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), BankProcessError> {
    std::fs::create_dir_all(&config.data).map_err(|source| config.unusable(source))?;
    let mut options = ParticipantOptions::new(
        config.cluster.clone(),
        config.name.participant(),
        config.listen.clone(),
        config.coordinators.clone(),
        config.data.join(PARTICIPANT),
    );
    if config.shares_journal {
        // Like `ParticipantOptions::without_folder`: the journal is in the database.
        options.data = None;
    }
    if let Some(url) = &config.mariadb {
        let bank = MariaDbBank::connect(url, &options).await?;
        return run_with(listener, &config, options, (bank, None), shutdown).await;
    }
    match &config.postgres {
        None => {
            let bank = BankWithAudits::from(Bank::open(config.name, &config.data.join("accounts"))?);
            run_with(listener, &config, options, (bank.clone(), Some(bank)), shutdown).await
        }
        Some(url) => {
            options.in_flight = IN_FLIGHT;
            let bank = PostgresBank::connect(url, &options).await?;
            run_with(listener, &config, options, (bank, None), shutdown).await
        }
    }
}

/// Runs the participant with this resource manager. `bank` answers queries about the accounts; it is `None`
/// if they are in a database.
async fn run_with(
    listener: TcpListener,
    config: &BankConfig,
    options: ParticipantOptions,
    (resource_manager, bank): (impl ResourceManager, Option<BankWithAudits>),
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), BankProcessError> {
    let decisions = DecisionLog::new(resource_manager, &config.data.join(DECISIONS));
    let decisions = decisions.and_then(|decisions| match options.has_folder() {
        true => Ok(decisions),
        false => decisions.with_shared_journal(
            &config.data.join(PROMISES),
            &config.data.join(RELEASES),
            &config.data.join(REFUSALS),
        ),
    });
    let resource_manager = decisions.map_err(|source| config.unusable(source))?;
    // `Participant::start` returns once the holds of all prepared transactions are restored.
    let options = match &config.certificates {
        Some(folder) => options.with_credentials(Credentials::open(folder)?),
        None => options,
    };
    let participant = Participant::start(options, resource_manager).await?;
    tracing::info!(bank = %config.name, "serving");
    let server = serve(bank, participant.clone(), listener, shutdown);
    // The process ends when either future completes, so cancelling the other loses nothing.
    tokio::select! {
        served = server => served,
        reason = participant.stopped() => match reason {
            StopReason::Shutdown => Ok(()),
            reason => Err(BankProcessError::Stopped(reason)),
        },
    }
}

impl BankConfig {
    fn unusable(&self, source: std::io::Error) -> BankProcessError {
        BankProcessError::Data {
            path: self.data.clone(),
            source,
        }
    }
}

async fn serve(
    bank: Option<BankWithAudits>,
    participant: Participant,
    listener: TcpListener,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), BankProcessError> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(unanimo_proto::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(reference_bank::wire::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let incoming = participant.incoming(listener);
    let stopped = participant.shutdown_after(shutdown);
    let (branches, health) = (participant.service(), participant.health_service());
    let service = BankServer::new(BankService { bank, participant })
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    Keepalive::default()
        .server()
        .add_service(branches)
        .add_service(service)
        .add_service(health)
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?)
        .serve_with_incoming_shutdown(incoming, stopped)
        .await?;
    Ok(())
}
