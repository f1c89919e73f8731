//! A bank as a process: its accounts, the participant library, and one server for both.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use reference_bank::BankName;
use reference_bank::bank::Bank;
use reference_bank::bank_with_audits::BankWithAudits;
use reference_bank::wire::bank_server::BankServer;
use tokio::net::TcpListener;
use tonic::service::Routes;
use unanimo_core::{Address, ClusterId};
use unanimo_participant::{Credentials, Participant, ParticipantOptions, ResourceManager, StopReason};
use unanimo_transport::{Keepalive, MAX_MESSAGE_BYTES};

use super::database::IN_FLIGHT;
use super::decision_log::DecisionLog;
use super::files::{DECISIONS, PARTICIPANT, PROMISES, REFUSALS, RELEASES};
use super::service::BankService;
use super::{mariadb, postgres};
use crate::{BoxError, CLUSTER};

/// The arguments of the hidden subcommand `bank`. Other releases of the program start banks with them, and
/// this release starts theirs, so they must stay compatible.
#[derive(Clone, Debug, Args)]
pub struct BankArguments {
    /// The bank's name.
    #[arg(long)]
    pub name: BankName,
    /// Listen address, which is also the advertised one.
    #[arg(long)]
    pub listen: Address,
    /// Every coordinator node.
    #[arg(long, value_delimiter = ',')]
    pub coordinators: Vec<Address>,
    /// The folder for the state that survives a restart.
    #[arg(long)]
    pub data: PathBuf,
    /// The folder with the bank's certificate. Without it the bank speaks plain text.
    #[arg(long)]
    pub certificates: Option<PathBuf>,
    /// The bank's cluster.
    #[arg(long, default_value = CLUSTER)]
    pub cluster: ClusterId,
    /// The connection string of the PostgreSQL server that stores the accounts. Without a database, the
    /// accounts are in the data folder.
    #[arg(long, group = "database")]
    pub postgres: Option<String>,
    /// The connection string of the MariaDB or MySQL server that stores the accounts.
    #[arg(long, alias = "mysql", group = "database")]
    pub mariadb: Option<String>,
    /// Keep the participant's journal in that database, too, so that several processes can serve the bank.
    #[arg(long, requires = "database")]
    pub shares_journal: bool,
    /// Where the process serves its metrics.
    #[arg(long)]
    pub metrics: Option<SocketAddr>,
}

/// Runs a bank until `shutdown` resolves or the bank fails.
pub async fn run(
    arguments: BankArguments,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), BoxError> {
    // Binds the listener first, so that a second bank at the same address fails before it touches any file.
    let listener = listen(&arguments.listen.to_string()).await?;
    run_on(listener, arguments, shutdown).await
}

/// Binds a listener, with the address in its error.
pub async fn listen(address: &str) -> Result<TcpListener, String> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|error| format!("cannot listen on {address}: {error}"))
}

/// Like [`run`], on this listener.
pub async fn run_on(
    listener: TcpListener,
    arguments: BankArguments,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), BoxError> {
    std::fs::create_dir_all(&arguments.data).map_err(|error| arguments.unusable(&error))?;
    let mut options = arguments.participant_options()?;
    let (participant, bank) = if let Some(url) = &arguments.postgres {
        options.in_flight = IN_FLIGHT;
        let bank = postgres::connect(url, &options).await?;
        (arguments.start(options, bank).await?, None)
    } else if let Some(url) = &arguments.mariadb {
        let bank = mariadb::connect(url, &options).await?;
        (arguments.start(options, bank).await?, None)
    } else {
        let opened = Bank::open(arguments.name, &arguments.data.join("accounts"));
        let bank =
            BankWithAudits::from(opened.map_err(|error| format!("cannot open the accounts: {error}"))?);
        (arguments.start(options, bank.clone()).await?, Some(bank))
    };
    tracing::info!(bank = %arguments.name, "serving");
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(unanimo_proto::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(reference_bank::wire::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let further = Routes::new(reflection().build_v1()?).add_service(reflection().build_v1alpha()?);
    serve(listener, participant, bank, further, shutdown).await
}

impl BankArguments {
    fn participant_options(&self) -> Result<ParticipantOptions, BoxError> {
        let (cluster, name) = (self.cluster.clone(), self.name.participant());
        let coordinators = self.coordinators.iter().map(Address::to_string);
        let mut options =
            ParticipantOptions::without_folder(cluster, name, self.listen.to_string(), coordinators);
        if !self.shares_journal {
            options = options.with_folder(self.data.join(PARTICIPANT));
        }
        if let Some(folder) = &self.certificates {
            options = options.with_credentials(Credentials::open(folder)?);
        }
        Ok(options)
    }

    /// Returns once the holds of all prepared transactions are restored.
    async fn start(
        &self,
        options: ParticipantOptions,
        bank: impl ResourceManager,
    ) -> Result<Participant, BoxError> {
        let file = |name| self.data.join(name);
        let logged = DecisionLog::new(bank, &file(DECISIONS)).and_then(|log| match self.shares_journal {
            true => log.with_shared_journal(&file(PROMISES), &file(RELEASES), &file(REFUSALS)),
            false => Ok(log),
        });
        let logged = logged.map_err(|error| self.unusable(&error))?;
        Ok(Participant::start(options, logged).await?)
    }

    fn unusable(&self, error: &std::io::Error) -> String {
        format!("cannot use the data folder {}: {error}", self.data.display())
    }
}

/// Serves a participant, the service `bank.v1.Bank` and further ones, until `shutdown` resolves or the
/// participant stops. `bank` answers queries about the accounts; it is `None` if they are in a database.
pub async fn serve(
    listener: TcpListener,
    participant: Participant,
    bank: Option<BankWithAudits>,
    further: Routes,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), BoxError> {
    let service = BankService {
        bank,
        participant: participant.clone(),
    };
    let service = BankServer::new(service)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let server = Keepalive::default()
        .server()
        .add_routes(further)
        .add_service(participant.service())
        .add_service(participant.health_service())
        .add_service(service)
        .serve_with_incoming_shutdown(
            participant.incoming(listener),
            participant.shutdown_after(shutdown),
        );
    // The process ends when either future completes, so cancelling the other loses nothing.
    tokio::select! {
        served = server => Ok(served?),
        reason = participant.stopped() => match reason {
            StopReason::Shutdown => Ok(()),
            reason => Err(format!("the participant stopped: {reason}").into()),
        },
    }
}
