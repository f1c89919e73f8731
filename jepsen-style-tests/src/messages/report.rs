//! The result of a run, as text and as JSON.

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum as _;
use serde::Serialize;

use super::audit::{Audit, Leftovers};
use super::broker::Broker;
use super::database::DatabaseKind;
use super::effects::Violations;
use super::kills::VictimKind;
use super::setup::name_of;

/// The result of a run. `--json` prints it in one line.
#[derive(Debug, Serialize)]
pub struct Report {
    pub(super) broker: Broker,
    pub(super) database: DatabaseKind,
    pub(super) seconds: u64,
    pub(super) seed: u64,
    pub(super) with_inbox: bool,
    #[serde(flatten)]
    pub(super) audit: Audit,
    pub(super) kills: BTreeMap<VictimKind, u64>,
}

impl Report {
    /// Whether the run passed. A run without an inbox passes only if some effects are duplicated. That
    /// control shows that the inbox prevents the duplicates in other runs.
    pub fn holds(&self) -> bool {
        let Audit {
            messages,
            violations,
            left,
            ..
        } = &self.audit;
        let is_expected = match self.with_inbox {
            true => *violations == Violations::default(),
            false => violations.twice > 0 && violations.lost == 0 && violations.never_sent == 0,
        };
        is_expected && *left == Leftovers::default() && *messages > 0 && self.never_killed().is_empty()
    }

    /// The victims that were never killed, because the run was too short.
    fn never_killed(&self) -> Vec<String> {
        let all = VictimKind::value_variants().iter();
        let never_killed = all.filter(|victim| !self.kills.contains_key(victim));
        never_killed.map(name_of).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (audit, inbox) = (&self.audit, if self.with_inbox { "with" } else { "without" });
        let Violations {
            lost,
            twice,
            out_of_order,
            never_sent,
        } = audit.violations;
        writeln!(
            f,
            "{}, {}, {inbox} an inbox, {} s: {} messages, {} effects",
            name_of(&self.broker),
            name_of(&self.database),
            self.seconds,
            audit.messages,
            audit.effects
        )?;
        writeln!(
            f,
            "effects: {lost} lost, {twice} twice, {out_of_order} out of order, {never_sent} of messages that were never sent"
        )?;
        writeln!(f, "messages delivered twice: {}", audit.delivered_twice)?;
        writeln!(f, "messages deferred for a retry: {}", audit.set_aside)?;
        if let Some(error) = &audit.set_aside_for {
            writeln!(f, "    such as: {error}")?;
        }
        if audit.left != Leftovers::default() {
            let Leftovers {
                outbox,
                dead_letters,
                prepared,
            } = audit.left;
            writeln!(
                f,
                "left: {outbox} messages in the outbox, {dead_letters} dead letters, {prepared} prepared transactions"
            )?;
        }
        let kills = self.kills.iter();
        let kills: Vec<String> = kills
            .map(|(victim, count)| format!("{} {count}", name_of(victim)))
            .collect();
        write!(f, "kills: {}", kills.join(", "))?;
        let never_killed = self.never_killed();
        if !never_killed.is_empty() {
            write!(
                f,
                "\nnever killed, as the run is too short: {}",
                never_killed.join(", ")
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(with_inbox: bool, violations: Violations, outbox: u64) -> Report {
        let audit = Audit {
            messages: 7,
            effects: 21,
            violations,
            delivered_twice: 3,
            set_aside: 1,
            set_aside_for: Some("the database was away".to_owned()),
            left: Leftovers {
                outbox,
                ..Leftovers::default()
            },
        };
        Report {
            broker: Broker::Nats,
            database: DatabaseKind::Postgres,
            seconds: 1,
            seed: 1,
            with_inbox,
            audit,
            kills: VictimKind::value_variants()
                .iter()
                .map(|&victim| (victim, 2))
                .collect(),
        }
    }

    #[test]
    fn duplicates_are_forbidden_with_an_inbox_and_required_without() {
        let none = Violations::default();
        let twice = Violations { twice: 1, ..none };
        let lost = Violations { lost: 1, ..twice };
        for (violations, with_inbox, without_inbox) in
            [(none, true, false), (twice, false, true), (lost, false, false)]
        {
            assert_eq!(report(true, violations, 0).holds(), with_inbox);
            assert_eq!(report(false, violations, 0).holds(), without_inbox);
            assert!(
                !report(true, violations, 1).holds(),
                "a leftover message must fail the run"
            );
        }
        let report = report(true, twice, 0);
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["twice"], 1);
        assert_eq!(json["kills"]["relay"], 2);
        assert!(report.to_string().contains("0 lost, 1 twice"), "{report}");
    }

    #[test]
    fn a_run_fails_if_a_victim_is_never_killed() {
        let mut report = report(true, Violations::default(), 0);
        assert!(report.holds());
        report.kills.remove(&VictimKind::Consumer);
        assert!(!report.holds());
        assert!(report.to_string().ends_with("too short: consumer"), "{report}");
    }
}
