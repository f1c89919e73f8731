//! Mutation testing: measures how many planted bugs the simulator detects.

use std::error::Error;

/// The mutants of the protocol. Omitted are those in code that the simulator replaces or lacks: M2, M20 and
/// M26 (the journal), M9 to M11, M24, M28 and M34 (Raft), M30 (faults of real processes), M32 and M33 (a
/// node's tasks and its log), M36 (holds in databases), and M41 and M42 (an administrator's slips). M27
/// (backoff) is left to unit tests.
#[cfg(feature = "mutants")]
const PROTOCOL_MUTANTS: [&str; 29] = [
    "M1", "M3", "M4", "M5", "M6", "M7", "M8", "M12", "M13", "M14", "M15", "M16", "M17", "M18", "M19", "M21",
    "M22", "M23", "M25", "M29", "M31", "M35", "M37", "M38", "M43", "M44", "M45", "M46", "M47",
];

#[cfg(not(feature = "mutants"))]
pub(crate) fn plant(_: &str) -> Result<(), Box<dyn Error>> {
    Err("this program was built without planted bugs; build it with --features mutants".into())
}

#[cfg(not(feature = "mutants"))]
pub(crate) fn test_mutants(_: &[String], _: u64, _: bool) -> Result<bool, Box<dyn Error>> {
    Err("this program was built without planted bugs; build it with --features mutants".into())
}

/// Activates the bug in this process.
#[cfg(feature = "mutants")]
pub(crate) fn plant(name: &str) -> Result<(), Box<dyn Error>> {
    use unanimo_core::mutants::{Mutant, plant};

    let mutant = Mutant::named(name).ok_or_else(|| format!("unknown mutant {name}"))?;
    plant(mutant);
    Ok(())
}

/// Tests each named mutant, by default all, in a process of its own with at most `max_runs` runs. True if all
/// were killed.
#[cfg(feature = "mutants")]
pub(crate) fn test_mutants(only: &[String], max_runs: u64, is_json: bool) -> Result<bool, Box<dyn Error>> {
    use serde_json::json;
    use unanimo_core::mutants::Mutant;

    if let Some(name) = only
        .iter()
        .find(|name| !PROTOCOL_MUTANTS.contains(&name.as_str()))
    {
        let known = PROTOCOL_MUTANTS.join(", ");
        return Err(format!("the simulator has no mutant {name}; choose from {known}").into());
    }
    let chosen = PROTOCOL_MUTANTS
        .into_iter()
        .filter(|name| only.is_empty() || only.iter().any(|one| one == name));
    let mut found = Vec::new();
    for name in chosen {
        let breaks = Mutant::named(name).map_or("", Mutant::breaks);
        let (seeds, invariant) = test_mutant(name, max_runs)?;
        if !is_json {
            println!(
                "{name}: {} after {seeds} runs ({breaks})",
                invariant.as_deref().unwrap_or("not found")
            );
        }
        found.push((name, breaks, seeds, invariant));
    }
    let mut counts: Vec<u64> = found.iter().map(|(_, _, seeds, _)| *seeds).collect();
    counts.sort_unstable();
    let median = counts.get(counts.len() / 2).copied().unwrap_or(0);
    let all = !found.is_empty() && found.iter().all(|(.., invariant)| invariant.is_some());
    if is_json {
        let line = |(name, breaks, seeds, invariant): &(&str, &str, u64, Option<String>)| json!({ "mutant": name, "breaks": breaks, "killed": invariant.is_some(), "seeds": seeds, "by": invariant });
        let mutants: Vec<_> = found.iter().map(line).collect();
        let killed = found.iter().filter(|(.., invariant)| invariant.is_some()).count();
        println!(
            "{}",
            json!({ "mutants": mutants, "killed": killed, "of": found.len(), "median_seeds": median })
        );
    } else {
        println!("median {median}");
    }
    Ok(all)
}

/// The seed whose run panicked, and the output line with the panic's location. A crash counts as a detection
/// only if it prints both.
#[cfg(any(test, feature = "mutants"))]
fn panic_in(stderr_text: &str) -> Option<(u64, String)> {
    let what = stderr_text.lines().find(|line| line.contains("panicked at"))?;
    let seed = stderr_text.lines().find_map(|line| {
        let number = line.strip_prefix("seed ")?.strip_suffix(": panicked")?;
        number.parse().ok()
    })?;
    Some((seed, what.to_owned()))
}

/// The number of runs, and the violated rule or the panic's location; None if the mutant survived.
#[cfg(feature = "mutants")]
fn test_mutant(name: &str, seeds: u64) -> Result<(u64, Option<String>), Box<dyn Error>> {
    let program = std::env::current_exe()?;
    let output = std::process::Command::new(program)
        .args([
            "--mutant",
            name,
            "--stop",
            "--json",
            "--jobs",
            "1",
            "--seeds",
            &seeds.to_string(),
        ])
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let Some(report) = text.lines().last() else {
        let stderr_text = String::from_utf8_lossy(&output.stderr);
        let (seed, what) = panic_in(&stderr_text).ok_or_else(|| {
            format!(
                "{name}: the process ended without a report, {}:\n{stderr_text}",
                output.status
            )
        })?;
        // Seeds start at 1, so the seed equals the number of runs.
        return Ok((seed, Some(what)));
    };
    let report: serde_json::Value = serde_json::from_str(report)?;
    let runs = report["seeds"].as_u64().unwrap_or(seeds);
    let first = report["violations"].get(0);
    let invariant = first.and_then(|one| one["invariant"].as_str()).map(str::to_owned);
    Ok((runs, invariant))
}

#[cfg(test)]
mod tests {
    use super::panic_in;

    #[test]
    fn only_a_panic_in_a_run_kills_a_mutant() {
        let stderr_text = "thread '<unnamed>' panicked at core/src/tally.rs:7:9:\nno\nseed 62: panicked\n";
        let (seed, what) = panic_in(stderr_text).unwrap();
        assert_eq!(seed, 62);
        assert!(what.contains("tally.rs"));
        assert_eq!(panic_in(""), None);
        assert_eq!(panic_in("error: unexpected argument '--mutant'"), None);
        assert_eq!(
            panic_in("thread 'main' panicked at main.rs:1:1:"),
            None,
            "a panic outside a run must not count"
        );
    }
}
