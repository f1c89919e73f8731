//! The runs and tests that have to find each planted bug.

use unanimo_core::mutants::Mutant;

use super::detector::Detector;

/// The detectors of a mutant, in order. The search ends when one detector finds the mutant, unless
/// [`all_are_needed`].
pub(super) fn of(mutant: Mutant) -> Vec<Detector> {
    let bank = |nemesis| Detector::run("bank", nemesis);
    let register = |nemesis| Detector::run("register", nemesis);
    let rules = || Detector::test("unanimo-core", "rules", "");
    let transcripts = |name| Detector::test("unanimo-core", "transcripts", name);
    let coordinator = |filter| Detector::test("unanimo-coordinator", "coordinator", filter);
    let raft = |filter| Detector::unit_tests("unanimo-coordinator", filter);
    match mutant {
        // Needs many transactions: the participant has to crash after it sends the Yes and before the record
        // is durable.
        Mutant::M1 => vec![register("kill-participant"), register("power-loss")],
        Mutant::M2 => vec![
            bank("fsync-error"),
            Detector::test("unanimo-journal", "journal", "a_failed_sync"),
        ],
        Mutant::M3 => vec![rules()],
        Mutant::M4 => vec![
            register("kill-leader"),
            coordinator("answered_by_a_recorded_abort"),
        ],
        Mutant::M5 => vec![bank("kill-participant")],
        Mutant::M6 => vec![register("kill-leader"), rules()],
        Mutant::M7 => vec![rules()],
        Mutant::M8 => vec![register("kill-leader"), bank("kill-leader")],
        Mutant::M9 => vec![bank("kill-leader"), raft("raft::tests::crash")],
        Mutant::M10 => vec![bank("partition-minority,flapping,partition-leader")],
        Mutant::M11 => vec![bank("power-loss-all"), raft("raft::tests::crash")],
        Mutant::M12 => vec![register("partition-leader")],
        Mutant::M13 => vec![bank("kill-participant")],
        // The bug takes effect only after a day, so only tests that advance a simulated clock find it.
        Mutant::M14 => vec![coordinator("retention::")],
        Mutant::M15 => vec![bank("kill-leader,kill-participant")],
        // Harmful only if a participant has lost its promise, and such a participant cannot register.
        Mutant::M16 => vec![transcripts("promise_of_an_earlier_generation")],
        Mutant::M17 => vec![bank("kill-participant")],
        Mutant::M18 => vec![bank("kill-leader")],
        // Locks are missing only for the milliseconds until an inquiry is answered, so a run rarely detects
        // the bug.
        Mutant::M19 => vec![Detector::test("unanimo-participant", "participant", "recovery::")],
        Mutant::M20 => vec![
            bank("bit-flip"),
            Detector::test("unanimo-journal", "journal", "damage::"),
        ],
        Mutant::M21 => vec![bank("kill-leader")],
        Mutant::M22 => vec![
            Detector::run("keys", "kill-leader"),
            coordinator("concurrent_duplicates"),
        ],
        // No run triggers this bug: it needs a No after a Yes, which only a participant that has lost its
        // prepare would send.
        Mutant::M23 => vec![Detector::test("unanimo-core", "tally", "")],
        Mutant::M24 => vec![bank("pause-leader,kill-leader")],
        Mutant::M25 => vec![bank("old-copy-participant"), transcripts("registration")],
        Mutant::M26 => vec![Detector::test("unanimo-journal", "journal", "a_power_loss")],
        Mutant::M27 => vec![Detector::unit_tests("unanimo-participant", "backoff::")],
        // Causes an unnecessary election at times, but loses no decision.
        Mutant::M28 => vec![raft("raft_config::")],
        Mutant::M29 => vec![bank("kill-leader")],
        Mutant::M30 => vec![
            bank("kill-leader"),
            Detector::unit_tests("jepsen-style-tests", "checker::"),
        ],
        // Needs a client whose clock is behind by most of the retention window.
        Mutant::M31 => vec![
            Detector::test("unanimo-core", "table", "the_retention_window_of_a_decision"),
            coordinator("despite_a_slow_client_clock"),
        ],
        Mutant::M32 => vec![raft("raft::tests::panic")],
        Mutant::M33 => vec![coordinator("whose_log_")],
        Mutant::M34 => vec![raft("raft::tests::stale_vote")],
        // Runs do not notice this bug, because its only effect is that coordinators call a dead process until
        // the participant registers again.
        Mutant::M35 => vec![Detector::test("unanimo-core", "model", "")],
        // No run can find this bug, because no workload uses holds (reservations made before a transaction).
        Mutant::M36 => vec![Detector::test("unanimo-core", "holds", "")],
        // Runs have no proxy that repeats the application's calls.
        Mutant::M37 | Mutant::M38 => vec![Detector::test("unanimo-core", "model", "calls::")],
        // No run can find these bugs, because the tap in front of each store passes on no notices.
        Mutant::M39 | Mutant::M40 => vec![Detector::test("unanimo-core", "model", "the_rules_hold")],
        // No run rolls a promise back by hand, and the checkers accept either copy as the participant.
        Mutant::M41 | Mutant::M42 => vec![Detector::test("unanimo-core", "model", "")],
        Mutant::F1 => vec![raft("raft_config::")],
        // Left to the full-stack simulation, which finds these bugs sooner than runs with real connections.
        Mutant::F2 | Mutant::F3 | Mutant::F4 | Mutant::F5 => Vec::new(),
    }
}

/// Whether a run of real processes has to find the mutant, even if a test finds it, too.
pub(super) fn runs_are_needed(mutant: Mutant) -> bool {
    matches!(
        mutant,
        Mutant::M1
            | Mutant::M2
            | Mutant::M4
            | Mutant::M6
            | Mutant::M8
            | Mutant::M9
            | Mutant::M13
            | Mutant::M15
            | Mutant::M17
            | Mutant::M20
    )
}

/// Whether every detector has to find the mutant, because each covers a part of it.
pub(super) fn all_are_needed(mutant: Mutant) -> bool {
    mutant == Mutant::M30
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use super::*;

    /// All files below `path`, or `path` itself if it is a file.
    fn sources(path: &Path) -> Vec<PathBuf> {
        let Ok(entries) = std::fs::read_dir(path) else {
            return Vec::from([path.to_owned()]);
        };
        let entries = entries.map(|entry| entry.unwrap().path());
        entries.flat_map(|entry| sources(&entry)).collect()
    }

    /// Whether any identifier in the sources, as `folder::file::name`, contains the filter. Checks all
    /// identifiers, not just function names, because macros define some of the tests.
    fn selects(filter: &str, sources: &[PathBuf]) -> bool {
        sources.iter().any(|file| {
            let module = file.with_extension("").to_str().unwrap().replace('/', "::");
            let text = std::fs::read_to_string(file).unwrap();
            let mut names = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
            names.any(|name| format!("{module}::{name}").contains(filter))
        })
    }

    #[test]
    fn every_detector_selects_a_test() {
        let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for detector in Mutant::ALL.into_iter().flat_map(of) {
            let Detector::Tests {
                package,
                program,
                filter,
            } = detector
            else {
                continue;
            };
            let package = workspace.join(package.trim_start_matches("unanimo-"));
            let sources = match program {
                None => sources(&package.join("src")),
                Some(program) if package.join("tests").join(program).join("main.rs").exists() => {
                    sources(&package.join("tests").join(program))
                }
                Some("model") => [package.join("tests/model.rs"), package.join("tests/exhaustive")]
                    .iter()
                    .flat_map(|path| sources(path))
                    .collect(),
                Some(program) => Vec::from([package.join("tests").join(format!("{program}.rs"))]),
            };
            assert!(
                selects(filter, &sources),
                "no test of {package:?} contains {filter:?}"
            );
        }
    }

    #[test]
    fn a_mutant_without_detectors_is_refused() {
        let chosen = |name: &str| crate::mutants::chosen(&[name.to_owned()]);
        assert_eq!(chosen("F1").unwrap(), [Mutant::F1]);
        for name in ["F2", "F3"] {
            assert!(chosen(name).unwrap_err().contains("full-stack"));
        }
    }

    #[test]
    fn required_runs_exist_and_precede_the_tests() {
        for mutant in Mutant::ALL.into_iter().filter(|mutant| runs_are_needed(*mutant)) {
            let detectors = of(mutant);
            assert!(detectors[0].is_real(), "{}", mutant.name());
            assert!(
                detectors.is_sorted_by_key(|detector| !detector.is_real()),
                "{}",
                mutant.name()
            );
        }
    }
}
