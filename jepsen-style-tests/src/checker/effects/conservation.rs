//! V11: money is neither created nor destroyed. Every committed read of all accounts has the opening total,
//! and no account is below its floor.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::transactions::{LikelyOutcome, Transactions, is_read};
use crate::checker::{Case, Checker, Findings, needs};
use crate::history::{Action, Call, Kind, Step};

pub(crate) struct Conservation;

/// Participant and cell.
type Account<'a> = (&'a str, &'a str);

impl Checker for Conservation {
    fn name(&self) -> &'static str {
        "conservation"
    }

    fn checks(&self) -> &'static str {
        "V11: every committed audit and the final state have the opening total; no account is below its floor"
    }

    /// Applies if the run has an opening balance and the amounts of every transaction sum to zero.
    fn applies(&self, case: &Case<'_>) -> bool {
        let adds = |step: &Step| matches!(step.action, Action::Add { .. });
        let moves = |call: &Call| {
            let mut deltas = call.steps().iter().filter_map(delta);
            deltas.try_fold(0_i64, |sum, delta| sum.checked_add(delta)) == Some(0)
        };
        case.evidence.opening.iter().any(adds) && case.history.events.iter().all(|event| moves(&event.call))
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let opening = &case.evidence.opening;
        let accounts: BTreeSet<Account<'_>> = opening
            .iter()
            .filter(|step| delta(step).is_some())
            .map(account)
            .collect();
        let total = sum(opening.iter().filter_map(delta));
        let floors = floors(case);
        let (mut asked, mut committed_audits) = (0, 0);
        for (tx, transaction) in &Transactions::of(case).known {
            for attempt in &transaction.attempts {
                let steps = attempt.call().steps();
                let asks: BTreeSet<Account<'_>> =
                    steps.iter().filter(|step| is_read(step)).map(account).collect();
                let is_audit = !accounts.is_empty() && asks.is_superset(&accounts);
                asked += u64::from(is_audit);
                if attempt.kind() != Kind::Ok || transaction.outcome() != LikelyOutcome::Committed {
                    continue;
                }
                let read: BTreeMap<Account<'_>, i64> = steps.iter().filter_map(number_read).collect();
                let source = format!("{tx}");
                check_floors(&source, &read, &floors, Some(attempt.line()), &mut findings);
                if is_audit && accounts.iter().all(|account| read.contains_key(account)) {
                    committed_audits += 1;
                    compare(
                        &source,
                        total,
                        accounts.iter().map(|account| read[account]),
                        Some(attempt.line()),
                        &mut findings,
                    );
                }
            }
        }
        findings.count("audits", committed_audits);
        if asked > 0 && committed_audits == 0 {
            findings.miss(format!("none of {asked} audits committed"));
        }
        check_final_state(case, &accounts, total, &floors, &mut findings);
        needs::nonzero_count(&mut findings, "accounts");
        findings
    }
}

/// Checks the final total and floors.
fn check_final_state(
    case: &Case<'_>,
    accounts: &BTreeSet<Account<'_>>,
    total: i128,
    floors: &BTreeMap<Account<'_>, i64>,
    findings: &mut Findings,
) {
    let participants = needs::participants(case, findings);
    let mut found: BTreeMap<Account<'_>, i64> = BTreeMap::new();
    for (name, participant) in &participants {
        for (cell, evidence) in &participant.cells {
            found.insert((name, cell), evidence.number);
        }
    }
    findings.count("accounts", found.len() as u64);
    check_floors("the end", &found, floors, None, findings);
    let here: BTreeSet<&str> = participants.iter().map(|(name, _)| name.as_str()).collect();
    if accounts.iter().all(|(participant, _)| here.contains(participant)) {
        // Sums all cells, not only the opening accounts, so that money in an unknown account is counted too.
        compare("the end", total, found.into_values(), None, findings);
    }
}

fn compare(
    source: &str,
    total: i128,
    numbers: impl Iterator<Item = i64>,
    line: Option<u64>,
    findings: &mut Findings,
) {
    let found = sum(numbers);
    let kind = match found.cmp(&total) {
        std::cmp::Ordering::Equal => return,
        std::cmp::Ordering::Less => "money_lost",
        std::cmp::Ordering::Greater => "money_created",
    };
    findings.violate(kind, format!("{source}: {found} instead of {total}"), line);
}

fn check_floors(
    source: &str,
    read: &BTreeMap<Account<'_>, i64>,
    floors: &BTreeMap<Account<'_>, i64>,
    line: Option<u64>,
    findings: &mut Findings,
) {
    for (account, number) in read {
        if let Some(floor) = floors.get(account)
            && number < floor
        {
            let what = format!(
                "{source}: {}/{} has {number}, less than {floor}",
                account.0, account.1
            );
            findings.violate("below_floor", what, line);
        }
    }
}

/// The lowest floor ever requested for each account.
fn floors<'a>(case: &Case<'a>) -> BTreeMap<Account<'a>, i64> {
    let mut floors = BTreeMap::new();
    let calls = case.history.events.iter().flat_map(|event| event.call.steps());
    for step in case.evidence.opening.iter().chain(calls) {
        if let Action::Add { floor, .. } = step.action {
            let lowest = floors.entry(account(step)).or_insert(floor);
            *lowest = floor.min(*lowest);
        }
    }
    floors
}

fn account(step: &Step) -> Account<'_> {
    (&step.participant, &step.cell)
}

fn delta(step: &Step) -> Option<i64> {
    match step.action {
        Action::Add { delta, .. } => Some(delta),
        Action::Append(_) | Action::Read { .. } => None,
    }
}

fn number_read(step: &Step) -> Option<(Account<'_>, i64)> {
    match step.action {
        Action::Read {
            number: Some(number), ..
        } => Some((account(step), number)),
        Action::Read { number: None, .. } | Action::Add { .. } | Action::Append(_) => None,
    }
}

fn sum(numbers: impl Iterator<Item = i64>) -> i128 {
    numbers.map(i128::from).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, add, read_number, transfer, tx};

    fn audit(a: i64, b: i64) -> Vec<Step> {
        vec![read_number("p1", "a", a), read_number("p2", "b", b)]
    }

    #[test]
    fn transfers_pass() {
        let findings = SyntheticRun::with_transfers().assert(&Conservation, &[]);
        assert_eq!(findings.counted["audits"], 1);
        assert_eq!(findings.counted["accounts"], 2);
    }

    #[test]
    fn an_audit_with_half_a_transfer_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.commit(tx(8), audit(70, 125));
        run.assert(&Conservation, &["money_lost"]);
        let mut run = SyntheticRun::with_transfers();
        run.commit(tx(8), audit(75, 130));
        run.assert(&Conservation, &["money_created"]);
    }

    #[test]
    fn an_aborted_audit_may_have_read_anything() {
        let mut run = SyntheticRun::with_transfers();
        run.fail(Some(tx(8)), audit(1, 2), None);
        run.info(Some(tx(9)), audit(1, 2));
        run.assert(&Conservation, &[]);
    }

    #[test]
    fn missing_and_misplaced_money_in_the_final_state_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2").cells.get_mut("b").unwrap().number -= 1;
        run.assert(&Conservation, &["money_lost"]);
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2")
            .cells
            .entry("unheard-of".to_owned())
            .or_default()
            .number = 3;
        run.assert(&Conservation, &["money_created"]);
    }

    #[test]
    fn an_account_below_its_floor_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.commit(tx(8), vec![read_number("p1", "a", -1)]);
        run.assert(&Conservation, &["below_floor"]);
        let mut run = SyntheticRun::with_transfers();
        run.commit(tx(8), transfer(80));
        run.assert(&Conservation, &["below_floor"]);
    }

    #[test]
    fn without_a_committed_audit_the_verdict_is_unknown() {
        let mut run = SyntheticRun::new();
        run.fail(Some(tx(8)), audit(100, 100), None);
        assert_eq!(run.check(&Conservation).verdict, Verdict::Unknown);
    }

    #[test]
    fn conservation_applies_to_transfers() {
        let mut run = SyntheticRun::with_transfers();
        assert!(Conservation.applies(&run.case()));
        run.commit(tx(8), vec![add("p1", "a", 1)]);
        assert!(!Conservation.applies(&run.case()));
        run = SyntheticRun::with_transfers();
        run.evidence.opening.clear();
        assert!(!Conservation.applies(&run.case()));
    }
}
