//! Release programs contain no planted bugs: only the feature `mutants` compiles them.
//! `coordinator/tests/coordinator/mutants.rs` checks the `unanimo` program.

#![allow(clippy::unwrap_used)]

use std::path::Path;

/// The name of the feature in manifests.
const FEATURE: &str = "mutants";

fn read_toml(path: &Path) -> toml::Table {
    std::fs::read_to_string(path).unwrap().parse().unwrap()
}

/// Entries of a manifest that enable the feature by default.
fn leaks(manifest: &toml::Table) -> Vec<String> {
    let mut found = Vec::new();
    if let Some(features) = manifest.get("features").and_then(|features| features.as_table()) {
        for (name, enables) in features.iter().filter(|(name, _)| *name != FEATURE) {
            let enables = enables.as_array().unwrap().iter();
            let leaking = enables.filter(|enabled| enabled.as_str().unwrap().contains(FEATURE));
            found.extend(leaking.map(|enabled| format!("feature {name} enables {enabled}")));
        }
    }
    find_dependencies(manifest, &mut found);
    found
}

/// Finds all tables of dependencies, including those of the workspace, of platforms and of tests.
fn find_dependencies(table: &toml::Table, found: &mut Vec<String>) {
    for (key, value) in table {
        let Some(inner) = value.as_table() else { continue };
        if !key.ends_with("dependencies") {
            find_dependencies(inner, found);
            continue;
        }
        for (name, entry) in inner {
            let enabled = entry.get("features").and_then(|features| features.as_array());
            let enabled = enabled.into_iter().flatten();
            if enabled
                .into_iter()
                .any(|feature| feature.as_str() == Some(FEATURE))
            {
                found.push(format!("{key} enables it in {name}"));
            }
        }
    }
}

#[test]
fn no_manifest_enables_planted_bugs_by_default() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let workspace = read_toml(&root.join("Cargo.toml"));
    assert_eq!(leaks(&workspace), Vec::<String>::new());
    let members = workspace["workspace"]["members"].as_array().unwrap();
    let mut with_feature = 0;
    for folder in members.iter().map(|folder| folder.as_str().unwrap()) {
        let manifest = read_toml(&root.join(folder).join("Cargo.toml"));
        assert_eq!(leaks(&manifest), Vec::<String>::new(), "{folder}");
        with_feature += usize::from(
            manifest
                .get("features")
                .is_some_and(|features| features.get(FEATURE).is_some()),
        );
    }
    assert!(with_feature >= 6, "too few manifests declare the feature");
}

#[test]
fn every_way_to_enable_planted_bugs_by_default_is_found() {
    let leaky = [
        "[features]\ndefault = ['mutants']\nmutants = []",
        "[features]\nfast = ['unanimo-core/mutants']",
        "[dependencies]\nunanimo-core = { path = '.', features = ['mutants'] }",
        "[dev-dependencies.unanimo-core]\nfeatures = ['mutants']",
        "[workspace.dependencies]\nunanimo-core = { path = '.', features = ['mutants'] }",
        "[target.'cfg(unix)'.dependencies]\nunanimo-core = { path = '.', features = ['mutants'] }",
    ];
    for text in leaky {
        assert_eq!(leaks(&text.parse().unwrap()).len(), 1, "{text}");
    }
    let clean = "[features]\nmutants = ['unanimo-core/mutants']\n[dependencies]\ntokio = { version = '1' }\nbytes = '1'";
    assert_eq!(leaks(&clean.parse().unwrap()), Vec::<String>::new());
}

#[cfg(not(feature = "mutants"))]
#[test]
fn without_the_feature_no_bug_can_be_enabled() {
    use unanimo_core::mutants::{Mutant, is_on};

    // `is_on` is a compile-time constant, so the compiler drops the code of every mutant.
    const { assert!(!is_on(Mutant::M1) && !is_on(Mutant::M30)) };
}

#[cfg(feature = "mutants")]
#[test]
fn only_the_first_planted_bug_of_a_process_is_enabled() {
    use unanimo_core::mutants::{Mutant, is_on, plant};

    assert!(Mutant::ALL.into_iter().all(|mutant| !is_on(mutant)));
    plant(Mutant::M4);
    plant(Mutant::M6);
    let on: Vec<_> = Mutant::ALL.into_iter().filter(|mutant| is_on(*mutant)).collect();
    assert_eq!(on, [Mutant::M4]);
    assert_eq!(Mutant::named("M4"), Some(Mutant::M4));
    assert_eq!(Mutant::named("M0"), None);
}
