//! The tests, seeds and runs that have to find each planted bug.

use unanimo_core::mutants::Mutant;

use super::detector::Detector;

/// All planted bugs.
pub(super) fn mutants() -> impl Iterator<Item = Mutant> {
    Mutant::ALL.into_iter().chain(Mutant::FULL_STACK)
}

/// The detectors of a mutant. Each kind among them has to find it. Several of one kind are tried in order,
/// until one finds it.
pub(super) fn of(mutant: Mutant) -> Vec<Detector> {
    let bank = |nemesis| Detector::run("bank", nemesis);
    let register = |nemesis| Detector::run("register", nemesis);
    let keys = |nemesis| Detector::run("keys", nemesis);
    let model = || Detector::test("unanimo-core", "model", "");
    let rules = || Detector::test("unanimo-core", "rules", "");
    let transcripts = |name| Detector::test("unanimo-core", "transcripts", name);
    let coordinator = |filter| Detector::test("unanimo-coordinator", "coordinator", filter);
    let raft = |filter| Detector::unit_tests("unanimo-coordinator", filter);
    let mut detectors = match mutant {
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
        Mutant::M11 => vec![raft("raft::tests::crash")],
        Mutant::M12 => vec![register("partition-leader")],
        Mutant::M13 => vec![bank("kill-participant")],
        // The bug takes effect only after the retention window, which in runs of real processes is a day.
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
        Mutant::M22 => vec![coordinator("concurrent_duplicates")],
        // No run triggers this bug: it needs a No after a Yes, which only a participant that has lost its
        // prepare would send.
        Mutant::M23 => vec![Detector::test("unanimo-core", "tally", "")],
        Mutant::M24 => vec![bank("pause-leader,kill-leader")],
        Mutant::M25 => vec![transcripts("registration")],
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
        Mutant::M35 => vec![model()],
        // No run can find this bug, because no workload uses holds (reservations made before a transaction).
        Mutant::M36 => vec![Detector::test("unanimo-core", "holds", "")],
        // Runs have no proxy that repeats the application's calls.
        Mutant::M37 | Mutant::M38 | Mutant::M47 => vec![Detector::test("unanimo-core", "model", "calls::")],
        // No run can find these bugs, because the tap in front of each store passes on no notices.
        Mutant::M39 | Mutant::M40 => vec![Detector::test("unanimo-core", "model", "the_rules_hold")],
        // No run rolls a promise back by hand, and the checkers accept either copy as the participant.
        Mutant::M41 | Mutant::M42 => vec![model()],
        Mutant::M43 => vec![model()],
        Mutant::M44 => vec![keys("kill-leader"), model()],
        // Runs do not replay requests with keys.
        Mutant::M45 => vec![model()],
        // The checkers accept any refusal for lack of money.
        Mutant::M48 => vec![model()],
        // A vote has to be requested again after the participant's restart, as a new leader does.
        Mutant::M46 => vec![keys("kill-all"), model()],
        // A deadlock ends with an abort, which the checkers accept.
        Mutant::M49 | Mutant::M50 | Mutant::M52 => vec![Detector::test("unanimo-core", "model", "locks::")],
        Mutant::M51 => vec![model()],
        Mutant::M53 | Mutant::M54 | Mutant::M55 | Mutant::M56 => {
            vec![Detector::test("unanimo-core", "model", "tickets::")]
        }
        // Left to the simulation, which finds these bugs sooner than runs with real connections.
        Mutant::F2 | Mutant::F4 | Mutant::F5 | Mutant::F7 => Vec::new(),
        Mutant::F6 => vec![Detector::run("booking", "kill-participant")],
    };
    if SIMULATED.contains(&mutant) {
        detectors.push(Detector::Seeds);
    }
    detectors
}

/// The bugs that the simulation has to find.
const SIMULATED: &[Mutant] = {
    use Mutant::*;
    &[
        M1, M8, M9, M11, M13, M14, M22, M26, M29, M31, M38, M44, M46, M51, F2, F4, F5, F6, F7,
    ]
};

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    use toml::Table;

    use super::*;
    use crate::mutants::detector::PACKAGES;
    use crate::{nemesis, workload};

    fn manifest(folder: &Path) -> Table {
        fs::read_to_string(folder.join("Cargo.toml"))
            .unwrap()
            .parse()
            .unwrap()
    }

    /// The folder of a package of the workspace.
    fn folder_of(package: &str) -> PathBuf {
        let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let root = manifest(&workspace);
        let members = root["workspace"]["members"].as_array().unwrap().iter();
        let mut folders = members.map(|member| workspace.join(member.as_str().unwrap()));
        let found = folders.find(|folder| manifest(folder)["package"]["name"].as_str() == Some(package));
        found.unwrap_or_else(|| panic!("the workspace has no package {package}"))
    }

    /// The full names of the tests in a formatted source file and its submodules, which are in `folder`.
    ///
    /// Cargo would list them only after a build of several minutes. A name on a line of its own in the call
    /// of a macro counts as a test, because that is how the transcripts are declared.
    fn test_names(file: &Path, folder: &Path) -> Vec<String> {
        let text = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        let is_name = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || c == '_');
        let mut names = Vec::new();
        let (mut inline_module, mut path, mut in_macro, mut is_test) = (String::new(), None, false, false);
        for line in text.lines() {
            let item = line.trim_start();
            let is_top_level = item == line;
            let item = ["pub ", "pub(crate) ", "pub(super) ", "async "]
                .iter()
                .fold(item, |item, word| item.trim_start_matches(word));
            let between = |start: &str, end: &str| item.strip_prefix(start)?.strip_suffix(end);
            if line == "}" {
                (inline_module, in_macro) = (String::new(), false);
            } else if item == "#[test]" || item.starts_with("#[tokio::test") {
                is_test = true;
            } else if is_test && let Some(function) = item.strip_prefix("fn ") {
                names.push(format!("{inline_module}{}", function.split('(').next().unwrap()));
                is_test = false;
            } else if in_macro && is_name(item) {
                names.push(format!("{inline_module}{item}"));
            } else if !is_top_level {
                continue;
            } else if item.ends_with("! {") {
                in_macro = true;
            } else if let Some(relative) = between("#[path = \"", "\"]") {
                path = Some(file.with_file_name(relative));
            } else if let Some(module) = between("mod ", " {") {
                inline_module = format!("{module}::");
            } else if let Some(module) = between("mod ", ";") {
                let inner = match path.take() {
                    Some(file) => test_names(&file, file.parent().unwrap()),
                    None => test_names(&module_file(folder, module, "mod.rs"), &folder.join(module)),
                };
                names.extend(inner.iter().map(|name| format!("{module}::{name}")));
            }
        }
        names
    }

    /// `NAME.rs` if it exists, and otherwise `NAME/INDEX`.
    fn module_file(folder: &Path, name: &str, index: &str) -> PathBuf {
        let file = folder.join(format!("{name}.rs"));
        if file.exists() {
            file
        } else {
            folder.join(name).join(index)
        }
    }

    /// A campaign is too long to run after each change, so a renamed test would otherwise be noticed late.
    #[test]
    fn every_detector_selects_a_test() {
        let mut unmatched = Vec::new();
        for detector in mutants().flat_map(of) {
            let Detector::Tests {
                package,
                program,
                filter,
            } = detector
            else {
                continue;
            };
            assert!(PACKAGES.contains(&package), "{package} is not among PACKAGES");
            let folder = folder_of(package);
            let has_feature = manifest(&folder)["features"].get("mutants").is_some();
            assert!(has_feature, "{package} lacks the feature `mutants`");
            let root = match program {
                None => folder.join("src/lib.rs"),
                Some(program) => module_file(&folder.join("tests"), program, "main.rs"),
            };
            let names = test_names(&root, root.parent().unwrap());
            if !names.iter().any(|name| name.contains(filter)) {
                unmatched.push(detector.to_string());
            }
        }
        assert!(unmatched.is_empty(), "these select no test: {unmatched:#?}");
    }

    #[test]
    fn only_tests_are_listed_under_their_full_names() {
        let sources = folder_of("jepsen-style-tests").join("src");
        let names = test_names(&sources.join("lib.rs"), &sources);
        let is_listed = |name: &str| names.iter().any(|listed| listed == name);
        assert!(is_listed("mutants::plan::tests::every_detector_selects_a_test"));
        assert!(is_listed(
            "mutants::detector::tests::a_timeout_kills_the_process_group"
        ));
        assert!(!is_listed("mutants::plan::tests::module_file"));
    }

    #[test]
    fn every_run_names_a_known_workload_and_known_faults() {
        let (workloads, faults) = (workload::all(), nemesis::all());
        for detector in mutants().flat_map(of) {
            if let Detector::Run { workload, nemesis } = detector {
                assert!(
                    workloads.iter().any(|known| known.name() == workload),
                    "{detector}"
                );
                for name in nemesis.split(',') {
                    assert!(faults.iter().any(|known| known.name() == name), "{detector}");
                }
            }
        }
    }
}
