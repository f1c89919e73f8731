//! The sequence of a run.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use reference_bank::BankName;
use thiserror::Error;
use tokio::time::{Instant, sleep};
use unanimo_client::{AnswerWhen, Client, ClientError, ClientOptions, Credentials, CredentialsError};
use unanimo_core::IdError;
use unanimo_harness::faults::{Extent, Schedule};
use unanimo_harness::{ClusterError, ProcessError};
use unanimo_transport::{BadAddress, Clock as _, PlainText, SystemClock, TlsConnector};

use crate::checks::audit;
use crate::checks::collect::{EvidenceError, collect, early_promises, load_accounts, read_bank_files};
use crate::checks::in_doubt::InDoubtTimes;
use crate::cluster::alerts::AlertMonitor;
use crate::cluster::database::{Database, DatabaseError, Databases, Product};
use crate::cluster::faults::{FaultError, Faults, InjectedFaults};
use crate::cluster::observer::{Observer, POLL_INTERVAL};
use crate::cluster::schedule::Victim;
use crate::cluster::tls_change::{ChangeUnderLoad, TlsChange, TlsChangeError};
use crate::cluster::{APPLICATION, BankCluster, CLUSTER, Programs, Tls};
use crate::counted;
use crate::report::{Findings, Report};
use crate::workload::Application;
use crate::workload::load::{LoadOptions, Work, audit_periodically, submit_all};
use crate::workload::progress::Progress;

/// Timeout of the cluster's start, which usually takes about two seconds.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for all transactions to finish everywhere after the load. Killed processes are restarted before
/// this wait begins.
const QUIESCENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The transfers to run.
    pub work: Work,
    /// A description of the transfers' source.
    pub input: String,
    /// The seed, if the transfers are generated.
    pub seed: Option<u64>,
    /// Options of the load.
    pub load: LoadOptions,
    /// Whether transfers are answered before the banks have applied them. A TLS change ignores this.
    pub early_answer: bool,
    /// The faults to inject.
    pub schedule: Schedule<Victim>,
    /// If set, the schedule pauses the banks' processes for this long instead of killing them.
    pub bank_pause: Option<Duration>,
    /// A TLS change to execute instead of the faults. The load ends when the change is complete.
    pub tls_change: Option<TlsChange>,
    /// Interval of audits during the transfers, if any.
    pub audit_every: Option<Duration>,
    /// The banks that keep their accounts in a database, each with its product.
    pub databases: Vec<(BankName, Product)>,
    /// The number of processes of each bank with a database. If it is set, the bank's journal is in the
    /// database, too.
    pub bank_processes: Option<u16>,
    /// A file of alert rules. The run fails if one of them fires.
    pub alerts: Option<PathBuf>,
    /// The folder for the data of all processes. It exists and is empty.
    pub folder: PathBuf,
    /// The programs that the run starts as processes.
    pub programs: Programs,
}

/// A run failed before its audit.
#[derive(Debug, Error)]
#[error("{problem}\n{logs}")]
pub struct RunError {
    /// The cause of the failure.
    #[source]
    pub problem: Problem,
    /// The last log lines of every process.
    pub logs: String,
}

/// The cause of a failed run.
#[derive(Debug, Error)]
pub enum Problem {
    /// A database server failed, or cannot be read.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// A process failed, or was not ready before the timeout.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// The cluster cannot be set up.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The certificates cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The faults could not be injected.
    #[error(transparent)]
    Fault(#[from] FaultError),
    /// TLS could not be changed.
    #[error(transparent)]
    TlsChange(#[from] TlsChangeError),
    /// A process does not answer, or its files cannot be read.
    #[error(transparent)]
    Evidence(Box<EvidenceError>),
    /// The cluster's name is invalid.
    #[error(transparent)]
    Name(#[from] IdError),
    /// The client cannot be created.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// An address is invalid.
    #[error(transparent)]
    BadAddress(#[from] BadAddress),
    /// An alert fires, or the alerts cannot be watched.
    #[error("{0}")]
    Alerts(String),
}

impl From<EvidenceError> for Problem {
    fn from(error: EvidenceError) -> Self {
        Self::Evidence(error.into())
    }
}

/// Starts all processes, runs the transfers with faults, and audits the result. All processes have exited
/// when this returns or is dropped.
#[expect(clippy::result_large_err, reason = "a process makes one run")]
pub async fn run(options: Options, progress: &Progress) -> Result<Report, RunError> {
    let mut cluster = start(&options, progress).await.map_err(|problem| RunError {
        problem,
        logs: String::new(),
    })?;
    let result = run_and_audit(&mut cluster, options, progress).await;
    progress.clear();
    let report = result.map_err(|problem| RunError {
        problem,
        logs: cluster.log_tails(),
    })?;
    if !report.holds() {
        progress.print_event(&cluster.log_tails());
    }
    Ok(report)
}

async fn start(options: &Options, progress: &Progress) -> Result<BankCluster, Problem> {
    if !options.databases.is_empty() {
        progress.show_step("starting the database servers");
    }
    let starts = options
        .databases
        .iter()
        .map(|&(bank, product)| Database::start(bank, product, &options.folder));
    let databases = futures::future::try_join_all(starts).await?;
    let databases = databases
        .into_iter()
        .map(|database| (database.bank(), database))
        .collect();
    let tls = match options.tls_change {
        Some(TlsChange::FromPlainText) => Tls::Off,
        Some(TlsChange::Authority) | None => Tls::Required,
    };
    Ok(BankCluster::start_with(
        &options.programs,
        &options.folder,
        tls,
        databases,
        options.bank_processes,
        options.alerts.is_some(),
    )?)
}

async fn run_and_audit(
    cluster: &mut BankCluster,
    options: Options,
    progress: &Progress,
) -> Result<Report, Problem> {
    let Callers {
        observer,
        application,
        credentials,
    } = Callers::new(cluster, &options)?;
    let databases = cluster.databases().clone();

    wait_for_start(cluster, &observer, progress).await?;
    load_accounts(&observer, &databases).await?;
    let watch = watch_alerts(cluster, &options)?;

    progress.show_step("");
    let extent = match &options.work {
        Work::Listed(transfers) => Extent::Operations(transfers.len()),
        Work::Generated { duration, .. } => Extent::Time(*duration),
    };
    let load = submit_all(application.clone(), options.work, options.load, progress);
    let audits = async {
        match options.audit_every {
            Some(every) => {
                audit_periodically(application.clone(), every, options.load.timeout, progress).await
            }
            None => Vec::new(),
        }
    };
    let callers = Callers {
        observer: observer.clone(),
        application: application.clone(),
        credentials,
    };
    let faults = inject_faults(
        cluster,
        callers,
        options.tls_change,
        options.schedule,
        options.bank_pause,
        extent,
        progress.clone(),
    );
    let alerts = async {
        match &watch {
            Some(watch) => watch
                .check_no_alert_fires(progress)
                .await
                .map_err(Problem::Alerts),
            None => Ok(()),
        }
    };
    // The audits end with the load. A failed fault injection or an alert cancels the load and the audits.
    let (load, audits, injected, ()) = tokio::try_join!(
        async { Ok(load.await) },
        async { Ok(audits.await) },
        faults,
        alerts
    )?;

    wait_for_quiescence(cluster, &observer, progress).await?;
    let end = SystemClock.now();
    let left_prepared = left_prepared(&databases, progress).await?;
    progress.show_step("audit");
    let client = application.client().await;
    let mut evidence = collect(
        &observer,
        &client,
        &databases,
        load.submitted.clone(),
        audits,
        &injected,
    )
    .await?;
    evidence.left_prepared = left_prepared;
    let files = read_bank_files(cluster).await?;
    evidence.promised = early_promises(&files);
    let transfers = match extent {
        Extent::Operations(transfers) => transfers,
        Extent::Time(_) => load.submitted.len(),
    };
    Ok(Report::new(Findings {
        input: options.input,
        seed: options.seed,
        transfers,
        load,
        in_doubt: InDoubtTimes::new(files.values(), &injected.leader_deaths, end),
        injected,
        audit: audit(&evidence),
        databases: databases.len(),
    }))
}

async fn wait_for_start(
    cluster: &mut BankCluster,
    observer: &Observer,
    progress: &Progress,
) -> Result<(), Problem> {
    progress.show_step("waiting for a leader and the banks' registration");
    let ready = async || match observer.is_ready().await {
        true => Ok(()),
        false => Err("the coordinators have no leader, or a bank is not registered".to_owned()),
    };
    cluster.wait_until_ready(START_TIMEOUT, ready).await?;
    Ok(())
}

/// Starts to evaluate the alert rules, if the run has any.
fn watch_alerts(cluster: &BankCluster, options: &Options) -> Result<Option<AlertMonitor>, Problem> {
    let targets = cluster.metrics_addresses();
    let watch = options.alerts.as_deref();
    let watch = watch.map(|rules| AlertMonitor::start(rules, &options.folder, &targets));
    watch.transpose().map_err(Problem::Alerts)
}

/// Executes the TLS change, or else the schedule of faults.
async fn inject_faults(
    cluster: &mut BankCluster,
    callers: Callers,
    tls_change: Option<TlsChange>,
    schedule: Schedule<Victim>,
    bank_pause: Option<Duration>,
    extent: Extent,
    progress: Progress,
) -> Result<InjectedFaults, Problem> {
    match tls_change {
        Some(change) => {
            let certificates = cluster.certificates().clone();
            let under_load = ChangeUnderLoad {
                cluster,
                certificates,
                observer: callers.observer,
                application: callers.application,
                credentials: callers.credentials,
                progress,
                injected: InjectedFaults::default(),
            };
            Ok(under_load.execute(change).await?)
        }
        None => {
            let faults = Faults::new(cluster, callers.observer, schedule, bank_pause, progress, extent);
            Ok(faults.inject().await?)
        }
    }
}

async fn wait_for_quiescence(
    cluster: &mut BankCluster,
    observer: &Observer,
    progress: &Progress,
) -> Result<(), Problem> {
    progress.show_step("waiting for open transactions to finish");
    let quiescent = async || {
        observer
            .check_quiescent()
            .await
            .inspect_err(|what| progress.show_step(what))
    };
    cluster.wait_until_ready(QUIESCENCE_TIMEOUT, quiescent).await?;
    Ok(())
}

/// The clients that call the coordinators and banks, and their credentials.
struct Callers {
    observer: Observer,
    application: Application,
    credentials: Vec<Credentials>,
}

impl Callers {
    fn new(cluster: &BankCluster, options: &Options) -> Result<Self, Problem> {
        let (addresses, name) = (cluster.addresses(), CLUSTER.parse()?);
        let coordinators = addresses.coordinators();
        let certificates = cluster.certificates();
        let operator = Credentials::open(certificates.of_operator())?;
        let own = Credentials::open(certificates.of(APPLICATION))?;
        let (plain_text, client) = match options.tls_change {
            // The observer has to reach processes with and without TLS during the change.
            Some(TlsChange::FromPlainText) => (PlainText::Allowed, Client::connect(name, coordinators)?),
            Some(TlsChange::Authority) | None => {
                let mut client = ClientOptions::new(name, coordinators);
                if options.early_answer {
                    client.answer_when = AnswerWhen::Decided;
                }
                let connector = TlsConnector::new(own.clone(), PlainText::Refused);
                (PlainText::Refused, Client::new(client, &connector)?)
            }
        };
        Ok(Self {
            observer: Observer::new(addresses, &TlsConnector::new(operator.clone(), plain_text))?,
            application: Application::new(client),
            credentials: vec![operator, own],
        })
    }
}

/// The number of transactions that each database still has prepared. Waits up to `QUIESCENCE_TIMEOUT` for the
/// participants to resolve orphaned ones.
async fn left_prepared(
    databases: &Databases,
    progress: &Progress,
) -> Result<BTreeMap<BankName, u64>, DatabaseError> {
    let deadline = Instant::now() + QUIESCENCE_TIMEOUT;
    let mut left = BTreeMap::new();
    for (&bank, database) in databases {
        let mut prepared = database.prepared().await?;
        while prepared > 0 && Instant::now() < deadline {
            let transactions = counted(prepared, "transaction", "transactions");
            progress.show_step(format!("{bank} has {transactions} prepared"));
            sleep(POLL_INTERVAL).await;
            prepared = database.prepared().await?;
        }
        left.insert(bank, prepared);
    }
    Ok(left)
}
