//! V7: databases lose no promise. If an administrator rolls back a prepared transaction by hand, the
//! participant reports the loss and does not acknowledge the commit.

use std::collections::BTreeSet;

use crate::checker::quiet::is_one_of;
use crate::checker::{Case, Checker, Findings};
use crate::history::Tx;
use crate::nemesis::Response;

pub(crate) struct LostPromises;

impl Checker for LostPromises {
    fn name(&self) -> &'static str {
        "lost-promises"
    }

    fn checks(&self) -> &'static str {
        "V7: a database loses only what was rolled back by hand, and that is reported and not acknowledged"
    }

    fn applies(&self, case: &Case<'_>) -> bool {
        !case.evidence.lost_promises.is_empty()
            || case.faults.iter().any(|fault| is_one_of(fault, &["rollback"]))
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let mut by_hand = BTreeSet::new();
        for fault in case.faults.iter().filter(|fault| is_one_of(fault, &["rollback"])) {
            let Some(evidence) = &fault.evidence else {
                findings.miss(format!("whether {} happened", fault.fault));
                continue;
            };
            by_hand.extend(Tx::all_in(evidence));
            match fault.response {
                Some(Response::Settled) => {}
                Some(Response::Accepted) => findings.violate("loss_accepted", evidence, None),
                _ => findings.violate("loss_not_settled", evidence, None),
            }
        }
        let mut reported = BTreeSet::new();
        for lost in &case.evidence.lost_promises {
            let named: BTreeSet<Tx> = Tx::all_in(&lost.line).collect();
            if named.is_disjoint(&by_hand) {
                findings.violate("promise_lost", format!("{}: {}", lost.member, lost.line), None);
            }
            reported.extend(named);
        }
        findings.count("rolled back by hand", by_hand.len() as u64);
        for transaction in by_hand.difference(&reported) {
            let what = format!("{transaction} was rolled back by hand, but no log reports the loss");
            findings.violate("loss_not_reported", what, None);
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::synthetic_run::{SyntheticRun, tx};
    use crate::evidence::LogLine;

    fn log_loss(run: &mut SyntheticRun, transaction: Tx) {
        run.evidence.lost_promises.push(LogLine {
            member: "p1".to_owned(),
            line: format!("ERROR a branch is set aside transaction={transaction} error=lost"),
        });
    }

    fn rolled_back(transaction: Tx, response: Response) -> SyntheticRun {
        let mut run = SyntheticRun::with_transfers();
        let evidence = format!("p1 has lost {transaction}.");
        run.fault_with_response("database-rollback", 0, response, &evidence);
        run
    }

    #[test]
    fn a_manual_rollback_must_be_reported() {
        let mut run = rolled_back(tx(7), Response::Settled);
        run.assert(&LostPromises, &["loss_not_reported"]);
        log_loss(&mut run, tx(7));
        run.assert(&LostPromises, &[]);
    }

    #[test]
    fn any_other_loss_is_found() {
        let mut run = rolled_back(tx(7), Response::Settled);
        log_loss(&mut run, tx(7));
        log_loss(&mut run, tx(8));
        run.assert(&LostPromises, &["promise_lost"]);
    }

    #[test]
    fn a_reported_loss_that_cannot_be_settled_is_found() {
        let mut run = rolled_back(tx(7), Response::NotSettled);
        log_loss(&mut run, tx(7));
        run.assert(&LostPromises, &["loss_not_settled"]);
    }

    #[test]
    fn an_acknowledged_loss_is_found() {
        let mut run = rolled_back(tx(7), Response::Accepted);
        log_loss(&mut run, tx(7));
        run.assert(&LostPromises, &["loss_accepted"]);
    }
}
