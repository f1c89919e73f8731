//! Checks the final state against the outcomes that initiators received.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use serde_json::{Value, json};
use unanimo_core::{Decision, TransactionId};
use unanimo_proto::storage::{decode_decision_record, decode_horizon};
use unanimo_table::{Entry, Table, TableError};

use crate::cluster::bank::{AccountStore, Changes};
use crate::cluster::history::Answer;
use crate::cluster::history::{Evidence, ParticipantState};
use crate::cluster::ledger::{Ledger, RequestedTransaction};
use crate::cluster::machine::Machine;
use crate::cluster::watched_table::{HORIZON, binding_in, transaction_of};
use crate::decision_observer::DecisionObserver;
use crate::environment::clock::EPOCH;
use crate::journals::Promises;
use crate::notes::Notes;
use crate::plan::{Plan, named};

pub(crate) struct RunChecker<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) notes: &'a Notes,
    pub(crate) ledger: &'a Ledger,
    pub(crate) decided: &'a DecisionObserver,
    pub(crate) machines: &'a BTreeMap<String, Machine>,
}

/// Conditions that are not yet resolved.
#[derive(Default)]
pub(crate) struct OpenItems(Vec<String>);

impl OpenItems {
    pub(crate) fn add(&mut self, what: impl Into<String>) {
        self.0.push(what.into());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for OpenItems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("; "))
    }
}

/// The participants that have applied each transaction.
type Effects = BTreeMap<TransactionId, BTreeSet<String>>;

impl RunChecker<'_> {
    /// The conditions that are still unresolved.
    pub(crate) fn unsettled(&self) -> OpenItems {
        let mut unsettled = OpenItems::default();
        for machine in self.machines.values().filter(|machine| !machine.is_node()) {
            let Some(participant) = machine.participant() else {
                unsettled.add(format!("{} is not running", machine.name));
                continue;
            };
            let statistics = participant.statistics();
            if !statistics.registered {
                unsettled.add(format!("{} is not registered", machine.name));
            }
            if statistics.in_flight > 0 {
                let (in_flight, in_doubt) = (statistics.in_flight, statistics.in_doubt);
                unsettled.add(format!(
                    "{} has {in_flight} branches open, {in_doubt} of them in doubt",
                    machine.name
                ));
            }
            let held = machine.holds();
            if !held.is_empty() {
                unsettled.add(format!("{} has holds for {held:?}", machine.name));
            }
        }
        match self.tables() {
            Ok(tables) => {
                let mut tables = tables.into_iter();
                let first = tables.next();
                for (name, table) in tables {
                    if first.as_ref().is_some_and(|(_, first)| *first != table) {
                        unsettled.add(format!("the table of {name} differs from that of c1"));
                    }
                }
                let open = first.iter().flat_map(|(_, table)| table);
                let open = open.filter(|(key, _)| key.starts_with(b"u")).count();
                if open > 0 {
                    unsettled.add(format!("{open} decisions are not acknowledged by all members"));
                }
            }
            Err(error) => unsettled.add(error.to_string()),
        }
        unsettled
    }

    /// Checks the final state.
    pub(crate) fn check(&self) {
        if let Err(error) = self.check_records() {
            return self.notes.record_violation("unreadable", error.to_string());
        }
        let effects = match self.effects() {
            Ok(effects) => effects,
            Err(error) => return self.notes.record_violation("unreadable", error.to_string()),
        };
        let requested = self.ledger.all();
        for (transaction, requested) in &requested {
            self.check_transaction(*transaction, requested, effects.get(transaction));
        }
        for transaction in effects
            .keys()
            .filter(|transaction| !requested.contains_key(transaction))
        {
            self.notes.record_violation(
                "effect_without_request",
                format!("{transaction} was never requested"),
            );
        }
        self.check_balances(&requested, &effects);
    }

    /// Checks that a transaction was applied at all members or at none, as reported and as decided.
    fn check_transaction(
        &self,
        transaction: TransactionId,
        requested: &RequestedTransaction,
        effects: Option<&BTreeSet<String>>,
    ) {
        let writers: BTreeSet<String> = requested
            .branches
            .iter()
            .filter(|(_, changes)| !changes.0.is_empty())
            .map(|(participant, _)| participant.to_string())
            .collect();
        let none = BTreeSet::new();
        let effects = effects.unwrap_or(&none);
        if !effects.is_empty() && *effects != writers {
            let what = format!("{transaction} of {writers:?} was applied at {effects:?} only");
            self.notes.record_violation("half_committed", what);
        }
        let happened = !effects.is_empty();
        let committed = requested.answers.contains(&Answer::Committed);
        let aborted = requested
            .answers
            .iter()
            .any(|answer| matches!(answer, Answer::Aborted(_)));
        if committed && aborted {
            let what = format!(
                "{transaction} was reported as committed and aborted: {:?}",
                requested.answers
            );
            self.notes.record_violation("two_answers", what);
        }
        if committed && !happened {
            let what = format!("{transaction} was reported as committed and was not applied");
            self.notes.record_violation("lost_commit", what);
        }
        if aborted && happened {
            let what = format!("{transaction} was reported as aborted and was applied at {effects:?}");
            self.notes.record_violation("aborted_with_effect", what);
        }
        let only_refused = requested
            .answers
            .iter()
            .all(|answer| matches!(answer, Answer::Refused(_)));
        if happened && only_refused && requested.answers.len() as u64 == requested.submitted {
            let what = format!("{transaction} was refused and was applied");
            self.notes.record_violation("refused_with_effect", what);
        }
        let decision = self.decided.get(transaction);
        let commit = decision.as_ref().is_some_and(Decision::is_commit);
        if happened != commit && !writers.is_empty() {
            let what = format!("{transaction} was applied at {effects:?}, but the decision is {decision:?}");
            self.notes.record_violation("decision_and_effect_differ", what);
        }
    }

    /// Checks that every transaction was applied once, and that the total is unchanged.
    fn check_balances(&self, requested: &BTreeMap<TransactionId, RequestedTransaction>, effects: &Effects) {
        let mut total = 0;
        for machine in self.participants() {
            let Some(store) = &machine.store else { continue };
            let balances = match store.balances() {
                Ok(balances) => balances,
                Err(error) => return self.notes.record_violation("unreadable", error.to_string()),
            };
            let mut expected: BTreeMap<u64, i64> = balances
                .keys()
                .map(|account| (*account, self.plan.balance))
                .collect();
            for (transaction, participants) in effects {
                if !participants.contains(&*machine.name) {
                    continue;
                }
                let branches = requested.get(transaction).map(|requested| &requested.branches);
                let changes = branches.and_then(|branches| branches.get(&named(&machine.name)));
                for (account, by) in changes.iter().flat_map(|changes| &changes.0) {
                    *expected.entry(*account).or_default() += by;
                }
            }
            if balances != expected {
                let what = format!("{} has {balances:?} instead of {expected:?}", machine.name);
                self.notes.record_violation("wrong_balance", what);
            }
            total += balances.values().sum::<i64>();
        }
        let opening_total = self.plan.balance * (self.plan.accounts * self.plan.participants) as i64;
        if total != opening_total {
            self.notes.record_violation(
                "money_not_conserved",
                format!("total balance is {total} instead of {opening_total}"),
            );
        }
    }

    /// Writes the evidence for the checkers of the fault tests.
    pub(crate) fn write_evidence(&self, folder: &Path) -> Result<(), Box<dyn std::error::Error>> {
        let mut participants = BTreeMap::new();
        for machine in self.participants() {
            if let Some(store) = &machine.store {
                let (mut state, member) = (collect_evidence(machine, store)?, named(&machine.name));
                // The history omits read-only members, too.
                for (transaction, requested) in self.ledger.all() {
                    if requested.branches.get(&member) == Some(&Changes::default()) {
                        state.promises.omit_reader(transaction);
                    }
                }
                participants.insert(machine.name.to_string(), state);
            }
        }
        let mut outcomes = BTreeMap::new();
        for (name, table) in self.tables()? {
            outcomes.insert(name.trim_start_matches('c').parse()?, self.outcomes(&table)?);
        }
        let panics = self
            .notes
            .violations()
            .into_iter()
            .filter(|found| found.kind == "panicked");
        let evidence = Evidence {
            balance: self.plan.balance,
            participants,
            outcomes,
            at_unix_ms: (EPOCH + self.notes.now()).as_millis() as u64,
            retention_ms: self.plan.window.as_millis() as u64,
            panics: panics.map(|found| found.what).collect(),
        };
        std::fs::create_dir_all(folder)?;
        evidence.write(&folder.join("evidence.json"))?;
        self.ledger.history().write(&folder.join("history.jsonl"))?;
        Ok(())
    }

    /// The outcome that a node with this table would report for each transaction of the run.
    fn outcomes(
        &self,
        table: &[Entry],
    ) -> Result<BTreeMap<TransactionId, Value>, Box<dyn std::error::Error>> {
        let horizon = table.iter().find(|(key, _)| key == HORIZON);
        let horizon = horizon.map(|(_, value)| decode_horizon(value)).transpose()?;
        let horizon = horizon.unwrap_or_default();
        let requested = self.ledger.all();
        let unknown = requested
            .keys()
            .map(|transaction| match horizon.has_closed(*transaction) {
                true => (*transaction, json!("expired")),
                false => (*transaction, json!("undecided")),
            });
        let mut known: BTreeMap<TransactionId, Value> = unknown.collect();
        for (key, value) in table.iter().filter(|(key, _)| key.starts_with(b"d")) {
            let answer = match decode_decision_record(value)?.decision {
                Decision::Commit => json!("committed"),
                Decision::Abort(reason) => json!({ "aborted": reason.to_string() }),
            };
            known.insert(transaction_of(key)?, answer);
        }
        Ok(known)
    }

    /// Adds a machine's disks to the hash of the trace.
    pub(crate) fn add_to_hash(&self, machine: &Machine) {
        for disk in [&machine.folder, &machine.journal, &machine.snapshots] {
            let names = unanimo_journal::Disk::list(disk).unwrap_or_default();
            for name in names {
                self.notes.add_to_hash(name.as_bytes());
                self.notes
                    .add_to_hash(&disk.disk.contents(&name).unwrap_or_default());
            }
        }
        for (key, value) in machine.table.scan(&[], None, usize::MAX).unwrap_or_default() {
            self.notes.add_to_hash(&key);
            self.notes.add_to_hash(&value);
        }
    }

    fn participants(&self) -> impl Iterator<Item = &Machine> {
        self.machines.values().filter(|machine| machine.store.is_some())
    }

    /// The decision tables, by node.
    fn tables(&self) -> Result<Vec<(String, Vec<Entry>)>, TableError> {
        let nodes = self.machines.values().filter(|machine| machine.is_node());
        nodes
            .map(|node| {
                Ok((
                    node.name.to_string(),
                    bindings_by_key(node.table.scan(&[], None, usize::MAX)?),
                ))
            })
            .collect()
    }

    /// Checks that the tables match the observed decisions.
    fn check_records(&self) -> Result<(), Box<dyn std::error::Error>> {
        for (name, table) in self.tables()? {
            for (key, value) in table.iter().filter(|(key, _)| key.starts_with(b"d")) {
                let transaction = transaction_of(key)?;
                let record = decode_decision_record(value)?;
                let decided = self.decided.get(transaction);
                if decided.as_ref() != Some(&record.decision) {
                    let what = format!(
                        "conflicting decisions for {transaction}: {:?} at {name}, {decided:?} earlier",
                        record.decision
                    );
                    self.notes.record_violation("decision_changed", what);
                }
            }
        }
        Ok(())
    }

    fn effects(&self) -> Result<Effects, TableError> {
        let mut effects = Effects::new();
        for machine in self.participants() {
            let Some(store) = &machine.store else { continue };
            for transaction in store.applied()?.into_keys() {
                if transaction == AccountStore::opening() {
                    continue;
                }
                let participants = effects.entry(transaction).or_default();
                participants.insert(machine.name.to_string());
            }
        }
        Ok(effects)
    }
}

/// The evidence of a participant: its disks and tables, and its counters if it is running.
fn collect_evidence(
    machine: &Machine,
    store: &AccountStore,
) -> Result<ParticipantState, Box<dyn std::error::Error>> {
    let promises = Promises::read(&machine.promises().with_deleted_files())?;
    let (in_doubt, holding) = match machine.participant() {
        Some(participant) => (
            participant.statistics().in_doubt as u64,
            machine.holds().len() as u64,
        ),
        None => (promises.open(), 0),
    };
    Ok(ParticipantState {
        balances: store.balances()?,
        applied: store.applied()?,
        promises,
        refused_messages: machine.refused(),
        in_doubt,
        holding,
    })
}

/// Moves every binding under its idempotency key, because nodes may store the same one in different ways.
fn bindings_by_key(stored: Vec<Entry>) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (key, mut value) in stored {
        if let Some((bound, binding)) = binding_in(&key, &value).filter(|_| key.starts_with(b"t")) {
            entries.push(([b"k", bound].concat(), binding));
            value.clear();
        }
        entries.push((key, value));
    }
    entries.sort();
    entries
}

#[cfg(test)]
mod tests {
    use unanimo_core::{AbortReason, Timestamp};
    use unanimo_journal::Disk;
    use unanimo_table::Batch;

    use super::*;
    use crate::environment::disk::WatchedDisk;
    use crate::environment::failure::{Failure, Part};

    /// Two banks and a transfer of 5 from p1 to p2, with an outcome chosen by the test.
    struct Case {
        plan: Plan,
        notes: Notes,
        ledger: Ledger,
        decided: DecisionObserver,
        machines: BTreeMap<String, Machine>,
        transaction: TransactionId,
    }

    impl Case {
        fn new() -> Self {
            let mut plan = Plan::of(1);
            (plan.participants, plan.accounts, plan.balance) = (2, 1, 100);
            let notes = Notes::new(false);
            // A single node, whose disk holds all durable records.
            let log = WatchedDisk::new(Failure::new(&notes, &"c1".into(), Part::Journal));
            let transaction = TransactionId::new(Timestamp::from_unix_ms(EPOCH.as_millis() as u64), 1);
            let file = log.create("log").unwrap();
            file.write_at(&transaction.as_u128().to_be_bytes(), 0).unwrap();
            file.sync_data().unwrap();
            let decided = DecisionObserver::new(notes.clone(), plan.window, [log], BTreeMap::new());
            let ledger = Ledger::new(decided.clone());
            let change = |host: &str, by| (named(host), Changes(BTreeMap::from([(0, by)])));
            let branches = BTreeMap::from([change("p1", -5), change("p2", 5)]);
            ledger.submit("i1", transaction, &branches);
            let machine = |host: &str| {
                let store = AccountStore::new(1, 100).unwrap();
                (host.to_owned(), Machine::new(1, host, Some(store), &notes))
            };
            Self {
                plan,
                machines: BTreeMap::from([machine("p1"), machine("p2")]),
                notes,
                ledger,
                decided,
                transaction,
            }
        }

        fn decide(&mut self, decision: Decision) -> &mut Self {
            self.decided.insert_decision(self.transaction, decision);
            self
        }

        fn apply_effect(&mut self, host: &str, balance: i64) -> &mut Self {
            let mut batch = Batch::new();
            batch.put("account/0", balance.to_string());
            batch.put(format!("applied/{}", self.transaction), "");
            let store = self.machines[host].store.as_ref().unwrap();
            store.table.apply(batch).unwrap();
            self
        }

        fn report(&mut self, answer: Answer) -> &mut Self {
            self.ledger.answer("i1", self.transaction, answer);
            self
        }

        /// The kinds of the violations found.
        fn violation_kinds(&self) -> Vec<String> {
            let checker = RunChecker {
                plan: &self.plan,
                notes: &self.notes,
                ledger: &self.ledger,
                decided: &self.decided,
                machines: &self.machines,
            };
            checker.check();
            let violations = self.notes.violations();
            violations.into_iter().map(|violation| violation.kind).collect()
        }
    }

    fn abort() -> Decision {
        Decision::Abort(AbortReason::Requested)
    }

    #[test]
    fn effects_that_match_the_outcome_and_the_decision_pass() {
        let mut case = Case::new();
        case.decide(Decision::Commit)
            .apply_effect("p1", 95)
            .apply_effect("p2", 105);
        assert_eq!(
            case.report(Answer::Committed).violation_kinds(),
            Vec::<String>::new()
        );
        let mut case = Case::new();
        case.decide(abort()).report(Answer::Aborted("no".to_owned()));
        assert_eq!(case.violation_kinds(), Vec::<String>::new());
        // The outcome is unknown, so both commit and abort are valid.
        let mut case = Case::new();
        assert_eq!(
            case.report(Answer::Unknown("late".to_owned())).violation_kinds(),
            Vec::<String>::new()
        );
    }

    #[test]
    fn a_partial_commit_is_found() {
        let mut case = Case::new();
        case.decide(Decision::Commit).apply_effect("p1", 95);
        assert_eq!(case.violation_kinds(), ["half_committed", "money_not_conserved"]);
    }

    #[test]
    fn a_lost_commit_is_found() {
        let mut case = Case::new();
        case.decide(Decision::Commit).report(Answer::Committed);
        assert_eq!(
            case.violation_kinds(),
            ["lost_commit", "decision_and_effect_differ"]
        );
    }

    #[test]
    fn an_effect_of_a_reported_abort_is_found() {
        let mut case = Case::new();
        case.decide(abort()).report(Answer::Aborted("no".to_owned()));
        case.apply_effect("p1", 95).apply_effect("p2", 105);
        assert_eq!(
            case.violation_kinds(),
            ["aborted_with_effect", "decision_and_effect_differ"]
        );
    }

    #[test]
    fn a_duplicate_effect_is_reported() {
        let mut case = Case::new();
        case.decide(Decision::Commit)
            .apply_effect("p1", 90)
            .apply_effect("p2", 105);
        assert_eq!(case.violation_kinds(), ["wrong_balance", "money_not_conserved"]);
    }

    #[test]
    fn two_answers_are_found() {
        let mut case = Case::new();
        case.decide(Decision::Commit)
            .apply_effect("p1", 95)
            .apply_effect("p2", 105);
        case.report(Answer::Committed)
            .report(Answer::Aborted("no".to_owned()));
        assert_eq!(
            case.violation_kinds(),
            ["received_before_decided", "two_answers", "aborted_with_effect"]
        );
    }

    #[test]
    fn an_effect_of_a_refused_request_is_reported() {
        let mut case = Case::new();
        case.decide(Decision::Commit)
            .apply_effect("p1", 95)
            .apply_effect("p2", 105);
        case.report(Answer::Refused("BUSY".to_owned()));
        assert_eq!(case.violation_kinds(), ["refused_with_effect"]);
    }
}
