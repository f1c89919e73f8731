//! A small synthetic run, and the content of its report.

use std::path::Path;
use std::slice::from_ref;

use unanimo_core::{Timestamp, TransactionId};

use super::*;
use crate::checker::Violation;
use crate::evidence::{CellEvidence, Evidence, ParticipantEvidence};
use crate::history::{Action, Answer, Call, Event, History, Kind, Process, Step, Style, Tx};

const MS: u64 = 1_000_000;
const BEGAN_UNIX_MS: u64 = 1_795_267_792_000;
/// Text that would clear a terminal, and forge a line.
const CONTROLS: &str = "\u{1b}[2J\nvalid: <b>";

fn tx(number: u64) -> Tx {
    Tx(TransactionId::new(Timestamp::from_unix_ms(number), 0))
}

fn step(cell: &str, action: Action) -> Step {
    Step {
        participant: "p1".to_owned(),
        cell: cell.to_owned(),
        action,
    }
}

fn add(cell: &str, delta: i64) -> Step {
    step(cell, Action::Add { delta, floor: 0 })
}

fn read(cell: &str, number: i64) -> Step {
    let (number, list) = (Some(number), Some(Vec::new()));
    step(cell, Action::Read { number, list })
}

struct ReportInput {
    result: RunResult,
    history: History,
    evidence: Evidence,
}

impl ReportInput {
    /// A run of ten seconds: transfers, a fault from 2 s to 4 s, a second fault without evidence, and an
    /// audit at 8 s whose total is too low.
    fn new() -> Self {
        let layout = Layout {
            coordinators: 3,
            participants: 1,
            replaced: 0,
        };
        let found = ParticipantEvidence {
            answered: true,
            cells: [("a", 40), ("b", 60)]
                .map(|(cell, number)| (cell.to_owned(), CellEvidence { number, list: vec![] }))
                .into(),
            ..ParticipantEvidence::default()
        };
        let evidence = Evidence {
            layout: Some(layout),
            opening: vec![add("a", 50), add("b", 50)],
            participants: [("p1".to_owned(), found)].into(),
            began_unix_ms: Some(BEGAN_UNIX_MS),
            ..Evidence::default()
        };
        let mut input = Self {
            result: result(layout),
            history: History::default(),
            evidence,
        };
        for second in 1..=7 {
            let steps = vec![add("a", -1), add("b", 1)];
            input.operation(0, second, second * 1_000, second * 1_000 + 100, Kind::Ok, steps);
        }
        input.operation(1, 8, 8_000, 8_010, Kind::Ok, vec![read("a", 40), read("b", 59)]);
        input.operation(2, 9, 3_000, 10_000, Kind::Info, vec![add("a", -1), add("b", 1)]);
        input.operation(3, 10, 9_000, 9_001, Kind::Fail, vec![add("z", -1), add("a", 1)]);
        input
    }

    fn operation(
        &mut self,
        process: u32,
        number: u64,
        from_ms: u64,
        until_ms: u64,
        kind: Kind,
        steps: Vec<Step>,
    ) {
        let call = Call::Transact {
            transaction: Some(tx(number)),
            style: Style::Interactive,
            key: None,
            steps,
        };
        for (kind, at) in [(Kind::Invoke, from_ms), (kind, until_ms)] {
            self.history.events.push(Event {
                index: self.history.events.len() as u64,
                time_ns: at * MS,
                process: Process(process),
                kind,
                call: call.clone(),
                answer: (kind == Kind::Ok).then_some(Answer::Committed),
                error: (kind == Kind::Fail || kind == Kind::Info).then(|| CONTROLS.to_owned()),
                final_answer: None,
            });
        }
    }

    fn report(&self) -> String {
        let folder = tempfile::tempdir().unwrap();
        let summary = self.write(folder.path());
        assert_eq!(summary.report, folder.path().join("report.txt"));
        std::fs::read_to_string(summary.report).unwrap()
    }

    /// Writes the files of a run, with its report.
    fn write(&self, folder: &Path) -> Summary {
        let lines = self
            .history
            .events
            .iter()
            .map(|event| serde_json::to_string(event).unwrap());
        let history: String = lines.map(|line| line + "\n").collect();
        std::fs::write(folder.join("history.jsonl"), history).unwrap();
        std::fs::write(
            folder.join("evidence.json"),
            serde_json::to_vec(&self.evidence).unwrap(),
        )
        .unwrap();
        std::fs::create_dir_all(folder.join("data")).unwrap();
        let log = "\
             2026-11-21T13:29:52.500000Z  INFO coordinator: long before\n\
             2026-11-21T13:29:54.100000Z  INFO coordinator: leading \x1b[2J\n\
             2026-11-21T13:29:57.000000Z  WARN raft: timeout after 225ms\n\
             2026-11-21T13:29:57.100000Z  WARN raft: timeout after 31ms\n\
             2026-11-21T13:29:59.000000Z  INFO coordinator: nothing near\n";
        std::fs::write(folder.join("data/c1.log"), log).unwrap();
        std::fs::write(folder.join("data/c2.log"), "").unwrap();
        StoredRun::new(folder, self.result.clone())
            .unwrap()
            .write()
            .unwrap()
    }
}

fn result(layout: Layout) -> RunResult {
    let fault = |fault: &str, begun_ms: u64, ended_ms: u64, evidence: Option<&str>| InjectedFault {
        fault: fault.to_owned(),
        begun_ns: begun_ms * MS,
        in_force_ns: Some(begun_ms * MS),
        healed_ns: Some(ended_ms * MS),
        has_restarts: None,
        ended_ns: ended_ms * MS,
        what: format!("{fault} of c1"),
        evidence: evidence.map(str::to_owned),
        response: None,
    };
    let violation = Violation {
        kind: "money_lost".to_owned(),
        what: format!("{} read 99 of 100", tx(8)),
        event: Some(15),
    };
    RunResult {
        verdict: Verdict::Invalid,
        seed: 7,
        workload: "bank".to_owned(),
        layout,
        seconds: 10,
        command: "run --workload bank --seed 7".to_owned(),
        findings: vec![Findings {
            checker: "conservation".to_owned(),
            verdict: Verdict::Invalid,
            violations: vec![violation],
            missing: vec![],
            counted: [("audits".to_owned(), 1)].into(),
        }],
        faults: vec![
            fault(
                "kill-leader",
                2_000,
                4_000,
                Some("it was process 1 and is process 2"),
            ),
            fault("pause-leader", 5_000, 5_500, None),
        ],
        faults_missing: vec!["pause-leader".to_owned()],
        problems: vec![],
    }
}

#[track_caller]
fn assert_contains(report: &str, expected: &str) {
    assert!(report.contains(expected), "{expected:?} is not in\n{report}");
}

/// `UPDATE_REPORT=1` overwrites the expected report; review the difference.
#[test]
fn the_report_explains_an_invalid_run() {
    let mut input = ReportInput::new();
    // Shares no cell with the audit, so it is no neighbour.
    input.operation(4, 11, 8_000, 8_010, Kind::Ok, vec![add("y", -1), add("z", 1)]);
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/report/invalid_run.txt");
    if std::env::var_os("UPDATE_REPORT").is_some() {
        std::fs::write(path, input.report()).unwrap();
    }
    assert_eq!(input.report(), std::fs::read_to_string(path).unwrap());
}

#[test]
fn the_summary_escapes_control_characters() {
    let folder = tempfile::tempdir().unwrap();
    let mut input = ReportInput::new();
    input.result.findings[0].violations[0].what = CONTROLS.to_owned();
    let text = input.write(folder.path()).to_string();
    assert_contains(
        &text,
        r"  violation: money_lost (conservation): \u{1b}[2J\nvalid: <b>",
    );
}

#[test]
fn the_json_summary_has_the_documented_fields() {
    let folder = tempfile::tempdir().unwrap();
    let mut input = ReportInput::new();
    let counted = [("ms p50", 5), ("ms p99", 900), ("ms max", 1_000)].map(|(name, ms)| (name.to_owned(), ms));
    input.result.findings.push(Findings {
        checker: "in-doubt".to_owned(),
        verdict: Verdict::Unknown,
        violations: vec![],
        missing: vec!["the clock".to_owned()],
        counted: counted.into(),
    });
    let line: serde_json::Value = serde_json::to_value(input.write(folder.path())).unwrap();
    assert_eq!(line["verdict"], "invalid");
    assert_eq!(line["seed"], 7);
    assert_eq!(
        [&line["operations"], &line["ok"], &line["fail"], &line["info"]],
        [10, 8, 1, 1]
    );
    assert_eq!(line["faults"], serde_json::json!({"kill-leader": 1}));
    assert_eq!(line["faults_missing"], serde_json::json!(["pause-leader"]));
    assert_eq!(line["violations"][0]["kind"], "money_lost");
    assert_eq!(line["violations"][0]["checker"], "conservation");
    assert_eq!(
        line["in_doubt_ms"],
        serde_json::json!({"p50": 5, "p99": 900, "max": 1_000})
    );
    assert!(line["recovery_ms"].is_null());
    assert_eq!(line["missing"], serde_json::json!(["in-doubt: the clock"]));
}

#[test]
fn a_stored_run_can_be_rechecked() {
    let folder = tempfile::tempdir().unwrap();
    ReportInput::new().write(folder.path());
    let mut stored = StoredRun::read(folder.path()).unwrap();
    stored.judge();
    let summary = stored.write().unwrap();
    assert_eq!(summary.verdict, Verdict::Invalid);
    let kinds: Vec<_> = summary
        .violations
        .iter()
        .map(|violation| violation.kind.as_str())
        .collect();
    assert!(kinds.contains(&"money_lost"), "{kinds:?}");
    // The recheck also runs the checkers that the stored result did not list.
    let again: RunResult =
        serde_json::from_slice(&std::fs::read(folder.path().join("result.json")).unwrap()).unwrap();
    assert!(again.findings.len() > 5);
    assert!(StoredRun::read(&folder.path().join("nothing")).is_err());
}

#[test]
fn the_first_invalid_operation_is_found_by_its_transaction_too() {
    let mut input = ReportInput::new();
    let violation = &mut input.result.findings[0].violations[0];
    (violation.event, violation.what) = (None, format!("{} has no effect", tx(9)));
    let report = input.report();
    assert_contains(
        &report,
        &format!("> 3.000 to 10.000  event 17, process 2, transaction {}", tx(9)),
    );
    assert_contains(
        &report,
        "The operation ran during #1 kill-leader, #2 pause-leader.",
    );
    input.result.findings[0].violations[0].what = "something else".to_owned();
    assert!(!input.report().contains("First invalid operation"));
}

#[test]
fn only_the_closest_neighbours_are_shown() {
    let mut input = ReportInput::new();
    for number in 100..130 {
        input.operation(
            4,
            number,
            7_800 + number,
            7_801 + number,
            Kind::Ok,
            vec![add("a", 0)],
        );
    }
    let report = input.report();
    let shown = (100..130).filter(|number| report.contains(&tx(*number).to_string()));
    // Transaction 9 overlaps the audit, and takes one of the twenty places.
    assert_eq!(shown.collect::<Vec<_>>(), (111..130).collect::<Vec<_>>());
}

#[test]
fn a_run_with_a_missing_fault_is_unknown() {
    let valid = Findings {
        checker: "x".to_owned(),
        verdict: Verdict::Valid,
        violations: vec![],
        missing: vec![],
        counted: Default::default(),
    };
    let some = ["kill-leader".to_owned()];
    let conclude = |findings: &[Findings], faults: &[String], problems: &[String]| {
        RunResult::conclude(findings, faults, problems)
    };
    assert_eq!(conclude(from_ref(&valid), &[], &[]), Verdict::Valid);
    assert_eq!(conclude(from_ref(&valid), &some, &[]), Verdict::Unknown);
    assert_eq!(conclude(from_ref(&valid), &[], &some), Verdict::Unknown);
    assert_eq!(conclude(&[], &[], &[]), Verdict::Unknown);
    let invalid = Findings {
        verdict: Verdict::Invalid,
        ..valid
    };
    assert_eq!(conclude(&[invalid], &some, &some), Verdict::Invalid);
}

#[test]
fn an_empty_run_has_a_report() {
    let mut input = ReportInput::new();
    input.history.events.clear();
    input.evidence = Evidence::default();
    input.result.findings.clear();
    input.result.faults.clear();
    input.result.verdict = Verdict::Unknown;
    let report = input.report();
    assert_contains(&report, "unknown: bank, seed 7\n  0 operations");
    assert_contains(&report, "did not happen: pause-leader");
}
