//! `mutations.toml` lists code changes that must make tests fail. This test checks that the files, functions and tests in the list exist,
//! so that a rename cannot leave it stale.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// The names of all functions in the Rust sources below `folder`.
fn functions(folder: &Path, into: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            functions(&path, into);
        } else if name.ends_with(".rs") {
            into.extend(functions_in(&fs::read_to_string(&path).unwrap()));
        }
    }
}

fn functions_in(source: &str) -> impl Iterator<Item = String> {
    source.split("fn ").skip(1).map(|rest| {
        let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_');
        rest[..end.unwrap_or(rest.len())].to_owned()
    })
}

/// Lists the missing fields of one entry, and the nonexistent files, functions and tests that it names.
fn missing(root: &Path, mutation: &toml::Value, tests: &BTreeSet<String>) -> Vec<String> {
    let text = |key: &str| mutation.get(key).and_then(toml::Value::as_str);
    let mut missing = Vec::new();
    if text("change").is_none_or(str::is_empty) {
        missing.push(format!("an entry without a change: {mutation}"));
    }
    let file = text("file").unwrap_or_default();
    if file.is_empty() || !root.join(file).exists() {
        missing.push(format!("the file {file:?}"));
    } else if let Some(function) = text("function") {
        let source = fs::read_to_string(root.join(file)).unwrap();
        if !functions_in(&source).any(|other| other == function) {
            missing.push(format!("the function {function} in {file}"));
        }
    }
    let caught_by = mutation.get("caught_by").and_then(toml::Value::as_array);
    let caught_by: Vec<&str> = caught_by
        .into_iter()
        .flatten()
        .filter_map(toml::Value::as_str)
        .collect();
    if caught_by.is_empty() {
        missing.push(format!("a `caught_by` test for the mutation in {file}"));
    }
    // The name of a test, or the path of a file or folder of tests.
    let exists = |test: &str| tests.contains(test) || (test.contains('/') && root.join(test).exists());
    missing.extend(
        caught_by
            .iter()
            .filter(|test| !exists(test))
            .map(|test| format!("the test {test}")),
    );
    missing
}

#[test]
fn all_names_in_the_list_of_mutations_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let list: toml::Table = fs::read_to_string(root.join("core/tests/mutations.toml"))
        .unwrap()
        .parse()
        .unwrap();
    let mutations = list["mutation"].as_array().unwrap();
    let mut tests = BTreeSet::new();
    functions(&root, &mut tests);
    let missing: Vec<String> = mutations
        .iter()
        .flat_map(|mutation| missing(&root, mutation, &tests))
        .collect();
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn names_that_do_not_exist_are_reported() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let tests = BTreeSet::from(["a_test".to_owned()]);
    let found = |entry: &str| missing(&root, &toml::Value::Table(entry.parse().unwrap()), &tests);
    let right = "change = 'x'\nfile = 'core/src/vote.rs'\nfunction = 'count'\ncaught_by = ['a_test', 'core/tests/rules.rs']";
    assert_eq!(found(right), Vec::<String>::new());
    for (old, new) in [
        ("vote.rs", "gone.rs"),
        ("'count'", "'gone'"),
        ("'a_test'", "'gone'"),
        ("rules.rs", "gone.rs"),
        ("'x'", "''"),
    ] {
        assert_eq!(found(&right.replace(old, new)).len(), 1, "{new} instead of {old}");
    }
    assert_eq!(found("change = 'x'\nfile = 'core/src/vote.rs'").len(), 1);
}
