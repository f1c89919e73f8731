//! End-to-end tests: very short runs of the `bench` command.

#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::{Command, Output};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

fn bench(data: &Path, arguments: &[&str]) -> Output {
    // Two closed loops at a time: each takes all processors, and more would starve their leaders into
    // elections. The open loops mostly wait.
    static SLOTS: [Mutex<()>; 2] = [Mutex::new(()), Mutex::new(())];
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    let waits = arguments.contains(&"overload") || arguments.contains(&"dead-participant");
    let _slot = (!waits).then(|| SLOTS[RUNS.fetch_add(1, Ordering::Relaxed) % SLOTS.len()].lock());
    Command::new(env!("CARGO_BIN_EXE_bench"))
        .arg("--data")
        .arg(data)
        .args(arguments)
        .output()
        .unwrap()
}

/// A folder on a disk: the system's temporary folder may be in memory.
fn folder() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// The figures of a payment mode, measured for a second. None if the run failed.
fn measure(data: &Path, mode: &str, tls: Option<&str>) -> Option<serde_json::Value> {
    let arguments = ["--only", mode, "--in-flight", "1", "--seconds", "1", "--json"];
    let arguments: Vec<&str> = arguments.into_iter().chain(tls).collect();
    let output = bench(data, &arguments);
    if !output.status.success() {
        eprintln!("{mode}: {}", String::from_utf8_lossy(&output.stderr));
        return None;
    }
    let mut report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    Some(report["figures"].take())
}

#[test]
fn each_payment_mode_reports_figures_and_removes_its_data() {
    let data = folder();
    for (mode, tls) in [
        ("baseline", None),
        ("unanimo", Some("--tls")),
        ("interactive", Some("--tls")),
    ] {
        // Tries up to three times, because a disk that stalls for longer than the voting timeout makes the
        // cluster refuse a payment, and a broken connection ends the run.
        let mut runs = (0..3).filter_map(|_| measure(data.path(), mode, tls));
        let figures = runs.find(|figures| figures["refused"] == 0);
        let figures = figures.unwrap_or_else(|| panic!("{mode}: every run failed or had refused payments"));
        let text = figures.to_string();
        assert!(figures["made"].as_u64() > Some(0), "{mode}: {text}");
        assert!(figures["syncs"].as_f64() >= Some(1.0), "{mode}: {text}");
        // Three coordinators, two banks, and the load generator.
        assert_eq!(figures["processes"].as_object().unwrap().len(), 6);
        let left = std::fs::read_dir(data.path()).unwrap().count();
        assert_eq!(left, 0, "{mode} left its data behind");
    }
}

#[test]
fn http_is_compared_with_grpc() {
    let data = folder();
    // Direct calls are not retried, so an election ends the run.
    let mut runs = (0..3).map(|_| {
        bench(
            data.path(),
            &["--http", "--turn-length", "100ms", "--turns", "1", "--json"],
        )
    });
    let output = runs.find(|output| {
        eprintln!("{output:?}");
        output.status.success()
    });
    let cost: serde_json::Value = serde_json::from_slice(&output.unwrap().stdout).unwrap();
    for kind in ["with_key", "with_id"] {
        assert!(cost[kind]["ratio"]["median"].as_f64() > Some(0.0), "{cost}");
    }
}

#[test]
fn a_data_folder_in_memory_is_refused() {
    let output = bench(Path::new("/dev/shm"), &["--only", "unanimo"]);
    assert!(!output.status.success());
    assert!(output.stdout.is_empty());
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("/dev/shm is kept in memory"), "{error}");
}

#[test]
fn a_comparison_fails_if_the_other_build_prints_no_figures() {
    let data = folder();
    let output = bench(data.path(), &["--against", "/bin/false", "--in-flight", "4"]);
    assert!(!output.status.success());
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("/bin/false printed no figures"), "{error}");
    let output = bench(data.path(), &["--against", "/bin/false", "--pairs", "14"]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("14 is not in 15.."), "{error}");
}

/// The rows of one short turn of these loads. A run that ends with rows has passed its audit.
fn rows(loads: &str, arguments: &[&str]) -> Vec<serde_json::Value> {
    let data = folder();
    let short = [
        "--loads",
        loads,
        "--quick",
        "--turns",
        "1",
        "--turn-length",
        "100ms",
        "--timeout",
        "2",
        "--json",
    ];
    let output = bench(data.path(), &[&short, arguments].concat());
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let left = std::fs::read_dir(data.path()).unwrap().count();
    assert_eq!(left, 0, "the run left its data behind");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// A detail of the first row with this in its name.
fn detail(rows: &[serde_json::Value], name: &str, detail: &str) -> f64 {
    let row = rows
        .iter()
        .find(|row| row["name"].as_str().unwrap().contains(name));
    let value = row.and_then(|row| row["details"][detail].as_f64());
    value.unwrap_or_else(|| panic!("no {detail} of {name} in {rows:#?}"))
}

#[test]
fn closed_loops_are_measured_with_each_number_of_clients() {
    let rows = rows("contention,interactive", &["--bank", "journal"]);
    let payments = |name: &str| detail(&rows, name, "commits") + detail(&rows, name, "aborts");
    for mode in ["one-shot", "interactive"] {
        for load in ["one row, 2", "one row, 8", "one row, 32", "ten rows, 32"] {
            assert!(payments(&format!("{mode}, {load} clients")) > 0.0);
        }
    }
    assert!(payments("interactive, 10,000 rows, 256 clients") > 0.0);
}

#[test]
fn an_overload_exceeds_what_the_banks_can_take() {
    // Two workers of at least 150 ms.
    let rows = rows("overload", &["--bank", "postgres", "--connections", "2"]);
    assert_eq!(rows.len(), 8);
    for mode in ["one-shot", "interactive"] {
        let name = format!("{mode}, 10 times the capacity");
        assert!(detail(&rows, &name, "capacity") <= 16.0, "{rows:#?}");
        let failed = detail(&rows, &name, "refusals") + detail(&rows, &name, "timeouts");
        assert!(failed > 0.0, "{rows:#?}");
    }
}

#[test]
fn payments_that_name_a_dead_bank_fail_and_are_audited() {
    let rows = rows("dead-participant", &["--bank", "journal"]);
    for mode in ["one-shot", "interactive"] {
        let name = format!("{mode}, beside the dead bank: share of aborts");
        let detail = |key| detail(&rows, &name, key);
        // The bank is dead for the last two of three seconds.
        assert!(detail("aborts_naming_it") >= detail("per_second"), "{rows:#?}");
        assert_eq!(detail("commits") + detail("aborts"), 3.0 * detail("per_second"));
    }
}

#[test]
fn round_trips_are_counted_with_and_without_a_key() {
    let rows = rows("delay", &["--bank", "postgres"]);
    for name in ["one-shot with a key:", "one-shot:", "interactive:"] {
        // A lower bound, which no stall can break: a vote with its statement, the decision, and the commit.
        assert!(detail(&rows, name, "delayed_ms") >= 6.0 * 20.0, "{rows:#?}");
    }
}

#[test]
fn banks_in_postgresql_are_compared_with_plain_statements() {
    compare_with_sql("postgres");
}

#[test]
fn banks_in_mariadb_are_compared_with_plain_statements() {
    compare_with_sql("mariadb");
}

fn compare_with_sql(bank: &str) {
    let rows = rows("prepared,reservations,escrow,forced-writes", &["--bank", bank]);
    let loads: Vec<_> = rows.iter().map(|row| row["load"].as_str().unwrap()).collect();
    let expected = [
        "prepared",
        "prepared",
        "reservations",
        "reservations",
        "escrow",
        "escrow",
        "escrow",
        "forced-writes",
    ];
    assert_eq!(loads, expected);
    assert!(
        rows.iter().all(|row| row["median"].as_f64() > Some(0.0)),
        "{rows:#?}"
    );
    assert!(detail(&rows, "64 clients", "cpu_us_databases") > 0.0);
    // The figure may be above 1, because the server's few background writes count, too. It may be below 1,
    // because a background write may flush a promise, which then needs no forced write of its own.
    let forced = rows[rows.len() - 1]["median"].as_f64().unwrap();
    assert!((0.9..1.5).contains(&forced), "{rows:#?}");
}

#[test]
fn banks_in_mariadb_take_interactive_calls_with_xa() {
    let arguments = "--only ordered --bank mariadb --kind prepared --in-flight 1 --seconds 1";
    let output = bench(folder().path(), &arguments.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_load_that_does_not_apply_is_refused() {
    let data = folder();
    for (arguments, expected) in [
        ("--loads reservations --bank journal", "needs banks in a database"),
        ("--loads overload --kind escrow", "needs banks with a handler"),
        ("--loads no-conflicts", "needs another build"),
        (
            "--only unanimo --kind reservations",
            "--kind needs banks in a database",
        ),
    ] {
        let output = bench(data.path(), &arguments.split(' ').collect::<Vec<_>>());
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains(expected),
            "{arguments}: {error}"
        );
    }
}
