//! Layering of the workspace: dependencies between crates point one way, `core` stays pure, and only one
//! folder uses openraft. The test reads the manifests and the sources; a new crate needs an entry here.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};

/// The crates that are shipped, each with the crates of the workspace that it may depend on, without their
/// prefix `unanimo-`. Tests may use any crate.
const ALLOWED_DEPENDENCIES: [(&str, &str); 31] = [
    ("values", ""),
    ("core", "values"),
    ("journal", ""),
    ("table", ""),
    ("trace", ""),
    ("dial", "trace values"),
    ("proto", "core trace"),
    ("transport", "core dial proto trace"),
    ("client", "core proto trace transport"),
    ("program", "core transport"),
    ("coordinator", "core journal program proto table trace transport"),
    ("participant", "client core journal proto table trace transport"),
    ("testkit", "core journal participant proto table transport"),
    // Knows nothing of the protocol, so that a service that only sends messages compiles neither gRPC nor a
    // journal.
    ("sql", "dial values"),
    ("postgres", "core participant sql"),
    ("postgres-sqlx", "postgres sql"),
    ("postgres-sqlx08", "postgres sql"),
    ("mariadb", "core participant sql"),
    // The client is behind a feature.
    ("messages", "client sql trace values"),
    ("messages-kafka", "messages"),
    ("messages-nats", "messages"),
    ("messages-pubsub", "messages"),
    ("messages-rabbitmq", "messages"),
    ("messages-redis", "messages"),
    ("messages-sqs", "messages"),
    ("messages-webhooks", "messages values"),
    (
        "messages-command",
        "messages messages-kafka messages-nats messages-pubsub messages-rabbitmq messages-redis messages-sqs program values",
    ),
    ("agent", "core mariadb participant postgres program sql unanimo"),
    // An independent judge of the others.
    ("conform", "proto"),
    ("http", "messages sql trace values"),
    // The crate that a service names. All but `core` are behind features, and only its `test` has the
    // coordinator.
    (
        "unanimo",
        "client coordinator core http mariadb messages messages-kafka messages-nats messages-pubsub messages-rabbitmq \
         messages-redis messages-sqs messages-webhooks participant postgres postgres-sqlx postgres-sqlx08 testkit",
    ),
];

/// Folders of the crates that are not shipped, which may use all others.
const TOP_LEVEL_FOLDERS: [&str; 3] = ["examples", "jepsen-style-tests", "testing"];

/// The dependencies of `core` and `values`. None of them has a clock, IO or randomness.
const CORE_DEPENDENCIES: [&str; 7] = [
    "bytes",
    "serde",
    "serde_json",
    "sha2",
    "smallvec",
    "thiserror",
    "unanimo-values",
];

/// The one import from `std::net` that `core` may have: these address types do no IO.
const ADDRESS_TYPES: &str = "use std::net::{IpAddr, Ipv6Addr};";

/// Names that are forbidden in `core`: IO, clocks, and maps without a deterministic order.
const FORBIDDEN_IN_CORE: [&str; 17] = [
    "HashMap",
    "HashSet",
    "Instant",
    "SystemTime",
    "env",
    "fs",
    "io",
    "net",
    "openraft",
    "prost",
    "rand",
    "sled",
    "thread",
    "tokio",
    "tonic",
    "tracing",
    "uuid",
];

/// Names that are forbidden for crates, because they do not describe the content.
const VAGUE_NAMES: [&str; 7] = ["common", "helper", "helpers", "misc", "shared", "util", "utils"];

/// The only folder that uses openraft.
const RAFT_FOLDER: &str = "coordinator/src/raft/";

/// A crate of the workspace.
struct Crate {
    /// Path below the root, for example `examples/bank-transfer`.
    folder: String,
    name: String,
    /// Its dependencies, including those of its build script.
    dependencies: Vec<String>,
    /// Its development dependencies.
    test_dependencies: Vec<String>,
    /// Its sources: path below the root, and text.
    sources: Vec<(String, String)>,
    /// Prefixes of paths whose unit tests are not compiled.
    untested: Vec<String>,
}

/// All violations of the layering.
fn violations(crates: &[Crate]) -> Vec<String> {
    let mut found = Vec::new();
    for one in crates {
        found.extend(wrong_name(one));
        found.extend(wrong_edges(one, crates));
        if ["unanimo-core", "unanimo-values"].contains(&one.name.as_str()) {
            found.extend(purity_violations(one));
        }
        found.extend(raft_outside(one));
        found.extend(tests_that_never_run(one));
    }
    found
}

fn wrong_name(one: &Crate) -> Option<String> {
    let last = one.name.rsplit('-').next().unwrap_or(&one.name);
    let folder = one.folder.rsplit('/').next().unwrap_or(&one.folder);
    let is_vague = VAGUE_NAMES.contains(&last) || VAGUE_NAMES.contains(&folder);
    is_vague.then(|| format!("{}: name the crate after its purpose", one.name))
}

fn wrong_edges(one: &Crate, crates: &[Crate]) -> Vec<String> {
    let top = one.folder.split('/').next().unwrap_or(&one.folder);
    if TOP_LEVEL_FOLDERS.contains(&top) {
        return Vec::new();
    }
    let short = |name: &str| name.trim_start_matches("unanimo-").to_owned();
    let Some((_, allowed)) = ALLOWED_DEPENDENCIES
        .iter()
        .find(|(name, _)| *name == short(&one.name))
    else {
        return vec![format!("{}: add the crate to ALLOWED_DEPENDENCIES", one.name)];
    };
    let ours = one
        .dependencies
        .iter()
        .filter(|name| crates.iter().any(|other| other.name == **name));
    let wrong = ours.filter(|name| !allowed.split(' ').any(|allowed| allowed == short(name)));
    wrong
        .map(|name| format!("{} must not depend on {name}", one.name))
        .collect()
}

fn purity_violations(core: &Crate) -> Vec<String> {
    let forbidden = core
        .dependencies
        .iter()
        .filter(|name| !CORE_DEPENDENCIES.contains(&name.as_str()));
    let mut found: Vec<String> = forbidden
        .map(|name| format!("{} must not depend on {name}", core.name))
        .collect();
    for (path, text) in core
        .sources
        .iter()
        .filter(|(path, _)| path.starts_with(&format!("{}/src/", core.folder)))
    {
        let text = text.replace(ADDRESS_TYPES, "");
        for word in FORBIDDEN_IN_CORE.iter().filter(|word| contains_word(&text, word)) {
            found.push(format!("{path} names {word}"));
        }
    }
    found
}

fn raft_outside(one: &Crate) -> Vec<String> {
    let depends = one
        .dependencies
        .iter()
        .chain(&one.test_dependencies)
        .any(|name| name == "openraft");
    let mut found = Vec::new();
    if depends && one.name != "unanimo-coordinator" {
        found.push(format!("{} must not depend on openraft", one.name));
    }
    for (path, text) in &one.sources {
        if !path.starts_with(RAFT_FOLDER) && contains_word(text, "openraft") {
            found.push(format!("{path} names openraft, which only {RAFT_FOLDER} may"));
        }
    }
    found
}

fn tests_that_never_run(one: &Crate) -> Vec<String> {
    let is_untested = |path: &str| one.untested.iter().any(|untested| path.starts_with(untested));
    // A file's tests still run if another target includes the file with `#[path]`.
    let is_included = |path: &str| {
        let (_, file) = path.rsplit_once("/src/").unwrap_or_default();
        let include = format!("/src/{file}\"]");
        one.sources.iter().any(|(_, text)| text.contains(&include))
    };
    let has_tests = |text: &str| text.contains("test]") || text.contains("#[tokio::test(");
    let sources = one.sources.iter();
    let with_tests = sources.filter(|(path, text)| is_untested(path) && has_tests(text));
    with_tests
        .filter(|(path, _)| !is_included(path))
        .map(|(path, _)| format!("{path} has tests, and its manifest sets `test = false`"))
        .collect()
}

/// Whether the code contains the word, outside of comments and strings.
fn contains_word(text: &str, word: &str) -> bool {
    // A fast path, because most files do not contain the word.
    if !text.contains(word) {
        return false;
    }
    let without_strings = |line: &str| line.split('"').step_by(2).collect::<Vec<_>>().join(" ");
    let code = text.lines().map(without_strings);
    let code: Vec<String> = code
        .map(|line| line.split("//").next().unwrap_or_default().to_owned())
        .collect();
    let mut words = code
        .iter()
        .flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
    words.any(|other| other == word)
}

/// Reads the crates of this workspace.
fn workspace() -> Vec<Crate> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let manifest = read_toml(&root.join("Cargo.toml"));
    let members = manifest["workspace"]["members"].as_array().unwrap();
    members
        .iter()
        .map(|folder| read_crate(&root, folder.as_str().unwrap()))
        .collect()
}

fn read_toml(path: &Path) -> toml::Table {
    fs::read_to_string(path).unwrap().parse().unwrap()
}

fn read_crate(root: &Path, folder: &str) -> Crate {
    let manifest = read_toml(&root.join(folder).join("Cargo.toml"));
    let mut paths = Vec::new();
    collect_sources(&root.join(folder), &mut paths);
    let source = |path: PathBuf| {
        let below = path
            .strip_prefix(root)
            .unwrap()
            .to_str()
            .unwrap()
            .replace('\\', "/");
        (below, fs::read_to_string(path).unwrap())
    };
    // Skips this test's own files, which contain the forbidden names.
    let sources = paths
        .into_iter()
        .map(source)
        .filter(|(path, _)| path != "core/tests/layering.rs");
    let mut dependencies = names_in(&manifest, "dependencies");
    dependencies.extend(names_in(&manifest, "build-dependencies"));
    Crate {
        folder: folder.to_owned(),
        name: manifest["package"]["name"].as_str().unwrap().to_owned(),
        dependencies,
        test_dependencies: names_in(&manifest, "dev-dependencies"),
        sources: sources.collect(),
        untested: untested(&manifest, folder, root.join(folder).join("src/lib.rs").exists()),
    }
}

/// The path prefixes of targets with `test = false`. In a crate without a library, all of `src/` belongs to
/// the program.
fn untested(manifest: &toml::Table, folder: &str, has_library: bool) -> Vec<String> {
    let disables_tests =
        |target: &toml::Value| target.get("test").and_then(toml::Value::as_bool) == Some(false);
    let programs = manifest.get("bin").and_then(|programs| programs.as_array());
    let mut found = Vec::new();
    if manifest.get("lib").is_some_and(disables_tests) {
        found.push(format!("{folder}/src/"));
    }
    if programs.is_some_and(|programs| programs.iter().any(disables_tests)) {
        let files = if has_library { "main.rs" } else { "" };
        found.push(format!("{folder}/src/{files}"));
    }
    found
}

/// The package names in one kind of dependency table, including its platform-specific variants.
fn names_in(manifest: &toml::Table, kind: &str) -> Vec<String> {
    let platforms = manifest.get("target").and_then(|targets| targets.as_table());
    let platforms = platforms.into_iter().flat_map(|targets| targets.values());
    let tables = manifest
        .get(kind)
        .into_iter()
        .chain(platforms.filter_map(|platform| platform.get(kind)));
    let entries = tables.filter_map(|table| table.as_table()).flatten();
    // A renamed dependency counts under its package name.
    let package = |(name, entry): (&String, &toml::Value)| {
        let renamed = entry.get("package").and_then(|package| package.as_str());
        renamed.unwrap_or(name).to_owned()
    };
    entries.map(package).collect()
}

fn collect_sources(folder: &Path, into: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.ends_with("target") {
            collect_sources(&path, into);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            into.push(path);
        }
    }
}

#[test]
fn the_workspace_is_layered() {
    let crates = workspace();
    assert!(
        crates.len() >= ALLOWED_DEPENDENCIES.len(),
        "manifests are missing"
    );
    assert!(
        crates.iter().all(|one| !one.sources.is_empty()),
        "a crate has no sources"
    );
    let found = violations(&crates);
    assert!(found.is_empty(), "{found:#?}");
}

fn fake_crate(folder: &str, name: &str, dependencies: &[&str], source: (&str, &str)) -> Crate {
    Crate {
        folder: folder.to_owned(),
        name: name.to_owned(),
        dependencies: dependencies.iter().map(|name| (*name).to_owned()).collect(),
        test_dependencies: Vec::new(),
        sources: vec![(source.0.to_owned(), source.1.to_owned())],
        untested: Vec::new(),
    }
}

#[test]
fn every_violation_is_found() {
    let fine = (
        "core/src/lib.rs",
        "use std::collections::BTreeMap; // a HashMap would not replay",
    );
    let cases = [
        (fake_crate("core", "unanimo-core", &["bytes"], fine), None),
        (
            fake_crate("core", "unanimo-core", &["tokio"], fine),
            Some("unanimo-core must not depend on tokio"),
        ),
        (
            fake_crate("core", "unanimo-core", &["unanimo-participant"], fine),
            Some("unanimo-core must not depend on unanimo-participant"),
        ),
        (
            fake_crate(
                "core",
                "unanimo-core",
                &[],
                ("core/src/values/id.rs", "use std::{fmt, fs};"),
            ),
            Some("core/src/values/id.rs names fs"),
        ),
        (
            fake_crate(
                "core",
                "unanimo-core",
                &[],
                ("core/src/values/id.rs", "std::time::Instant::now()"),
            ),
            Some("core/src/values/id.rs names Instant"),
        ),
        (
            fake_crate(
                "core",
                "unanimo-core",
                &[],
                ("core/src/values/id.rs", "let m: HashMap<u8, u8>;"),
            ),
            Some("core/src/values/id.rs names HashMap"),
        ),
        (
            fake_crate(
                "coordinator",
                "unanimo-coordinator",
                &["unanimo-participant"],
                ("x.rs", ""),
            ),
            Some("unanimo-coordinator must not depend on unanimo-participant"),
        ),
        (
            fake_crate(
                "participant",
                "unanimo-participant",
                &["unanimo-coordinator"],
                ("x.rs", ""),
            ),
            Some("unanimo-participant must not depend on unanimo-coordinator"),
        ),
        (
            fake_crate(
                "coordinator",
                "unanimo-coordinator",
                &[],
                ("coordinator/src/raft/a.rs", "openraft::Raft"),
            ),
            None,
        ),
        (
            fake_crate(
                "coordinator",
                "unanimo-coordinator",
                &[],
                ("coordinator/src/driver.rs", "openraft::Raft"),
            ),
            Some("coordinator/src/driver.rs names openraft, which only coordinator/src/raft/ may"),
        ),
        (
            fake_crate(
                "coordinator",
                "unanimo-coordinator",
                &[],
                (
                    "coordinator/src/main.rs",
                    "filter(\"openraft=warn\") // openraft is loud",
                ),
            ),
            None,
        ),
        (
            fake_crate("journal", "unanimo-journal", &["openraft"], ("x.rs", "")),
            Some("unanimo-journal must not depend on openraft"),
        ),
        (
            fake_crate(
                "examples/a",
                "a",
                &["unanimo-coordinator", "unanimo-participant"],
                ("x.rs", ""),
            ),
            None,
        ),
        (
            fake_crate("extra", "unanimo-extra", &[], ("x.rs", "")),
            Some("unanimo-extra: add the crate to ALLOWED_DEPENDENCIES"),
        ),
        (
            fake_crate("examples/utils", "bank-utils", &[], ("x.rs", "")),
            Some("bank-utils: name the crate after its purpose"),
        ),
        (
            Crate {
                untested: vec!["bench/src/main.rs".to_owned()],
                ..fake_crate(
                    "testing/bench",
                    "bench",
                    &[],
                    ("bench/src/main.rs", "#[test]\nfn it_starts() {}"),
                )
            },
            Some("bench/src/main.rs has tests, and its manifest sets `test = false`"),
        ),
        (
            Crate {
                untested: vec!["bench/src/".to_owned()],
                sources: vec![
                    (
                        "bench/src/a.rs".to_owned(),
                        "#[test]\nfn it_works() {}".to_owned(),
                    ),
                    (
                        "bench/tests/a.rs".to_owned(),
                        "#[path = \"../src/a.rs\"]\nmod a;".to_owned(),
                    ),
                ],
                ..fake_crate("testing/bench", "bench", &[], ("x.rs", ""))
            },
            None,
        ),
    ];
    for (one, expected) in cases {
        let name = one.name.clone();
        let mut crates = vec![one];
        let others = ALLOWED_DEPENDENCIES.map(|(other, _)| format!("unanimo-{other}"));
        for other in others.iter().filter(|other| **other != name) {
            crates.push(fake_crate(other, other, &[], ("x.rs", "")));
        }
        let found = violations(&crates);
        match expected {
            None => assert_eq!(found, Vec::<String>::new()),
            Some(expected) => assert!(found.iter().any(|what| what == expected), "{expected}: {found:?}"),
        }
    }
}

#[test]
fn all_files_belong_to_a_program_without_a_library() {
    let manifest: toml::Table = "[[bin]]\nname = \"a\"\ntest = false".parse().unwrap();
    assert_eq!(untested(&manifest, "a", true), ["a/src/main.rs"]);
    assert_eq!(untested(&manifest, "a", false), ["a/src/"]);
}
