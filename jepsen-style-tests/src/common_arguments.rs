//! The options that the commands `run` and `soak` share, and the plan of a run that follows from them. An
//! unknown workload or fault is refused before anything starts.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use jepsen_style_tests::cluster::{Layout, Product};
use jepsen_style_tests::nemesis::{self, Fault};
use jepsen_style_tests::random::Seed;
use jepsen_style_tests::run::Plan;
use jepsen_style_tests::workload::{self, Workload};

use crate::AnyError;

/// Participants of each run without agents.
const PARTICIPANTS: u64 = 3;

/// Options of every run.
#[derive(Debug, Args)]
pub(crate) struct CommonArguments {
    /// The faults, separated by commas. `none` for none; `all` for a random selection of as many faults as
    /// fit into the run. An unsupported fault is reported, and fails the run.
    #[arg(long, default_value = "all", value_delimiter = ',')]
    nemesis: Vec<String>,
    /// Duration of a run.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Coordinator nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=5))]
    nodes: u64,
    /// Database servers for p1, p2 and so on, separated by commas. The remaining participants keep their
    /// cells in their data folders.
    #[arg(long, value_enum, value_delimiter = ',')]
    databases: Vec<Product>,
    /// Serve each database by two agents and a service that uses the Go SDK. There are no other participants.
    /// Needs Go, and `unanimo-agent` beside this program.
    #[arg(long, requires = "databases")]
    sdk: bool,
    /// Connect everything in plain text, not with TLS.
    #[arg(long)]
    plain_text: bool,
    /// The size of the participants' journal segments. A starting participant reads and rewrites up to two
    /// segments, so small segments shorten restarts.
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u16).range(8..=64))]
    segment_mib: Option<u16>,
    /// Print the result as one line of JSON.
    #[arg(long)]
    pub(crate) json: bool,
    /// The folder for all files.
    #[arg(long)]
    folder: Option<PathBuf>,
}

impl CommonArguments {
    pub(crate) fn folder(&self) -> Result<PathBuf, AnyError> {
        Ok(match &self.folder {
            Some(folder) => folder.clone(),
            None => tempfile::Builder::new().prefix("jepsen-").tempdir()?.keep(),
        })
    }

    /// The workloads that can run with these options.
    pub(crate) fn workloads(&self) -> Vec<Box<dyn Workload>> {
        match self.sdk {
            true => workload::with_agents(),
            false => workload::all(),
        }
    }

    pub(crate) fn plan(&self, workload: &str, seed: u64, folder: PathBuf) -> Result<Plan, AnyError> {
        let all = self.workloads();
        let workloads = all.len();
        let mut numbered = all.into_iter().enumerate();
        let (index, workload) = numbered
            .find(|(_, known)| known.name() == workload)
            .ok_or_else(|| {
                format!("workload {workload:?} is unknown or does not apply to this run; see `list`")
            })?;
        let seeded = Seed(seed);
        if self.databases.len() as u64 > PARTICIPANTS {
            return Err(format!("there are only {PARTICIPANTS} participants for --databases").into());
        }
        let without_folders = self.is_without_folders(workload.name(), seed);
        let mut faults = if self.sdk {
            nemesis::with_agents()
        } else if without_folders {
            nemesis::without_folders()
        } else if self.databases.is_empty() {
            nemesis::all()
        } else {
            nemesis::all()
                .into_iter()
                .chain(nemesis::of_databases())
                .collect()
        };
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
                participants: if self.sdk {
                    self.databases.len() as u64
                } else {
                    PARTICIPANTS
                },
                replaced: 0,
            },
            databases: self.databases.clone(),
            without_folders,
            sdk: self.sdk,
            plain_text: self.plain_text,
            segment_mib: self.segment_mib,
            command: self.command(workload.name(), seed),
            workload,
            faults,
            executable: std::env::current_exe()?,
            folder,
        })
    }

    /// Whether participants with a database run without data folders. Requires an odd seed, and no requested
    /// fault that needs the folders.
    fn is_without_folders(&self, workload: &str, seed: u64) -> bool {
        let fitting = nemesis::without_folders();
        let mut asked = self.nemesis.iter();
        let fits = asked.all(|asked| {
            ["all", "none"].contains(&asked.as_str()) || fitting.iter().any(|fault| fault.name() == asked)
        });
        // MariaDB and MySQL then use reservations, which allow one call for each transaction.
        let is_supported = ["bank", "hot-rows", "keys", "overload", "register"].contains(&workload)
            || self.databases.iter().all(|product| *product == Product::Postgres);
        !self.sdk && !self.databases.is_empty() && is_supported && seed % 2 == 1 && fits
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
        let command = match self.sdk {
            true => format!("cargo build --release -p unanimo-agent && {command} --sdk"),
            false => command,
        };
        match self.plain_text {
            true => format!("{command} --plain-text"),
            false => command,
        }
    }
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
