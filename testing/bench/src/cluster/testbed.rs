//! A running cluster with funded accounts, whose balances are audited at the end.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Request, Status};
use unanimo_client::{
    AnswerWhen, CallError, Client, ClientError, ClientOptions, Credentials, CredentialsError,
};
use unanimo_core::{IdError, ParticipantId};
use unanimo_harness::ProcessError;
use unanimo_transport::{BadAddress, Connector, PlainText, TcpConnector, TlsConnector};

use super::audit::Audit;
use super::observer::{Observer, ObserverError};
use super::world::{CLUSTER, ClusterSettings, LOAD, Role, Size, World, WorldError};
use crate::databases::BankKind;
use crate::figures::Slice;
use crate::floor::time_fdatasync;
use crate::load::{AccountRange, Pace, PayError, Payer, PaymentMode, TIMEOUT};
use crate::wire::OpenAccountsRequest;
use crate::wire::bank_client::BankClient;

/// Accounts at each bank: enough that payments seldom conflict.
pub(crate) const ACCOUNTS: u32 = 10_000;
/// Balance of each account: more than any run can withdraw.
pub(super) const OPENING_BALANCE: u64 = 1_000_000_000;
/// A forced write faster than this, in microseconds, has not reached a disk.
const MIN_FDATASYNC_US: f64 = 5.0;
/// The usual warm-up.
const WARM_UP: Duration = Duration::from_millis(250);
/// A slice (one measured interval of load) without any payment is repeated with twice the duration, until the
/// duration reaches this limit.
const MAX_SLICE: Duration = Duration::from_secs(60);
/// Timeout of opening a bank's accounts, and of reading its totals.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A running cluster with funded accounts.
pub(crate) struct Testbed<'a> {
    pub(crate) world: &'a mut World,
    pub(crate) observer: Observer,
    pub(crate) payer: Payer,
    pub(crate) audit: Audit,
    /// Time under load at the start of each slice, which is not measured.
    pub(crate) warm_up: Duration,
    /// Whether a slice in which payments only fail is a result, as under a load that can deadlock.
    pub(crate) may_starve: bool,
}

/// The failure of a cluster, with the last log lines of every process.
#[derive(Debug, Error)]
#[error("{problem}\n{logs}")]
pub struct TestbedError {
    #[source]
    // Boxed, to keep `Result`s small.
    problem: Box<Problem>,
    logs: String,
}

/// The cause of a failure.
#[derive(Debug, Error)]
pub(crate) enum Problem {
    #[error(transparent)]
    World(#[from] WorldError),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Observer(#[from] ObserverError),
    #[error(transparent)]
    Pay(#[from] PayError),
    #[error(transparent)]
    Name(#[from] IdError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(transparent)]
    BadAddress(#[from] BadAddress),
    #[error("in the other cluster of the comparison: {0}")]
    OtherCluster(#[from] Box<TestbedError>),
    #[error("{bank} failed to open or sum its accounts: {status}")]
    Bank { bank: String, status: Status },
    #[error("cannot measure fdatasync: {0}")]
    SyncProbe(#[from] std::io::Error),
    #[error(
        "a forced write took {fdatasync_us:.1} us, which is too fast for a disk; set --data to a folder on a disk"
    )]
    FsyncTooFast { fdatasync_us: f64 },
    #[error("no payment was made within {duration:?}")]
    NoPayments { duration: Duration },
    #[error("the echo RPC failed: {0}")]
    Echo(Status),
    #[error("the audit cannot get the outcome of a payment that timed out: {0}")]
    Outcome(#[from] CallError),
    #[error(
        "audit failed, no figures: the balances add up to {found} instead of {expected}; the banks should have {committed:?} \
         changes, and they have {changes:?}"
    )]
    AuditMismatch {
        found: u64,
        expected: u64,
        committed: Vec<u64>,
        changes: Vec<u64>,
    },
}

/// Starts a cluster, runs `experiment` on it, and audits the balances. When this returns or is dropped, all
/// processes have ended and their data is removed.
pub(crate) async fn with_testbed<T>(
    settings: &ClusterSettings,
    size: Size,
    hot: bool,
    experiment: impl AsyncFnOnce(&mut Testbed<'_>) -> Result<T, Problem>,
) -> Result<T, TestbedError> {
    let started = World::start(settings, size).await;
    let mut world = started.map_err(|error| TestbedError {
        problem: Box::new(error.into()),
        logs: String::new(),
    })?;
    let result = async {
        let mut testbed = Testbed::prepare(&mut world, settings, hot).await?;
        let result = experiment(&mut testbed).await?;
        testbed.audit.check(&testbed.payer, &testbed.observer).await?;
        Ok(result)
    };
    let result = result.await;
    result.map_err(|problem| TestbedError {
        problem: Box::new(problem),
        logs: world.cluster.log_tails(),
    })
}

impl<'a> Testbed<'a> {
    async fn prepare(world: &'a mut World, settings: &ClusterSettings, hot: bool) -> Result<Self, Problem> {
        let fdatasync_us = time_fdatasync(world.folder()).await?;
        if fdatasync_us < MIN_FDATASYNC_US {
            return Err(Problem::FsyncTooFast { fdatasync_us });
        }
        let load = match world.cluster.certificates() {
            Some(certificates) => with_tls(certificates.of(LOAD))?,
            None => TcpConnector::shared(),
        };
        let observer = Observer::new(world)?;
        observer.wait_until_ready().await?;
        let mut options = ClientOptions::new(CLUSTER.parse()?, world.coordinators());
        if settings.early_answer {
            options.answer_when = AnswerWhen::Decided;
        }
        let payer = Payer {
            client: Client::new(options, load.as_ref())?,
            banks: banks(world, load.as_ref())?,
            accounts: AccountRange {
                first: 0,
                count: ACCOUNTS,
                hot,
            },
            is_escrow: settings.adapter.kind == Some(BankKind::Escrow),
            direct: None,
            has_key: false,
            timeout: TIMEOUT,
        };
        for (bank, channel) in &payer.banks {
            let mut request = Request::new(OpenAccountsRequest {
                accounts: ACCOUNTS,
                balance: OPENING_BALANCE,
            });
            request.set_timeout(CALL_TIMEOUT);
            let opened = BankClient::new(channel.clone()).open_accounts(request).await;
            opened.map_err(|status| bank_failed(bank, status))?;
        }
        Ok(Self {
            world,
            observer,
            payer,
            audit: Audit::default(),
            warm_up: WARM_UP,
            may_starve: false,
        })
    }

    /// Measures payments for `duration`, and returns when every decision is delivered. If no payment begins
    /// or none ends in that interval, for example because the disk stalls, the slice is repeated with twice
    /// the duration.
    pub(crate) async fn slice(
        &mut self,
        mode: PaymentMode,
        pace: Pace,
        mut duration: Duration,
    ) -> Result<Slice, Problem> {
        loop {
            let before = self.observer.counters(self.world).await?;
            let from = Instant::now() + self.warm_up;
            let until = from + duration;
            let calls = pace.pay(&self.payer, mode, until).await?;
            self.audit.count(&self.payer, &calls);
            let (per_second, latencies) = (calls.per_second(from, until), calls.latencies(from, until));
            if (per_second > 0.0 && !latencies.is_empty()) || (self.may_starve && calls.failed() > 0) {
                return Ok(Slice {
                    per_second,
                    latencies,
                    committed: calls.committed.len() as u64,
                    refused: calls.failed(),
                    used: self.observer.counters(self.world).await?.since(&before),
                });
            }
            if duration >= MAX_SLICE {
                return Err(Problem::NoPayments { duration });
            }
            duration *= 2;
        }
    }
}

fn with_tls(certificate: PathBuf) -> Result<Arc<dyn Connector>, CredentialsError> {
    let credentials = Credentials::open(certificate)?;
    Ok(Arc::new(TlsConnector::new(credentials, PlainText::Refused)))
}

fn banks(world: &World, connector: &dyn Connector) -> Result<Vec<(ParticipantId, Channel)>, Problem> {
    let bank = |(role, address): (Role, &str)| {
        let name: ParticipantId = role.to_string().parse()?;
        let channel = connector.participant_channel(&name, world.links.address_of(address))?;
        Ok((name, channel))
    };
    world.banks().map(bank).collect()
}

pub(super) fn bank_failed(bank: &ParticipantId, status: Status) -> Problem {
    Problem::Bank {
        bank: bank.to_string(),
        status,
    }
}
