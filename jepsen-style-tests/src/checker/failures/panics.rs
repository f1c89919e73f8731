//! V32, R9: no process panics, and no process sends a message that violates the protocol.

use std::collections::BTreeMap;

use crate::checker::quiet::{MS, delays_messages, members_named, moves_wall_clocks, restores};
use crate::checker::{Case, Checker, Findings, needs};
use crate::cluster::Layout;
use crate::evidence::LogLine;
use crate::log_time::unix_ms;
use crate::nemesis::{EXPECTED_PANIC, InjectedFault};

/// Grace period after a message fault. Refusals are still expected during it, because the senders of delayed
/// messages retry.
const LATE_MS: u64 = 5_000;

pub(crate) struct PanicFreedom;

impl Checker for PanicFreedom {
    fn name(&self) -> &'static str {
        "panics"
    }

    fn checks(&self) -> &'static str {
        "V32: no panic except those expected after damage; no alarm except for replayed messages and lost prepares"
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let evidence = case.evidence;
        let members = needs::layout(case, &mut findings)
            .into_iter()
            .flat_map(Layout::members);
        for member in members.map(|member| member.to_string()) {
            match evidence.logs_read.contains(&member) {
                true => findings.count("logs", 1),
                false => findings.miss(format!("the log of {member}")),
            }
        }
        for error in &evidence.log_errors {
            findings.miss(error.as_str());
        }
        let mut expected = expected_panics(case);
        for panic in &evidence.panics {
            match expected.get_mut(panic.line.as_str()) {
                Some(times) if *times > 0 => {
                    *times -= 1;
                    findings.count("expected panics", 1);
                }
                _ => findings.violate("panic", format!("{}: {}", panic.member, panic.line), None),
            }
        }
        findings.count("alarms", evidence.alarms.len() as u64);
        for alarm in &evidence.alarms {
            // A participant that has lost its prepare has to refuse the commit.
            match while_restored(case, &alarm.line) || while_delayed(case, alarm) {
                true => findings.count("expected alarms", 1),
                false => findings.violate("alarm", format!("{}: {}", alarm.member, alarm.line), None),
            }
        }
        // The counter of refused messages has no timestamps, so any delay or replay in the run excuses all of
        // them.
        if !case.faults.iter().any(delays_messages) {
            for (name, participant) in &evidence.participants {
                if participant.refused_messages > 0 {
                    let what = format!(
                        "{name} refused {} messages that violate the protocol",
                        participant.refused_messages
                    );
                    findings.violate("alarm", what, None);
                }
            }
        }
        needs::nonzero_count(&mut findings, "logs");
        findings
    }
}

/// The lines of expected panics, and how often each may occur.
fn expected_panics<'a>(case: &Case<'a>) -> BTreeMap<&'a str, u64> {
    let mut expected = BTreeMap::new();
    for description in case.faults.iter().filter_map(|fault| fault.evidence.as_deref()) {
        for line in description.split(EXPECTED_PANIC).skip(1) {
            *expected.entry(line).or_default() += 1;
        }
    }
    expected
}

/// Whether a line was written while a process ran with an old or empty data folder.
fn while_restored(case: &Case<'_>, line: &str) -> bool {
    let (Some(began), Some(at)) = (case.evidence.began_unix_ms, unix_ms(line)) else {
        return false;
    };
    let mut restored = case.faults.iter().filter(|fault| restores(fault));
    restored.any(|fault| is_during(fault, began, at, 1))
}

/// Whether an alarm may have been logged during a fault that delayed or replayed messages, when refusals are
/// expected.
fn while_delayed(case: &Case<'_>, alarm: &LogLine) -> bool {
    let mut delays = case.faults.iter().filter(|fault| delays_messages(fault));
    let changes_its_clock = |fault: &InjectedFault| {
        let named = members_named(fault);
        moves_wall_clocks(fault) && (named.is_empty() || named.contains(alarm.member.as_str()))
    };
    let at = unix_ms(&alarm.line).filter(|_| !case.faults.iter().any(changes_its_clock));
    let (Some(began), Some(at)) = (case.evidence.began_unix_ms, at) else {
        return delays.next().is_some();
    };
    delays.any(|fault| is_during(fault, began, at, LATE_MS))
}

/// Whether a time is within a fault, or up to this many milliseconds after it.
fn is_during(fault: &InjectedFault, began: u64, at: u64, after_ms: u64) -> bool {
    let unix = |ns: u64| began.saturating_add(ns / MS);
    (unix(fault.begun_ns)..=unix(fault.ended_ns).saturating_add(after_ms)).contains(&at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::SyntheticRun;

    fn line(member: &str) -> LogLine {
        LogLine {
            member: member.to_owned(),
            line: "something is wrong".to_owned(),
        }
    }

    #[test]
    fn clean_logs_pass() {
        SyntheticRun::with_transfers().assert(&PanicFreedom, &[]);
    }

    #[test]
    fn a_panic_and_an_alarm_are_found() {
        let mut run = SyntheticRun::with_transfers();
        run.evidence.panics.push(line("c1"));
        run.assert(&PanicFreedom, &["panic"]);
        let mut run = SyntheticRun::with_transfers();
        run.evidence.alarms.push(line("c1"));
        run.assert(&PanicFreedom, &["alarm"]);
        let mut run = SyntheticRun::with_transfers();
        run.participant("p1").refused_messages = 1;
        run.assert(&PanicFreedom, &["alarm"]);
    }

    #[test]
    fn an_alarm_is_allowed_after_a_replay_and_a_panic_is_not() {
        let mut run = SyntheticRun::with_transfers();
        run.evidence.alarms.push(line("p1"));
        run.participant("p1").refused_messages = 1;
        run.fault("replay-commit", 0, 1, Some("refused"));
        run.assert(&PanicFreedom, &[]);
        run.evidence.panics.push(line("p1"));
        run.assert(&PanicFreedom, &["panic"]);
    }

    #[test]
    fn an_alarm_with_a_timestamp_is_allowed_only_near_a_replay() {
        let mut run = SyntheticRun::with_transfers();
        run.evidence.began_unix_ms = unix_ms("2026-11-21T13:54:27.702618Z x");
        run.fault("hold-messages", 1_000, 2_000, Some("delivered"));
        for (second, right) in [
            ("28.702", true),
            ("34.702", true),
            ("28.701", false),
            ("34.703", false),
        ] {
            let mut alarm = line("p1");
            alarm.line = format!("2026-11-21T13:54:{second}618Z ERROR a message was refused");
            run.evidence.alarms = vec![alarm];
            let wrong: &[&str] = if right { &[] } else { &["alarm"] };
            run.assert(&PanicFreedom, wrong);
        }
        // The participant's clock was changed, so the timestamp is meaningless.
        run.fault("clock-jump", 9_000, 9_001, Some("it reported another time"));
        run.faults[1].what = "p1: its clock jumps by +3.000 s".to_owned();
        run.assert(&PanicFreedom, &[]);
        run.faults[1].what = "p2: its clock jumps by +3.000 s".to_owned();
        run.assert(&PanicFreedom, &["alarm"]);
    }

    #[test]
    fn expected_panics_are_allowed_up_to_their_count() {
        let mut run = SyntheticRun::with_transfers();
        for member in ["c1", "c1"] {
            run.evidence.panics.push(line(member));
        }
        let description = "c1 served; expected panic: something else; expected panic: something is wrong";
        run.fault("bit-flip", 0, 1, Some(description));
        let findings = run.assert(&PanicFreedom, &["panic"]);
        assert_eq!(findings.counted["expected panics"], 1);
        run.evidence.panics.pop();
        run.assert(&PanicFreedom, &[]);
    }

    #[test]
    fn an_alarm_is_allowed_only_while_an_old_copy_runs() {
        let mut run = SyntheticRun::with_transfers();
        let began = unix_ms("2026-11-21T13:54:27.702618Z").unwrap();
        run.evidence.began_unix_ms = Some(began);
        run.fault("old-copy-participant", 1_000, 2_000, Some("p1 was refused"));
        for (second, right) in [
            ("28.702", true),
            ("29.702", true),
            ("28.701", false),
            ("29.704", false),
        ] {
            let mut alarm = line("p1");
            alarm.line = format!("2026-11-21T13:54:{second}618Z ERROR a message was refused");
            run.evidence.alarms = vec![alarm];
            let wrong: &[&str] = if right { &[] } else { &["alarm"] };
            run.assert(&PanicFreedom, wrong);
        }
        run.evidence.alarms = vec![line("p1")];
        run.assert(&PanicFreedom, &["alarm"]);
    }

    #[test]
    fn log_timestamps_are_parsed() {
        for (text, ms) in [
            ("1970-01-01T00:00:00.000Z x", 0),
            ("2000-02-29T12:00:00.500Z x", 951_825_600_500),
            ("2026-11-21T13:54:27.702618Z x", 1_795_269_267_702),
        ] {
            assert_eq!(unix_ms(text), Some(ms), "{text}");
        }
        for text in [
            "",
            "x",
            "2026-11-21 x",
            "2026-13-21T13:54:27.702Z",
            "1969-12-31T00:00:00.000Z",
        ] {
            assert_eq!(unix_ms(text), None, "{text}");
        }
    }

    #[test]
    fn an_unreadable_log_of_a_second_process_counts_and_a_late_election_does_not() {
        let mut run = SyntheticRun::with_transfers();
        run.evidence
            .missing
            .push("an election did not happen within 60s".to_owned());
        run.assert(&PanicFreedom, &[]);
        let error = "p1: cannot read p1-second.log";
        let mut stored = serde_json::to_value(&run.evidence).unwrap();
        stored["log_errors"] = serde_json::json!([error]);
        run.evidence = serde_json::from_value(stored).unwrap();
        let findings = run.check(&PanicFreedom);
        assert_eq!(findings.verdict, Verdict::Unknown);
        assert_eq!(findings.missing, [error]);
    }

    #[test]
    fn without_a_log_the_verdict_is_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.evidence.logs_read.remove("c2");
        assert_eq!(run.check(&PanicFreedom).verdict, Verdict::Unknown);
        run.evidence.layout = Some(Layout {
            coordinators: u64::MAX,
            participants: u64::MAX,
            replaced: u64::MAX,
        });
        assert_eq!(run.check(&PanicFreedom).verdict, Verdict::Unknown);
    }
}
