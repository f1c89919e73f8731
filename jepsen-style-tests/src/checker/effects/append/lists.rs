//! The order of each list, as readers and its participant report it, and the writer of each value.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::Findings;
use crate::checker::transactions::{Attempt, DecisionKind, LikelyOutcome, Transaction, Transactions};
use crate::checker::{Case, needs};
use crate::history::{Action, Kind, Step, Tx};

/// A transaction that appends to lists or reads them.
pub(super) struct Txn<'a> {
    tx: Option<Tx>,
    pub(super) outcome: LikelyOutcome,
    /// The history line of its first request.
    pub(super) asked: u64,
    /// The line that reported its commit to a client.
    pub(super) reported: Option<u64>,
    /// The history line that a violation report cites for this transaction.
    pub(super) line: u64,
    /// Appended values by list, in order.
    appends: BTreeMap<u32, Vec<u64>>,
    pub(super) reads: Vec<Read<'a>>,
}

pub(super) struct Read<'a> {
    pub(super) list: u32,
    pub(super) values: &'a [u64],
    /// Length of the prefix before the transaction's own appends.
    pub(super) others: usize,
    /// Number of values that the transaction appended to this list before the read. The read has to include
    /// them.
    own_before: usize,
}

/// All transactions and all lists.
pub(super) struct Lists<'a> {
    pub(super) txns: Vec<Txn<'a>>,
    /// Participant and cell of each list.
    pub(super) names: Vec<(&'a str, &'a str)>,
    /// The final content of each list, where it is known.
    ends: Vec<Option<&'a [u64]>>,
    /// Every value of the final content, with its list.
    ended: BTreeSet<(u32, u64)>,
    /// The longest observed content of each list, which defines its order.
    pub(super) orders: Vec<&'a [u64]>,
    /// The transaction and list of each appended value.
    writers: BTreeMap<u64, (u32, u32)>,
    /// Values that were appended more than once. Their writer is ambiguous, so no dependency is derived from
    /// them.
    ambiguous: BTreeSet<u64>,
}

impl<'a> Lists<'a> {
    /// Builds the transactions and lists from the history and the evidence.
    pub(super) fn of(case: &Case<'a>, findings: &mut Findings) -> Self {
        let mut numbers = BTreeMap::new();
        let mut lists = Self {
            txns: Vec::new(),
            names: Vec::new(),
            ends: Vec::new(),
            ended: BTreeSet::new(),
            orders: Vec::new(),
            writers: BTreeMap::new(),
            ambiguous: BTreeSet::new(),
        };
        let transactions = Transactions::of(case);
        let opening = Txn::new(
            None,
            LikelyOutcome::Committed,
            0,
            &[&case.evidence.opening],
            &mut |step| lists.names.number(step, &mut numbers),
        );
        lists.txns.push(opening);
        for (tx, transaction) in &transactions.known {
            if let Some(txn) = of_known(*tx, transaction, &mut |step| {
                lists.names.number(step, &mut numbers)
            }) {
                lists.txns.push(txn);
            }
        }
        for attempt in &transactions.unnamed {
            let outcome = if attempt.kind() == Kind::Fail {
                LikelyOutcome::Aborted
            } else {
                LikelyOutcome::Unknown
            };
            let steps = attempt.call().steps();
            let mut txn = Txn::new(None, outcome, attempt.invoked.index, &[steps], &mut |step| {
                lists.names.number(step, &mut numbers)
            });
            txn.line = attempt.line();
            lists.txns.push(txn);
        }
        lists.find_writers();
        lists.find_ends(case, findings);
        lists.find_orders();
        // A transaction whose appends were observed has committed, even if its client received no outcome, so
        // its reads count too.
        lists.commit_observed_transactions();
        lists.find_orders();
        lists
    }

    fn find_writers(&mut self) {
        for (number, txn) in self.txns.iter().enumerate() {
            for (list, values) in &txn.appends {
                for value in values {
                    if self.writers.insert(*value, (number as u32, *list)).is_some() {
                        self.ambiguous.insert(*value);
                    }
                }
            }
        }
    }

    fn find_ends(&mut self, case: &Case<'a>, findings: &mut Findings) {
        needs::participants(case, findings);
        let end = |(participant, cell): &(&str, &str)| {
            let found = case
                .evidence
                .participants
                .get(*participant)
                .filter(|found| found.answered)?;
            Some(found.cells.get(*cell).map_or(&[][..], |cell| &cell.list))
        };
        self.ends = self.names.iter().map(end).collect();
        for (list, end) in self.ends.iter().enumerate() {
            let values = end.unwrap_or_default().iter();
            self.ended.extend(values.map(|value| (list as u32, *value)));
        }
    }

    fn find_orders(&mut self) {
        let mut orders: Vec<&'a [u64]> = self.ends.iter().map(|end| end.unwrap_or_default()).collect();
        for txn in self
            .txns
            .iter()
            .filter(|txn| txn.outcome == LikelyOutcome::Committed)
        {
            for read in &txn.reads {
                let order = &mut orders[read.list as usize];
                if read.values.len() > order.len() {
                    *order = read.values;
                }
            }
        }
        self.orders = orders;
    }

    fn commit_observed_transactions(&mut self) {
        for (list, order) in self.orders.iter().enumerate() {
            for value in *order {
                if let Some((writer, appended_to)) = self.writers.get(value)
                    && *appended_to == list as u32
                    && !self.ambiguous.contains(value)
                {
                    let txn = &mut self.txns[*writer as usize];
                    if txn.outcome == LikelyOutcome::Unknown {
                        txn.outcome = LikelyOutcome::Committed;
                    }
                }
            }
        }
    }

    /// The transaction that appended this value to this list.
    pub(super) fn writer(&self, list: u32, value: u64) -> Option<u32> {
        let (writer, appended_to) = self.writers.get(&value)?;
        (*appended_to == list && !self.ambiguous.contains(&value)).then_some(*writer)
    }

    /// Whether a transaction appended another value to the list after this one.
    pub(super) fn is_intermediate(&self, writer: u32, list: u32, value: u64) -> bool {
        let values = self.txns[writer as usize].appends.get(&list);
        values.is_some_and(|values| values.contains(&value) && values.last() != Some(&value))
    }

    /// Reports violations that a single list shows.
    pub(super) fn judge(&self, findings: &mut Findings) {
        if !self.ambiguous.is_empty() {
            let some: Vec<_> = self.ambiguous.iter().take(5).collect();
            findings.miss(format!(
                "the writers of {} values that were appended more than once: {some:?}",
                self.ambiguous.len()
            ));
        }
        for (list, order) in self.orders.iter().enumerate() {
            findings.count("lists", 1);
            findings.count("values", order.len() as u64);
            self.judge_order(list as u32, order, findings);
        }
        for txn in self
            .txns
            .iter()
            .filter(|txn| txn.outcome == LikelyOutcome::Committed)
        {
            findings.count("committed", u64::from(txn.tx.is_some()));
            for read in &txn.reads {
                findings.count("reads", 1);
                self.judge_read(txn, read, findings);
            }
            self.judge_own(txn, findings);
            self.judge_appends(txn, findings);
        }
    }

    fn judge_order(&self, list: u32, order: &[u64], findings: &mut Findings) {
        let name = self.name(list);
        let mut known = BTreeSet::new();
        for value in order {
            if !known.insert(value) {
                findings.violate(
                    "duplicate_append",
                    format!("{name} has {value} twice: {order:?}"),
                    None,
                );
            }
            match self.writer(list, *value) {
                Some(writer) if self.txns[writer as usize].outcome == LikelyOutcome::Aborted => {
                    let txn = &self.txns[writer as usize];
                    let what = format!("G1a: {name} has {value} of {txn}, which was aborted: {order:?}");
                    findings.violate("G1a_aborted_read", what, Some(txn.line));
                }
                Some(_) => {}
                None if self.ambiguous.contains(value) => {}
                None => findings.violate(
                    "value_from_nowhere",
                    format!("{name} has {value}, which was never appended to it"),
                    None,
                ),
            }
        }
        if let Some(end) = self.ends[list as usize]
            && !order.starts_with(end)
        {
            let what =
                format!("final value {end:?} of {name} is not a prefix of the observed order {order:?}");
            findings.violate("incompatible_order", what, None);
        }
    }

    fn judge_read(&self, txn: &Txn<'_>, read: &Read<'_>, findings: &mut Findings) {
        let (name, line) = (self.name(read.list), Some(txn.line));
        let order = self.orders[read.list as usize];
        if !order.starts_with(read.values) {
            let what = format!(
                "{txn} read {name} as {:?}, which is not a prefix of the observed order {order:?}",
                read.values
            );
            findings.violate("incompatible_order", what, line);
            // `judge_order` checked only the list's order for aborted values. A read that diverges from that
            // order needs its own check.
            for value in read.values {
                if let Some(writer) = self.writer(read.list, *value)
                    && self.txns[writer as usize].outcome == LikelyOutcome::Aborted
                {
                    let what = format!(
                        "G1a: {txn} read {value} in {name}, of {}, which was aborted",
                        self.txns[writer as usize]
                    );
                    findings.violate("G1a_aborted_read", what, line);
                }
            }
        }
        if let Some(last) = read.values[..read.others].last()
            && let Some(writer) = self.writer(read.list, *last)
            && self.is_intermediate(writer, read.list, *last)
        {
            let what = format!(
                "G1b: {txn} read {name} up to {last}, and {} appended more",
                self.txns[writer as usize]
            );
            findings.violate("G1b_intermediate_read", what, line);
        }
    }

    /// Checks internal consistency: a transaction reads its own appends, and its reads of other transactions'
    /// appends are repeatable.
    fn judge_own(&self, txn: &Txn<'_>, findings: &mut Findings) {
        let mut seen: BTreeMap<u32, &[u64]> = BTreeMap::new();
        let none = Vec::new();
        for read in &txn.reads {
            let own = txn.appends.get(&read.list).unwrap_or(&none);
            let (others, tail) = read.values.split_at(read.others);
            let name = self.name(read.list);
            if !own.starts_with(tail) || tail.len() < read.own_before {
                let what = format!(
                    "{txn} appended {own:?} to {name} and read it as {:?}",
                    read.values
                );
                findings.violate("internal", what, Some(txn.line));
            }
            if *seen.entry(read.list).or_insert(others) != others {
                findings.violate(
                    "internal",
                    format!("non-repeatable read of {name} in {txn}"),
                    Some(txn.line),
                );
            }
        }
    }

    fn judge_appends(&self, txn: &Txn<'_>, findings: &mut Findings) {
        for (list, values) in &txn.appends {
            let Some(end) = self.ends[*list as usize] else {
                continue;
            };
            for value in values {
                findings.count("appends", 1);
                if !self.ended.contains(&(*list, *value)) {
                    let what = format!(
                        "{txn} appended {value} to {}, whose final value is {end:?}",
                        self.name(*list)
                    );
                    findings.violate("lost_append", what, Some(txn.line));
                }
            }
        }
    }

    /// A list's name in violations.
    pub(super) fn name(&self, list: u32) -> String {
        let (participant, cell) = self.names[list as usize];
        format!("{participant}/{cell}")
    }
}

trait ListNumbering<'a> {
    fn number(&mut self, step: &'a Step, known: &mut BTreeMap<(&'a str, &'a str), u32>) -> u32;
}

impl<'a> ListNumbering<'a> for Vec<(&'a str, &'a str)> {
    fn number(&mut self, step: &'a Step, known: &mut BTreeMap<(&'a str, &'a str), u32>) -> u32 {
        let name = (step.participant.as_str(), step.cell.as_str());
        *known.entry(name).or_insert_with(|| {
            self.push(name);
            self.len() as u32 - 1
        })
    }
}

/// The transaction with this id; None if the history has no request for it.
fn of_known<'a>(
    tx: Tx,
    transaction: &Transaction<'a>,
    number: &mut dyn FnMut(&'a Step) -> u32,
) -> Option<Txn<'a>> {
    let first: &Attempt<'a> = transaction.attempts.first()?;
    let committed = |attempt: &&Attempt<'_>| matches!(attempt.decision(), Some((DecisionKind::Commit, _)));
    let answered = transaction.attempts.iter().find(committed);
    // If a request was reported as committed, only its steps count. Otherwise any distinct request under this
    // id may have run.
    let requests = match answered {
        Some(attempt) => vec![attempt.call().steps()],
        None => transaction.requests(),
    };
    let mut txn = Txn::new(
        Some(tx),
        transaction.outcome(),
        first.invoked.index,
        &requests,
        number,
    );
    txn.reported = transaction
        .reported(DecisionKind::Commit)
        .map(|event| event.index);
    txn.line = answered.unwrap_or(first).line();
    Some(txn)
}

impl<'a> Txn<'a> {
    fn new(
        tx: Option<Tx>,
        outcome: LikelyOutcome,
        asked: u64,
        requests: &[&'a [Step]],
        number: &mut dyn FnMut(&'a Step) -> u32,
    ) -> Self {
        let mut txn = Self {
            tx,
            outcome,
            asked,
            reported: None,
            line: asked,
            appends: BTreeMap::new(),
            reads: Vec::new(),
        };
        for step in requests.iter().copied().flatten() {
            match &step.action {
                Action::Append(value) => txn.appends.entry(number(step)).or_default().push(*value),
                Action::Read {
                    list: Some(values), ..
                } => {
                    let list = number(step);
                    let own_before = txn.appends.get(&list).map_or(0, Vec::len);
                    txn.reads.push(Read {
                        list,
                        values,
                        others: values.len(),
                        own_before,
                    });
                }
                Action::Read { list: None, .. } | Action::Add { .. } => {}
            }
        }
        for read in &mut txn.reads {
            let own = txn.appends.get(&read.list);
            let first_own = |value: &u64| own.is_some_and(|own| own.contains(value));
            read.others = read
                .values
                .iter()
                .position(first_own)
                .unwrap_or(read.values.len());
        }
        txn
    }
}

impl std::fmt::Display for Txn<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.tx {
            Some(tx) => write!(f, "{tx} (line {})", self.line),
            None => write!(f, "the transaction of line {}", self.line),
        }
    }
}
