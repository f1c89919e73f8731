//! Plants bugs, one at a time, and counts the seeds needed to find each.

use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use unanimo_core::mutants::Mutant;

use crate::batch::{SeedResult, run_seed};

/// The mutants that are tested unless `--only` is given.
const DEFAULT_MUTANTS: [Mutant; 13] = [
    Mutant::F2,
    Mutant::F4,
    Mutant::F5,
    Mutant::F6,
    Mutant::F7,
    Mutant::M1,
    Mutant::M8,
    Mutant::M9,
    Mutant::M11,
    Mutant::M26,
    Mutant::M38,
    Mutant::M46,
    Mutant::M51,
];

#[derive(Debug, Args)]
pub(crate) struct MutantsArguments {
    /// Only these mutants, such as M1,F2.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Maximum number of seeds for each mutant.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// Print the result as one line of JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Serialize)]
struct Table {
    rows: Vec<Row>,
    killed: usize,
    median_seeds: u64,
}

#[derive(Debug, Serialize)]
struct Row {
    mutant: String,
    breaks: &'static str,
    /// Number of seeds run: up to the first violation, or all of them if there was none.
    seeds: u64,
    /// The first violation.
    killed_by: Option<String>,
}

pub(crate) fn test_mutants(arguments: &MutantsArguments) -> Result<ExitCode, Box<dyn std::error::Error>> {
    if !cfg!(feature = "mutants") {
        return Err("this program was built without planted bugs; build it with --features mutants".into());
    }
    let named = |name: &String| Mutant::named(name).ok_or_else(|| format!("unknown mutant {name:?}"));
    let mutants = match arguments.only.as_slice() {
        [] => DEFAULT_MUTANTS.to_vec(),
        names => names.iter().map(named).collect::<Result<_, _>>()?,
    };
    let mut rows = Vec::new();
    for mutant in mutants {
        let row = test_mutant(mutant, arguments.seeds)?;
        let _ = writeln!(
            io::stderr(),
            "{}: {} seeds, {:?}",
            row.mutant,
            row.seeds,
            row.killed_by
        );
        rows.push(row);
    }
    let mut seeds: Vec<u64> = rows.iter().map(|row| row.seeds).collect();
    seeds.sort_unstable();
    let table = Table {
        killed: rows.iter().filter(|row| row.killed_by.is_some()).count(),
        median_seeds: seeds.get(seeds.len() / 2).copied().unwrap_or_default(),
        rows,
    };
    if arguments.json {
        println!("{}", serde_json::to_string(&table)?);
    } else {
        println!("| Mutant | What is wrong | Seeds | Killed by |\n|---|---|---|---|");
        for row in &table.rows {
            let by = row.killed_by.as_deref().unwrap_or("(nothing)");
            println!("| {} | {} | {} | {by} |", row.mutant, row.breaks, row.seeds);
        }
    }
    Ok(match table.killed == table.rows.len() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

fn test_mutant(mutant: Mutant, seeds: u64) -> Result<Row, Box<dyn std::error::Error>> {
    let mut row = Row {
        mutant: mutant.name(),
        breaks: mutant.breaks(),
        seeds,
        killed_by: None,
    };
    for seed in 1..=seeds {
        let killed_by = failure_of(run_seed(seed, Some(&row.mutant))?);
        if killed_by.is_some() {
            // A violation that also occurs without the mutant is a bug of the product or of the simulation.
            if let Some(failure) = failure_of(run_seed(seed, None)?) {
                return Err(
                    format!("seed {seed} also fails without mutant {}: {failure}", row.mutant).into(),
                );
            }
            (row.seeds, row.killed_by) = (seed, killed_by);
            break;
        }
    }
    Ok(row)
}

fn failure_of(result: SeedResult) -> Option<String> {
    match result {
        SeedResult::Crashed(_) => Some("the process crashed or timed out".to_owned()),
        SeedResult::Ended(outcome) => outcome.violations.first().map(|violation| violation.kind.clone()),
    }
}
