//! One run, from the start of the cluster to the verdict.
//!
//! 1. The cluster starts, and the workload's opening state is committed. The history begins after that.
//! 2. Clients send requests while `faults` injects one fault after another.
//! 3. The clients stop. The run collects the evidence from the running processes, and then from their files.
//! 4. The checkers judge the history against the evidence.
//!
//! A fault that fails, or a process that exits without an excuse, does not discard the run. It is recorded as
//! a problem, which rules out the verdict *valid*, and the checkers still look for violations.

mod faults;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use thiserror::Error;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::{JoinHandle, JoinSet};

use self::faults::{inject_faults, missed, take_unavailable};
use crate::checker::{self, Case, Verdict};
use crate::cluster::{
    Addresses, Cluster, ClusterError, Layout, Product, Sdk, Settings, Topology, sweep_disks,
};
use crate::evidence::{add_files, collect};
use crate::history::{Answer, Call, HistoryError, Recorder, Step, Style};
use crate::nemesis::Fault;
use crate::random::Seed;
use crate::report::RunResult;
use crate::workload::{Executor, ExecutorError, Workload};

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a client's operation.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Suffix of the message for an unexpected process exit.
pub(crate) const UNEXPLAINED: &str = "and no fault explains it";
/// Reported as a problem if the run's final transaction never commits.
pub(crate) const FINAL_CALL_BLOCKED: &str = "the final transaction did not commit; a lock may have leaked";

/// The plan of a run.
pub struct Plan {
    /// Determines the random choices of the run's plan.
    pub seed: Seed,
    /// Duration of the load and the faults.
    pub duration: Duration,
    /// Number of clients.
    pub clients: usize,
    /// Number of nodes and participants.
    pub layout: Layout,
    /// The database of each participant, in order from p1. The remaining participants have none.
    pub databases: Vec<Product>,
    /// Whether each participant with a database runs as two processes without data folders: see
    /// [`nemesis::without_folders`](crate::nemesis::without_folders).
    pub without_folders: bool,
    /// Whether each participant is two agents, with a service that uses an SDK. Each then needs a database:
    /// see [`nemesis::with_agents`](crate::nemesis::with_agents).
    pub sdk: bool,
    /// Whether all connections use plain text instead of TLS.
    pub plain_text: bool,
    /// The size of the participants' journal segments. None for the default.
    pub segment_mib: Option<u16>,
    /// Generates the clients' operations.
    pub workload: Box<dyn Workload>,
    /// The kinds of fault that the nemesis may inject.
    pub faults: Vec<Box<dyn Fault>>,
    /// The path of this program, which also runs the cluster's processes.
    pub executable: PathBuf,
    /// The folder for all files.
    pub folder: PathBuf,
    /// The command that repeats the plan.
    pub command: String,
}

/// Why a run ended without a result.
#[derive(Debug, Error)]
pub enum RunError {
    /// The network or its threads are unavailable.
    #[error("cannot create the network: {source}")]
    Network {
        /// The error that the operating system reported.
        source: std::io::Error,
    },
    /// Interrupted by SIGINT or SIGTERM.
    #[error("interrupted by {signal}")]
    Interrupted {
        /// The name of the signal that arrived.
        signal: &'static str,
    },
    /// A process failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The history cannot be written.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// The clients cannot be created.
    #[error(transparent)]
    Executor(#[from] ExecutorError),
    /// The opening balances of this participant cannot be committed.
    #[error("the opening transaction of {0} did not commit")]
    Opening(String),
    /// A file cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    File {
        /// The file that was to be written.
        path: PathBuf,
        /// The error that the operating system reported.
        source: std::io::Error,
    },
}

/// Executes and checks a run, unless it is interrupted (SIGINT, SIGTERM). Either way, it leaves nothing
/// behind but the run's folder.
pub async fn run(plan: Plan) -> Result<RunResult, RunError> {
    sweep_disks();
    let sdk = plan.sdk.then(|| Sdk::prepare(&plan.executable)).transpose()?;
    let unusable = |source| RunError::Network { source };
    let (topology, addresses) = Topology::best(plan.layout, plan.seed).map_err(unusable)?;
    let runtime = ClientRuntime(Some(topology.clients_runtime().map_err(unusable)?));
    let mut running = runtime.spawn(run_in_namespace(plan, sdk, topology, addresses));
    let signal = tokio::select! {
        ended = &mut running => return match ended {
            Ok(result) => result,
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        },
        signal = interrupted() => signal,
    };
    running.abort();
    // Dropping the task stops the processes and removes the network.
    let _ = running.await;
    Err(RunError::Interrupted { signal })
}

/// A runtime in the clients' network namespace. Dropping it does not wait for its tasks.
struct ClientRuntime(Option<Runtime>);

impl ClientRuntime {
    fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        match &self.0 {
            Some(runtime) => runtime.spawn(task),
            None => unreachable!("the runtime exists until it is dropped"),
        }
    }
}

impl Drop for ClientRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Waits for SIGINT or SIGTERM, and returns its name.
pub(crate) async fn interrupted() -> &'static str {
    let Ok(mut term) = signal(SignalKind::terminate()) else {
        return std::future::pending().await;
    };
    tokio::select! {
        interrupt = tokio::signal::ctrl_c() => match interrupt {
            Ok(()) => "SIGINT",
            Err(_) => std::future::pending().await,
        },
        _ = term.recv() => "SIGTERM",
    }
}

/// Executes a run in the clients' network namespace.
async fn run_in_namespace(
    mut plan: Plan,
    sdk: Option<Sdk>,
    topology: Topology,
    addresses: Addresses,
) -> Result<RunResult, RunError> {
    let data = plan.folder.join("data");
    make(&data)?;
    let unavailable = take_unavailable(&mut plan.faults);
    let settings = Settings {
        retention: plan.faults.iter().filter_map(|fault| fault.retention()).min(),
        databases: plan.databases.clone(),
        without_folders: plan.without_folders,
        sdk,
        plain_text: plan.plain_text,
        segment_mib: plan.segment_mib,
    };
    let mut cluster = Cluster::start_with(
        topology,
        addresses,
        &plan.executable,
        &data,
        plan.layout,
        settings,
    )?;
    cluster.wait_until_healthy(START_TIMEOUT).await?;
    let history_file = plan.folder.join("history.jsonl");
    // The history begins after the opening transactions.
    let opening = plan.workload.opening(plan.layout);
    open(&cluster, &data, &opening).await?;
    let recorder = Recorder::create(&history_file)?;
    let executor =
        Executor::new(&cluster, recorder.clone(), TIMEOUT)?.with_membership_changes(cluster.follow());
    let stop = Arc::new(AtomicBool::new(false));
    let clients = start_clients(&plan, &executor, &recorder, &stop);
    let (faults, mut problems) = inject_faults(&mut plan, &mut cluster, &recorder).await;
    stop.store(true, Ordering::Relaxed);
    clients.join_all().await;
    // Retried, because branches in doubt keep their locks until an inquiry returns the decision.
    if let Some(call) = plan.workload.final_call(plan.layout)
        && !retry_until_committed(&executor, &recorder, &call).await
    {
        problems.push(FINAL_CALL_BLOCKED.to_owned());
    }
    let history = recorder.finish(&history_file)?;
    let mut evidence = collect(&mut cluster, opening, &history).await;
    evidence.began_unix_ms = began_unix_ms(recorder.started());
    let exits = cluster.unexcused_exits().into_iter();
    problems.extend(exits.map(|error| format!("after the last fault: {error}, {UNEXPLAINED}")));
    add_files(&mut evidence, &mut cluster);
    evidence.late = plan.faults.iter().flat_map(|fault| fault.answers()).collect();
    write(&plan.folder.join("evidence.json"), &evidence)?;
    let case = Case {
        history: &history,
        evidence: &evidence,
        faults: &faults,
    };
    let findings = checker::judge(&case);
    let mut faults_missing = missed(&plan.faults, &faults);
    faults_missing.extend(unavailable);
    let verdict = RunResult::conclude(&findings, &faults_missing, &problems);
    if verdict == Verdict::Valid {
        // Invalid and unknown runs keep their disks for inspection.
        cluster.discard_disks()?;
    }
    Ok(RunResult {
        verdict,
        seed: plan.seed.0,
        workload: plan.workload.name().to_owned(),
        layout: plan.layout,
        seconds: plan.duration.as_secs(),
        command: plan.command,
        findings,
        faults,
        faults_missing,
        problems,
    })
}

/// The start of the history, by the wall clock.
fn began_unix_ms(started: Instant) -> Option<u64> {
    let began = SystemTime::now().checked_sub(started.elapsed())?;
    let since = began.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    u64::try_from(since.as_millis()).ok()
}

/// Commits the opening balances, one transaction at each participant.
async fn open(cluster: &Cluster, data: &Path, opening: &[Step]) -> Result<(), RunError> {
    let scratch = Recorder::create(&data.join("opening.jsonl"))?;
    let executor = Executor::new(cluster, scratch.clone(), START_TIMEOUT)?;
    for name in cluster.layout().names() {
        let steps: Vec<Step> = opening
            .iter()
            .filter(|step| step.participant == name)
            .cloned()
            .collect();
        if steps.is_empty() {
            continue;
        }
        let call = Call::Transact {
            transaction: None,
            style: Style::OneShot,
            key: None,
            steps,
        };
        if !retry_until_committed(&executor, &scratch, &call).await {
            return Err(RunError::Opening(name));
        }
    }
    Ok(())
}

fn write(path: &Path, value: &impl serde::Serialize) -> Result<(), RunError> {
    let text = serde_json::to_vec_pretty(value).map_err(std::io::Error::from);
    text.and_then(|text| std::fs::write(path, text))
        .map_err(|source| RunError::File {
            path: path.to_owned(),
            source,
        })
}

fn make(folder: &Path) -> Result<(), RunError> {
    std::fs::create_dir_all(folder).map_err(|source| RunError::File {
        path: folder.to_owned(),
        source,
    })
}

fn start_clients(
    plan: &Plan,
    executor: &Executor,
    recorder: &Recorder,
    stop: &Arc<AtomicBool>,
) -> JoinSet<()> {
    let mut clients = JoinSet::new();
    for number in 0..plan.clients {
        let random = plan.seed.stream(&format!("client-{number}"));
        let mut work = plan.workload.client(plan.layout, number, random);
        let (mut executor, recorder, stop) = (executor.clone(), recorder.clone(), Arc::clone(stop));
        clients.spawn(async move {
            let mut process = recorder.new_process();
            while !stop.load(Ordering::Relaxed) {
                if let Err(error) = executor.refresh_membership() {
                    tracing::error!(%error, "cannot update a client's list of nodes");
                }
                process = executor.turn(process, work.as_mut()).await;
            }
        });
    }
    clients
}

/// Retries a call until it commits. Returns false after a timeout.
async fn retry_until_committed(executor: &Executor, recorder: &Recorder, call: &Call) -> bool {
    let deadline = Instant::now() + START_TIMEOUT;
    let mut process = recorder.new_process();
    loop {
        let answer;
        (process, _, answer) = executor.perform(process, call.clone()).await;
        if answer == Some(Answer::Committed) {
            return true;
        }
        if Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
