//! The simulator's command line, which other programs can embed as a subcommand.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::rc::Rc;

use clap::Args;

use super::mutants;
use super::set::{Report, simulate};
use super::shrink::Shrinker;
use crate::runner::run::{TranscriptFormat, read_script, run, write_script};
use crate::schedule::{Schedule, draw};

/// Runs the protocol in simulated time with injected faults, and checks the rules after every step.
#[derive(Clone, Debug, Args)]
pub struct SimulateArguments {
    /// Number of runs.
    #[arg(long, default_value_t = 100)]
    pub seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    pub from: u64,
    /// Run only this seed, and print its script and transcript.
    #[arg(long, group = "one_run")]
    pub seed: Option<u64>,
    /// Run only the script in this file, and print it with its transcript.
    #[arg(long, group = "one_run")]
    pub script: Option<PathBuf>,
    /// If the single run violates a rule, shrink its schedule and print the result.
    #[arg(long, requires = "one_run")]
    pub shrink: bool,
    /// Also write the output of the single run to this file: the script, followed by its transcript.
    #[arg(long, requires = "one_run")]
    pub save: Option<PathBuf>,
    /// Print a hash of each run's transcript.
    #[arg(long)]
    pub hashes: bool,
    /// Print the report as one line of JSON.
    #[arg(long)]
    pub json: bool,
    /// Number of parallel runs; by default the number of cores.
    #[arg(long)]
    pub jobs: Option<usize>,
    /// Stop at the first run that violates a rule.
    #[arg(long)]
    pub stop: bool,
    /// The planted bug of this process. Needs a build with the feature `mutants`.
    #[arg(long, hide = true)]
    pub mutant: Option<String>,
}

/// Plants bugs, one at a time, and shows how many runs it takes to find each.
#[derive(Clone, Debug, Args)]
pub struct MutantsArguments {
    /// Only these mutants, such as M4. By default all that concern the protocol.
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<String>,
    /// Maximum number of runs for each mutant.
    #[arg(long, default_value_t = 10_000)]
    pub seeds: u64,
    /// Print the result as one line of JSON.
    #[arg(long)]
    pub json: bool,
}

impl SimulateArguments {
    /// Executes the command. The exit code is 0 only if no rule was violated and no required coverage counter
    /// stayed at zero.
    ///
    /// # Errors
    ///
    /// For files that cannot be read or written, malformed scripts and unknown mutants.
    pub fn run(&self) -> Result<ExitCode, Box<dyn std::error::Error>> {
        if let Some(name) = &self.mutant {
            mutants::plant(name)?;
        }
        if let Some(path) = &self.script {
            let schedule = read_script(&std::fs::read_to_string(path)?)?;
            return self.run_one(schedule);
        }
        if let Some(seed) = self.seed {
            return self.run_one(draw(seed));
        }
        let jobs = self
            .jobs
            .unwrap_or_else(|| std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get));
        let end = self.from.saturating_add(self.seeds);
        let report = simulate(self.from..end, jobs, self.hashes, self.stop);
        for (seed, hash) in &report.hashes {
            println!("{seed} {hash:016x}");
        }
        self.print(&report);
        Ok(exit_code(report.is_valid()))
    }

    fn print(&self, report: &Report) {
        if self.json {
            return println!("{}", report.to_json());
        }
        for (seed, broken) in &report.violations {
            println!("seed {seed}: {broken}");
        }
        for missing in report.missing() {
            println!("never: {missing}");
        }
        println!(
            "{} runs, {:.0} s in {:.1} s, {} transactions, {} broke a rule",
            report.seeds,
            report.simulated_us as f64 / 1e6,
            report.wall_seconds,
            report.transactions,
            report.violations.len()
        );
    }

    fn run_one(&self, schedule: Schedule) -> Result<ExitCode, Box<dyn std::error::Error>> {
        let mut schedule = schedule;
        if self.shrink {
            match Shrinker::of(schedule.clone()) {
                Some(shrinking) => {
                    let (smallest, _, runs) = shrinking.finish();
                    let _ = writeln!(io::stderr(), "shrunk in {runs} runs");
                    schedule = smallest;
                }
                None => drop(writeln!(
                    io::stderr(),
                    "no rule is broken: there is nothing to shrink"
                )),
            }
        }
        let outcome = run(&Rc::new(schedule.clone()), TranscriptFormat::Text);
        let text = write_script(&schedule, outcome.broken.as_ref(), &outcome.transcript);
        if let Some(path) = &self.save {
            std::fs::write(path, &text)?;
        }
        print!("{text}");
        Ok(exit_code(outcome.broken.is_none()))
    }
}

impl MutantsArguments {
    /// Tests the mutants, one at a time, each in a process of its own: this program, called with
    /// [`SimulateArguments`]. The exit code is 0 only if every mutant was killed.
    ///
    /// # Errors
    ///
    /// For a build without planted bugs, an unknown mutant, or a process that cannot be started or ends
    /// without a report.
    pub fn run(&self) -> Result<ExitCode, Box<dyn std::error::Error>> {
        let all_found = mutants::test_mutants(&self.only, self.seeds, self.json)?;
        Ok(exit_code(all_found))
    }
}

fn exit_code(is_success: bool) -> ExitCode {
    if is_success {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
