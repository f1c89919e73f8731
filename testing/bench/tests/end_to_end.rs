//! End-to-end tests: very short runs of the `bench` command.

#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::{Command, Output};

fn bench(data: &Path, arguments: &[&str]) -> Output {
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

/// The figures of a payment mode, measured for five seconds. None if the run failed.
fn measure(data: &Path, mode: &str, tls: Option<&str>) -> Option<serde_json::Value> {
    let arguments = ["--only", mode, "--in-flight", "1", "--seconds", "5", "--json"];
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
        assert!(figures["syncs"].as_f64() > Some(0.0), "{mode}: {text}");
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
    let mut runs = (0..3).map(|_| bench(data.path(), &["--http", "--quick", "--turns", "1", "--json"]));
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

#[test]
fn banks_in_postgresql_are_compared_with_the_same_sql() {
    compare_with_sql("postgres");
}

#[test]
fn banks_in_mariadb_are_compared_with_the_same_sql() {
    compare_with_sql("mariadb");
}

fn compare_with_sql(bank: &str) {
    let data = folder();
    let output = bench(
        data.path(),
        &["--bank", bank, "--quick", "--turns", "1", "--json"],
    );
    let (text, error) = (
        String::from_utf8(output.stdout).unwrap(),
        String::from_utf8_lossy(&output.stderr),
    );
    assert!(output.status.success(), "{error}");
    let summary: serde_json::Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    for ratio in [
        "ratio_prepared_16",
        "ratio_prepared_64",
        "ratio_plain_16",
        "ratio_plain_64",
        "ratio_latency_1",
    ] {
        assert!(summary[ratio].as_f64() > Some(0.0), "{ratio}: {summary}");
        assert_eq!(summary[ratio], summary["spread"][ratio]["median"]);
    }
    let lines = text.lines().map(serde_json::from_str::<serde_json::Value>);
    let modes: Vec<_> = lines
        .clone()
        .take(3)
        .map(|line| line.unwrap()["way"].take())
        .collect();
    assert_eq!(modes, ["baseline", "prepared", "unanimo"]);
    let server =
        lines.map(|line| line.unwrap()["processes"]["bank-00-server"]["cpu_seconds_per_1000"].as_f64());
    assert!(server.flatten().sum::<f64>() > 0.0, "{text}");
    // The figure may be above 1, because the server's few background writes count, too. It may be below 1,
    // because a background write may flush a promise, which then needs no forced write of its own.
    let forced = summary["forced_writes_per_promise"].as_f64().unwrap();
    assert!((0.9..1.5).contains(&forced), "{summary}");
    let left = std::fs::read_dir(data.path()).unwrap().count();
    assert_eq!(left, 0, "the servers left their data behind");
}
