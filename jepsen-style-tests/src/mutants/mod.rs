//! Mutation testing with planted bugs; the result is the kill table.
//!
//! A build with the feature `mutants` has all bugs, and each process activates at most one, chosen at its
//! start. `plan` names the detectors of each bug. They are of three kinds, and each kind that the plan
//! names has to find the bug on its own. So a campaign can be split by kind, and each part needs only one build.
//!
//! A bug counts as found if it fails a test, breaks a rule in a seed of the simulation, or gives a run of real
//! processes the verdict *invalid*. The verdict *unknown* does not count. As a control, each detector first
//! runs without a bug, and must find nothing.

mod detector;
mod plan;
mod table;

use std::error::Error;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum as _};
use unanimo_core::mutants::Mutant;

use crate::full_stack;
use detector::{Detector, DetectorOutcome, Kind, Programs};
pub use table::KillTable;
use table::MutantRow;

/// Maximum attempts to get a conclusive result from a control run.
const CONTROL_ATTEMPTS: u64 = 3;

/// The bugs to plant, and the limits of the search.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Only these mutants, such as M1,F4.
    #[arg(long, value_delimiter = ',', value_parser = parse_mutant)]
    only: Vec<Mutant>,
    /// Only detectors of these kinds.
    #[arg(long, value_enum, value_delimiter = ',')]
    by: Vec<Kind>,
    /// Only this part of the selection, such as 2/3.
    #[arg(long, default_value = "1/1")]
    shard: Shard,
    /// Time limit of each kind of run for one mutant. A run that is in progress when the time is up is
    /// completed.
    #[arg(long, default_value_t = 180)]
    seconds: u64,
    /// The path of an `unanimo-full-stack` with planted bugs. If omitted, it is built when it is needed.
    #[arg(long)]
    program: Option<PathBuf>,
    /// The folder for all attempts. Those that found a bug or were inconclusive are kept.
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Also print the table as one line of JSON.
    #[arg(long)]
    pub json: bool,
}

fn parse_mutant(name: &str) -> Result<Mutant, String> {
    Mutant::named(name).ok_or_else(|| "core/src/mutants.rs has no such mutant".to_owned())
}

/// One of several parts of a campaign, numbered from 1.
#[derive(Clone, Copy, Debug)]
struct Shard {
    number: usize,
    of: usize,
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text
            .split_once('/')
            .map(|(number, of)| (number.parse(), of.parse()));
        match parsed {
            Some((Ok(number), Ok(of))) if (1..=of).contains(&number) => Ok(Self { number, of }),
            _ => Err("give the number of a part and the number of all parts, such as 2/3"),
        }
    }
}

/// A bug, and the detectors of one kind, of which any has to find it.
type Search = (Mutant, Vec<Detector>);

impl Arguments {
    fn searches(&self) -> Vec<Search> {
        let is_chosen = |mutant: &Mutant| self.only.is_empty() || self.only.contains(mutant);
        let kinds = Kind::value_variants().iter();
        let kinds = kinds.filter(|kind| self.by.is_empty() || self.by.contains(kind));
        let searches = kinds.flat_map(|kind| {
            plan::mutants().filter(is_chosen).filter_map(|mutant| {
                let mut detectors = plan::of(mutant);
                detectors.retain(|detector| detector.kind() == *kind);
                (!detectors.is_empty()).then_some((mutant, detectors))
            })
        });
        searches
            .skip(self.shard.number - 1)
            .step_by(self.shard.of)
            .collect()
    }
}

/// Tests the selected mutants.
///
/// # Errors
///
/// If the selection is empty, because its campaign would pass without running anything. Also if a file or
/// program is unavailable, or on an interrupt.
pub async fn run(arguments: &Arguments) -> Result<KillTable, Box<dyn Error>> {
    let searches = arguments.searches();
    if searches.is_empty() {
        return Err("the plan has no detector for this selection: see src/mutants/plan.rs".into());
    }
    let needs = |kind| searches.iter().any(|(_, detectors)| detectors[0].kind() == kind);
    if needs(Kind::Processes) && !cfg!(feature = "mutants") {
        return Err("runs of real processes need a build of this program with --features mutants".into());
    }
    let simulation = match &arguments.program {
        None if needs(Kind::Simulation) => full_stack::build(&["--features", "mutants"])?,
        given => given.clone().unwrap_or_default(),
    };
    let campaign = Campaign {
        timeout: Duration::from_secs(arguments.seconds),
        programs: Programs {
            processes: std::env::current_exe()?,
            simulation,
        },
        folder: match &arguments.folder {
            Some(folder) => folder.clone(),
            None => tempfile::Builder::new().prefix("mutants-").tempdir()?.keep(),
        },
    };
    Ok(campaign.run(searches).await?)
}

struct Campaign {
    /// Maximum time of each kind of run for one mutant.
    timeout: Duration,
    programs: Programs,
    folder: PathBuf,
}

impl Campaign {
    async fn run(&self, searches: Vec<Search>) -> std::io::Result<KillTable> {
        let mut table = KillTable::default();
        let mut checked = Vec::new();
        for (mutant, detectors) in searches {
            for detector in detectors {
                if !checked.contains(&detector) && detector.unavailable().is_none() {
                    table.without_bug.push(self.run_detector(None, &detector).await?);
                    checked.push(detector.clone());
                }
                let row = self.run_detector(Some(mutant), &detector).await?;
                let is_caught = row.caught_by.is_some();
                table.rows.push(row);
                if is_caught {
                    break;
                }
            }
        }
        Ok(table)
    }

    async fn run_detector(&self, mutant: Option<Mutant>, detector: &Detector) -> std::io::Result<MutantRow> {
        let mut row = MutantRow::of(mutant, detector);
        if let Some(reason) = detector.unavailable() {
            row.note = Some(reason);
            return Ok(row);
        }
        let started = Instant::now();
        let name = mutant.map_or_else(|| "no-bug".to_owned(), Mutant::name);
        loop {
            row.attempts += 1;
            let detector_name = detector.to_string().replace([' ', ',', ':', '(', ')'], "-");
            let folder = self
                .folder
                .join(format!("{name}-{detector_name}-{}", row.attempts));
            let attempt = detector
                .attempt(mutant, row.attempts, &self.programs, &folder)
                .await?;
            tracing::info!(mutant = name, %detector, attempt = row.attempts, ?attempt, "detector attempt finished");
            row.seconds = started.elapsed().as_secs();
            match attempt {
                DetectorOutcome::Caught(by) => {
                    row.caught_by = Some(by);
                    return Ok(row);
                }
                DetectorOutcome::Escaped => {
                    std::fs::remove_dir_all(&folder)?;
                    row.note = None;
                    // Without a bug, one conclusive run is enough.
                    if mutant.is_none() {
                        return Ok(row);
                    }
                }
                DetectorOutcome::Unclear(why) => row.note = Some(why),
            }
            let is_at_limit = match mutant {
                // A control run that is still inconclusive after these attempts fails the campaign.
                None => row.attempts >= CONTROL_ATTEMPTS,
                Some(_) => started.elapsed() >= self.timeout,
            };
            // Tests and seeds give the same result again.
            if detector.kind() != Kind::Processes || is_at_limit {
                return Ok(row);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        arguments: Arguments,
    }

    fn parse(line: &str) -> Result<Arguments, clap::Error> {
        let words = std::iter::once("mutants").chain(line.split_whitespace());
        CommandLine::try_parse_from(words).map(|line| line.arguments)
    }

    #[test]
    fn the_parts_of_a_campaign_make_up_the_whole() {
        let whole = parse("").unwrap().searches();
        let parts = [
            "--by tests",
            "--by simulation",
            "--by processes --shard 1/2",
            "--by processes --shard 2/2",
        ];
        let parts = parts.map(|part| parse(part).unwrap().searches()).concat();
        assert_eq!(parts.len(), whole.len());
        assert!(whole.iter().all(|search| parts.contains(search)));
        for mutant in plan::mutants() {
            assert!(
                whole.iter().any(|(searched, _)| *searched == mutant),
                "{mutant:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_selection_of_nothing_is_refused() {
        for line in ["--only M0", "--shard 0/2", "--shard 3/2", "--shard 2"] {
            assert!(parse(line).is_err(), "{line}");
        }
        let refused = run(&parse("--only F2 --by tests").unwrap()).await.unwrap_err();
        assert!(refused.to_string().contains("no detector"), "{refused}");
    }
}
