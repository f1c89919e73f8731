//! The sequence of a run.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::future::try_join_all;
use reference_bank::BankName;
use tokio::time::{Instant, sleep};
use unanimo_client::{AnswerWhen, Client, ClientOptions, Credentials};
use unanimo_core::error_chain;
use unanimo_harness::faults::{Extent, Fault, Schedule};
use unanimo_transport::{Clock as _, PlainText, SystemClock, TlsConnector};

use crate::arguments::RunArguments;
use crate::banks::database::{Database, Databases};
use crate::checks::audit;
use crate::checks::collect::{collect, early_promises, load_accounts, read_bank_files};
use crate::checks::in_doubt::InDoubtTimes;
use crate::cluster::alerts::AlertMonitor;
use crate::cluster::faults::{self, InjectedFaults};
use crate::cluster::observer::Observer;
use crate::cluster::schedule::{self, Periodic};
use crate::cluster::tls_change::{ChangeUnderLoad, TlsChange};
use crate::cluster::{APPLICATION, BankCluster, Role, Setup, Tls};
use crate::report::{Findings, Report};
use crate::workload::Application;
use crate::workload::load::{LoadOptions, Work, audit_periodically, submit_all};
use crate::workload::progress::Progress;
use crate::{BoxError, CLUSTER, counted};

/// Timeout of one transfer, long enough for many elections.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of the cluster's start, which usually takes about two seconds.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for all transactions to finish everywhere after the load. Killed processes are restarted before
/// this wait begins.
const QUIESCENCE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The transfers of a run.
pub(crate) struct Input {
    pub(crate) work: Work,
    /// A description of their source.
    pub(crate) source: String,
    /// The seed, if they are generated.
    pub(crate) seed: Option<u64>,
}

/// Starts all processes with their data in an empty folder, runs the transfers with faults, and audits the
/// result. All processes have exited when this returns or is dropped.
pub(crate) async fn run(
    arguments: &RunArguments,
    input: Input,
    folder: &Path,
    progress: &Progress,
) -> Result<Report, BoxError> {
    let mut cluster = start(arguments, folder, progress).await?;
    let result = run_and_audit(&mut cluster, arguments, input, progress).await;
    with_logs(result, &cluster, progress)
}

/// Adds the last log lines of every process to an error, or prints them if the audit has failed.
pub fn with_logs(
    result: Result<Report, BoxError>,
    cluster: &BankCluster,
    progress: &Progress,
) -> Result<Report, BoxError> {
    progress.clear();
    let report = result.map_err(|error| format!("{}\n{}", error_chain(&*error), cluster.log_tails()))?;
    if !report.holds() {
        progress.print_event(&cluster.log_tails());
    }
    Ok(report)
}

async fn start(
    arguments: &RunArguments,
    folder: &Path,
    progress: &Progress,
) -> Result<BankCluster, BoxError> {
    let (banks, products): (Vec<_>, Vec<_>) = arguments.databases().into_iter().unzip();
    if !banks.is_empty() {
        progress.show_step("starting the database servers");
    }
    let starts = banks
        .iter()
        .zip(products)
        .map(|(&bank, product)| Database::of_bank(bank, product, folder));
    let databases = try_join_all(starts).await?;
    let setup = Setup {
        program: std::env::current_exe()?,
        other_coordinator: arguments.other_coordinator.clone(),
        other_bank: arguments.other_bank.clone(),
        tls: match arguments.tls_change {
            Some(TlsChange::FromPlainText) => Tls::Off,
            Some(TlsChange::Authority) | None => Tls::Required,
        },
        databases: banks.into_iter().zip(databases).collect(),
        processes: arguments.bank_processes,
        has_metrics: arguments.alerts.is_some(),
        node_settings: toml::Table::new(),
    };
    Ok(BankCluster::start(folder, setup)?)
}

async fn run_and_audit(
    cluster: &mut BankCluster,
    arguments: &RunArguments,
    input: Input,
    progress: &Progress,
) -> Result<Report, BoxError> {
    let (observer, application, credentials) = connect(cluster, arguments)?;
    let databases = cluster.databases().clone();
    progress.show_step("waiting for a leader and the banks' registration");
    cluster
        .wait_until_ready(START_TIMEOUT, async || observer.check_registered().await)
        .await?;
    load_accounts(&observer, &databases).await?;
    let watch = |rules| AlertMonitor::start(rules, cluster.folder(), &cluster.metrics_addresses());
    let monitor = arguments.alerts.as_deref().map(watch).transpose()?;

    progress.show_step("");
    let extent = match &input.work {
        Work::Listed(transfers) => Extent::Operations(transfers.len()),
        Work::Generated { duration, .. } => Extent::Time(*duration),
    };
    let options = LoadOptions {
        in_flight: arguments.in_flight,
        timeout: TRANSFER_TIMEOUT,
    };
    let load = async { Ok(submit_all(application.clone(), input.work, options, progress).await) };
    let audits = async {
        Ok(match arguments.audit_every {
            Some(every) => audit_periodically(application.clone(), every, TRANSFER_TIMEOUT, progress).await,
            None => Vec::new(),
        })
    };
    let faults = async {
        let Some(change) = arguments.tls_change else {
            return Ok(faults::inject(cluster, &observer, schedule_of(arguments), extent, progress).await?);
        };
        let under_load = ChangeUnderLoad {
            cluster: &mut *cluster,
            observer: &observer,
            application: &application,
            credentials: &credentials,
            progress,
            injected: InjectedFaults::default(),
        };
        under_load.execute(change).await
    };
    let alerts = async {
        match &monitor {
            Some(monitor) => Ok(monitor.check_no_alert_fires(progress).await?),
            None => Ok(()),
        }
    };
    // The audits end with the load. A failed fault injection or an alert cancels the load and the audits.
    let (load, audits, injected, ()) = tokio::try_join!(load, audits, faults, alerts)?;

    progress.show_step("waiting for open transactions to finish");
    let quiescent = async || {
        observer
            .check_quiescent()
            .await
            .inspect_err(|what| progress.show_step(what))
    };
    cluster.wait_until_ready(QUIESCENCE_TIMEOUT, quiescent).await?;
    let end = SystemClock.now();
    let left_prepared = left_prepared(&databases, progress).await?;

    progress.show_step("audit");
    let (client, submitted) = (application.client().await, load.submitted.clone());
    let mut evidence = collect(&observer, &client, &databases, submitted, audits, &injected).await?;
    let files = read_bank_files(cluster).await?;
    (evidence.left_prepared, evidence.promised) = (left_prepared, early_promises(&files));
    Ok(Report::new(Findings {
        input: input.source,
        seed: input.seed,
        transfers: match extent {
            Extent::Operations(transfers) => transfers,
            Extent::Time(_) => load.submitted.len(),
        },
        load,
        in_doubt: InDoubtTimes::new(files.values(), &injected.leader_deaths, end),
        injected,
        audit: audit(&evidence),
        databases: databases.len(),
    }))
}

/// The callers of the coordinators and banks, and their credentials, which a TLS change watches.
fn connect(
    cluster: &BankCluster,
    arguments: &RunArguments,
) -> Result<(Observer, Application, [Credentials; 2]), BoxError> {
    let operator = Credentials::open(cluster.certificates().of_operator())?;
    let own = Credentials::open(cluster.certificates().of(APPLICATION))?;
    let (plain_text, client) = match arguments.tls_change {
        // The observer has to reach processes with and without TLS during the change.
        Some(TlsChange::FromPlainText) => (PlainText::Allowed, cluster.client()?),
        Some(TlsChange::Authority) | None => {
            let mut options = ClientOptions::new(CLUSTER.parse()?, cluster.coordinators());
            if arguments.early_answer {
                options.answer_when = AnswerWhen::Decided;
            }
            let connector = TlsConnector::new(own.clone(), PlainText::Refused);
            (PlainText::Refused, Client::new(options, &connector)?)
        }
    };
    let observer = cluster.observer_with(&TlsConnector::new(operator.clone(), plain_text))?;
    Ok((observer, Application::new(client), [operator, own]))
}

fn schedule_of(arguments: &RunArguments) -> Schedule<Fault<Role>> {
    let on_database = Vec::from_iter(arguments.databases().into_iter().map(|(bank, _)| bank));
    let periodic = Periodic {
        leader_every: arguments.kill_leader_every,
        bank_every: arguments.kill_bank_every,
        database_every: arguments.kill_database_every,
        on_database: &on_database,
        processes: arguments.bank_processes,
        pause: arguments.pause_banks_for,
    };
    match (
        periodic.leader_every,
        periodic.bank_every,
        periodic.database_every,
    ) {
        (None, None, None) if !arguments.no_faults => schedule::usual(&on_database),
        _ => periodic.schedule(),
    }
}

/// The number of transactions that each database still has prepared. Waits up to `QUIESCENCE_TIMEOUT` for the
/// participants to resolve orphaned ones.
async fn left_prepared(
    databases: &Databases,
    progress: &Progress,
) -> Result<BTreeMap<BankName, u64>, BoxError> {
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
