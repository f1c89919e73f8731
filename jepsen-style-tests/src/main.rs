//! The `jepsen-style-tests` command: see the README beside this crate.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use jepsen_style_tests::checker::Verdict;
use jepsen_style_tests::cluster::{CLUSTER, Layout, Product};
use jepsen_style_tests::nemesis::Fault;
use jepsen_style_tests::random::Seed;
use jepsen_style_tests::report::{StoredRun, Summary};
use jepsen_style_tests::run::{Plan, run};
use jepsen_style_tests::simulated_mutants::{self, SimulatedMutants};
use jepsen_style_tests::store::StoreConfig;
use jepsen_style_tests::{full_stack, messages, nemesis, store, workload};
use unanimo_coordinator::{LOG_FILTER, LogFormat, LogOutput, log_to};
use unanimo_core::error_chain;
use unanimo_simulation::SimulateArguments;

/// The allocator of the `unanimo` binary. It makes the simulator 10% faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Participants of each run.
const PARTICIPANTS: u64 = 3;

type AnyError = Box<dyn std::error::Error>;

/// Runs a cluster of real processes with clients and injected faults, and checks the history.
#[derive(Debug, Parser)]
#[command(name = "jepsen-style-tests", version)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// One run.
    Run(RunArguments),
    /// Check a finished run again from its folder, and rewrite its report.
    Check {
        /// The folder.
        folder: PathBuf,
        /// Print the result as one line of JSON.
        #[arg(long)]
        json: bool,
    },
    /// Repeat runs with all workloads and new seeds, until the time is up or a run fails.
    Soak(SoakArguments),
    /// Send messages between services while every server and process involved is killed in turn, and compare their effects with
    /// the messages.
    Messages(messages::Arguments),
    /// List workloads and faults, and what this machine supports.
    List,
    /// Mutation testing: plant bugs, one at a time, and show which checkers or tests find them. Needs a build with `--features mutants`,
    /// except with `--by simulate`.
    Mutants(MutantsArguments),
    /// Run the protocol simulator: see docs/testing.md.
    Simulate(Simulation),
    /// Run a coordinator node.
    #[command(hide = true)]
    Coordinator {
        #[arg(long)]
        config: PathBuf,
    },
    /// Run a participant.
    #[command(hide = true)]
    Participant(StoreArguments),
    /// Run a relay, a consumer or another process of `messages`.
    #[command(hide = true)]
    MessageProcess(messages::ProcessArguments),
}

#[derive(Debug, Args)]
struct StoreArguments {
    #[arg(long)]
    name: String,
    #[arg(long)]
    listen: String,
    /// The advertised address.
    #[arg(long)]
    address: String,
    #[arg(long, value_delimiter = ',')]
    coordinators: Vec<String>,
    #[arg(long)]
    data: PathBuf,
    /// The file in which the participant records its replies, outside its data folder.
    #[arg(long)]
    said: PathBuf,
    /// The folder with its certificate.
    #[arg(long)]
    certificates: Option<PathBuf>,
    /// The connection string of the database with its cells.
    #[arg(long)]
    database: Option<String>,
    /// Keep the participant's journal in that database.
    #[arg(long, requires = "database")]
    without_folder: bool,
    /// The size of its journal's segments.
    #[arg(long)]
    segment_mib: Option<u16>,
}

#[derive(Debug, Args)]
struct RunArguments {
    /// The workload.
    #[arg(long, default_value = "bank")]
    workload: String,
    #[command(flatten)]
    choice: CommonArguments,
    /// The seed of all random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(Debug, Args)]
struct SoakArguments {
    /// How long to keep starting runs. A run that is in progress when the time is up is completed.
    #[arg(long)]
    minutes: u64,
    /// The workloads, separated by commas; `all` for every workload in turn.
    #[arg(long, default_value = "all", value_delimiter = ',')]
    workload: Vec<String>,
    #[command(flatten)]
    choice: CommonArguments,
    /// The seed of the first round of workloads; each further round uses the next one.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(Debug, Args)]
struct Simulation {
    /// Run the real coordinator and participant, with gRPC and Raft, on a simulated network and simulated disks: see
    /// full-stack/README.md.
    #[arg(long, conflicts_with_all = ["script", "shrink", "save", "hashes", "stop"])]
    full_stack: bool,
    /// The path of a prebuilt `unanimo-full-stack`. If omitted, a release build is made.
    #[arg(long, requires = "full_stack")]
    program: Option<PathBuf>,
    #[command(flatten)]
    protocol: SimulateArguments,
}

/// Options of every run.
#[derive(Debug, Args)]
struct CommonArguments {
    /// The faults, separated by commas. `none` for none; `all` for a random selection of as many faults as fit into the run. An
    /// unsupported fault is reported, and fails the run.
    #[arg(long, default_value = "all", value_delimiter = ',')]
    nemesis: Vec<String>,
    /// Duration of a run.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Coordinator nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=5))]
    nodes: u64,
    /// Database servers for p1, p2 and so on, separated by commas. The remaining participants keep their cells in their data folders.
    #[arg(long, value_enum, value_delimiter = ',')]
    databases: Vec<Product>,
    /// Connect everything in plain text, not with TLS.
    #[arg(long)]
    plain_text: bool,
    /// The size of the participants' journal segments. A starting participant reads and rewrites up to two segments, so small segments
    /// shorten restarts.
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u16).range(8..=64))]
    segment_mib: Option<u16>,
    /// Print the result as one line of JSON.
    #[arg(long)]
    json: bool,
    /// The folder for all files.
    #[arg(long)]
    folder: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct MutantsArguments {
    /// Only these mutants, such as M1,M4.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Also print the table as one line of JSON.
    #[arg(long)]
    json: bool,
    /// Which tests run: either runs of real processes plus the crates' test suites, or the simulator, which covers the protocol's mutants.
    #[arg(long, value_enum, default_value_t)]
    by: TestLayer,
    /// Maximum number of simulator runs for each mutant.
    #[arg(long, default_value_t = 10_000)]
    seeds: u64,
    /// Time limit of each detector for one mutant. A run that is in progress when the time is up is completed.
    #[arg(long, default_value_t = 180)]
    seconds: u64,
    /// The folder for all runs.
    #[arg(long)]
    folder: Option<PathBuf>,
}

/// Which tests run against the planted bugs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum TestLayer {
    /// Runs of real processes, and the tests of the crates.
    #[default]
    Processes,
    /// The simulator.
    Simulate,
}

impl MutantsArguments {
    fn in_simulation(self) -> Result<ExitCode, AnyError> {
        let all_found = simulated_mutants::run(&SimulatedMutants {
            only: self.only,
            seeds: self.seeds,
            json: self.json,
        })?;
        Ok(match all_found.success() {
            true => ExitCode::SUCCESS,
            false => ExitCode::FAILURE,
        })
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = CommandLine::parse();
    let log = LogOutput::open();
    log_to(log.lines(), LogFormat::Text, LOG_FILTER);
    if let Err(error) = unanimo_coordinator::mutants::plant_selected() {
        log.end_with(format_args!("jepsen-style-tests: {error}"));
        return ExitCode::FAILURE;
    }
    let result = match arguments.command {
        Command::Run(arguments) => run_once(arguments).await,
        Command::Check { folder, json } => check(&folder, json),
        Command::Soak(arguments) => soak(arguments).await,
        Command::Messages(arguments) => send_messages(&arguments).await,
        Command::List => list(),
        Command::Mutants(arguments) if arguments.by == TestLayer::Simulate => arguments.in_simulation(),
        Command::Mutants(arguments) => test_mutants(arguments).await,
        Command::Simulate(simulation) if simulation.full_stack => {
            simulate_stack(&simulation.protocol, simulation.program)
        }
        Command::Simulate(simulation) => simulation.protocol.run(),
        Command::Coordinator { config } => coordinator(config).await,
        Command::Participant(arguments) => participant(arguments).await,
        Command::MessageProcess(arguments) => message_process(&arguments).await,
    };
    result.unwrap_or_else(|error| {
        log.end_with(format_args!("jepsen-style-tests: {}", error_chain(&*error)));
        ExitCode::FAILURE
    })
}

async fn coordinator(config: PathBuf) -> Result<ExitCode, AnyError> {
    local_processes::exit_with_parent()?;
    let config = unanimo_coordinator::Config::load(&config)?;
    unanimo_coordinator::run(config, unanimo_coordinator::until_terminated()?).await?;
    Ok(ExitCode::SUCCESS)
}

async fn participant(arguments: StoreArguments) -> Result<ExitCode, AnyError> {
    local_processes::exit_with_parent()?;
    let config = StoreConfig {
        name: arguments.name.parse()?,
        cluster: CLUSTER.parse()?,
        listen: arguments.listen,
        address: arguments.address,
        coordinators: arguments.coordinators,
        data: arguments.data,
        reply_log: arguments.said,
        certificates: arguments.certificates,
        database: arguments.database,
        without_folder: arguments.without_folder,
        segment_mib: arguments.segment_mib,
    };
    store::run(config).await?;
    Ok(ExitCode::SUCCESS)
}

async fn message_process(arguments: &messages::ProcessArguments) -> Result<ExitCode, AnyError> {
    local_processes::exit_with_parent()?;
    let ended = messages::run_process(arguments).await;
    ended.map_err(|error| error_chain(&*error))?;
    Ok(ExitCode::SUCCESS)
}

async fn send_messages(arguments: &messages::Arguments) -> Result<ExitCode, AnyError> {
    let report = messages::run(arguments).await;
    let report = report.map_err(|error| error_chain(&*error))?;
    match arguments.json {
        true => println!("{}", serde_json::to_string(&report)?),
        false => println!("{report}"),
    }
    Ok(match report.holds() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

fn simulate_stack(arguments: &SimulateArguments, program: Option<PathBuf>) -> Result<ExitCode, AnyError> {
    let asked = full_stack::FullStack {
        first: arguments.seed.unwrap_or(arguments.from),
        seeds: arguments.seed.map_or(arguments.seeds, |_| 1),
        program,
    };
    let (report, passed) = full_stack::run(&asked)?;
    match arguments.json {
        true => println!("{report}"),
        false => println!("{report:#}"),
    }
    Ok(match passed {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

fn list() -> Result<ExitCode, AnyError> {
    print!("{}", jepsen_style_tests::machine::list());
    Ok(ExitCode::SUCCESS)
}

fn check_fault_names(faults: &[Box<dyn Fault>], asked: &[String]) -> Result<(), AnyError> {
    for name in asked.iter().filter(|name| *name != "all" && *name != "none") {
        if !faults.iter().any(|fault| fault.name() == name) {
            let error = format!(
                "fault {name:?} is unknown or does not apply to this run; `list` shows all faults, and `database-…` need --databases"
            );
            return Err(error.into());
        }
    }
    Ok(())
}

async fn test_mutants(arguments: MutantsArguments) -> Result<ExitCode, AnyError> {
    use jepsen_style_tests::mutants::{Campaign, chosen};
    if !cfg!(feature = "mutants") {
        return Err(
            "this build has no planted bugs: cargo run -p jepsen-style-tests --features mutants -- mutants"
                .into(),
        );
    }
    let campaign = Campaign {
        mutants: chosen(&arguments.only)?,
        timeout: Duration::from_secs(arguments.seconds),
        executable: std::env::current_exe()?,
        folder: match arguments.folder {
            Some(folder) => folder,
            None => tempfile::Builder::new().prefix("mutants-").tempdir()?.keep(),
        },
    };
    let table = campaign.run().await?;
    print!("{table}");
    if arguments.json {
        println!("{}", serde_json::to_string(&table)?);
    }
    Ok(match table.has_passed() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

async fn run_once(arguments: RunArguments) -> Result<ExitCode, AnyError> {
    let RunArguments {
        workload,
        choice,
        seed,
    } = arguments;
    let folder = choice.folder()?;
    let result = run(choice.plan(&workload, seed, folder.clone())?).await?;
    print_summary(&StoredRun::new(&folder, result)?.write()?, choice.json)
}

fn check(folder: &Path, json: bool) -> Result<ExitCode, AnyError> {
    let mut stored = StoredRun::read(folder)?;
    stored.judge();
    print_summary(&stored.write()?, json)
}

async fn soak(arguments: SoakArguments) -> Result<ExitCode, AnyError> {
    let SoakArguments {
        minutes,
        workload: asked,
        choice,
        seed,
    } = arguments;
    let all = workload::all()
        .into_iter()
        .map(|workload| workload.name().to_owned());
    let workloads: Vec<String> = match asked.iter().any(|asked| asked == "all") {
        true => all.collect(),
        false => asked.clone(),
    };
    let folder = choice.folder()?;
    // All plans are validated before the first run, so that a wrong name is reported early.
    for workload in workloads.iter().chain(&asked).filter(|name| *name != "all") {
        choice.plan(workload, seed, folder.clone())?;
    }
    let next = |number: u64| {
        let workload = &workloads[number as usize % workloads.len()];
        let own = folder.join(format!("{number:04}-{workload}"));
        // All workloads of a round share one seed, which makes consecutive runs cycle through all faults.
        choice.plan(workload, seed + number / workloads.len() as u64, own)
    };
    let log_summary = |summary: &Summary| drop(writeln!(io::stderr(), "{summary}\n"));
    let soaked = jepsen_style_tests::soak::soak(Duration::from_secs(minutes * 60), next, log_summary).await?;
    let line = serde_json::to_string(&soaked)?;
    std::fs::write(folder.join("soak.json"), &line)?;
    match choice.json {
        true => println!("{line}"),
        false => println!("{soaked}"),
    }
    Ok(exit_code(soaked.verdict))
}

fn print_summary(summary: &Summary, json: bool) -> Result<ExitCode, AnyError> {
    match json {
        true => println!("{}", serde_json::to_string(summary)?),
        false => println!("{summary}"),
    }
    Ok(exit_code(Some(summary.verdict)))
}

fn exit_code(verdict: Option<Verdict>) -> ExitCode {
    match verdict {
        Some(Verdict::Valid) => ExitCode::SUCCESS,
        Some(Verdict::Unknown | Verdict::Invalid) | None => ExitCode::FAILURE,
    }
}

impl CommonArguments {
    fn folder(&self) -> Result<PathBuf, AnyError> {
        Ok(match &self.folder {
            Some(folder) => folder.clone(),
            None => tempfile::Builder::new().prefix("jepsen-").tempdir()?.keep(),
        })
    }

    fn plan(&self, workload: &str, seed: u64, folder: PathBuf) -> Result<Plan, AnyError> {
        let all = workload::all();
        let workloads = all.len();
        let mut numbered = all.into_iter().enumerate();
        let (index, workload) = numbered
            .find(|(_, known)| known.name() == workload)
            .ok_or_else(|| format!("unknown workload {workload:?}"))?;
        let seeded = Seed(seed);
        if self.databases.len() as u64 > PARTICIPANTS {
            return Err(format!("there are only {PARTICIPANTS} participants for --databases").into());
        }
        let without_folders = self.is_without_folders(workload.name(), seed);
        let mut faults = match without_folders {
            true => nemesis::without_folders(),
            false => nemesis::all(),
        };
        if !self.databases.is_empty() && !without_folders {
            faults.extend(nemesis::of_databases());
        }
        check_fault_names(&faults, &self.nemesis)?;
        match self.nemesis.iter().any(|asked| asked == "all") {
            true => faults = nemesis::draw(faults, seeded, (index, workloads), self.seconds),
            false => faults.retain(|fault| self.nemesis.iter().any(|asked| asked == fault.name())),
        }
        Ok(Plan {
            seed: seeded,
            duration: Duration::from_secs(self.seconds),
            clients: 8,
            layout: Layout {
                coordinators: self.nodes,
                participants: PARTICIPANTS,
                replaced: 0,
            },
            databases: self.databases.clone(),
            without_folders,
            plain_text: self.plain_text,
            segment_mib: self.segment_mib,
            command: self.command(workload.name(), seed),
            workload,
            faults,
            executable: std::env::current_exe()?,
            folder,
        })
    }

    /// Whether participants with a database run without data folders. Requires an odd seed, and no requested fault that needs the
    /// folders.
    fn is_without_folders(&self, workload: &str, seed: u64) -> bool {
        let fitting = nemesis::without_folders();
        let mut asked = self.nemesis.iter();
        let fits = asked.all(|asked| {
            ["all", "none"].contains(&asked.as_str()) || fitting.iter().any(|fault| fault.name() == asked)
        });
        // MariaDB then uses reservations, which allow one call for each transaction.
        let is_supported =
            ["bank", "keys", "register"].contains(&workload) || !self.databases.contains(&Product::Mariadb);
        !self.databases.is_empty() && is_supported && seed % 2 == 1 && fits
    }

    /// The command that repeats the plan, from any folder of the workspace.
    fn command(&self, workload: &str, seed: u64) -> String {
        let command = format!(
            "cargo run --release -p jepsen-style-tests -- run --workload {workload} --nemesis {} --seconds {} \
             --seed {seed} --nodes {}",
            self.nemesis.join(","),
            self.seconds,
            self.nodes
        );
        let names = self.databases.iter().filter_map(ValueEnum::to_possible_value);
        let names: Vec<String> = names.map(|value| value.get_name().to_owned()).collect();
        let command = match names.is_empty() {
            true => command,
            false => format!("{command} --databases {}", names.join(",")),
        };
        let command = match self.segment_mib {
            Some(mib) => format!("{command} --segment-mib {mib}"),
            None => command,
        };
        match self.plain_text {
            true => format!("{command} --plain-text"),
            false => command,
        }
    }
}
