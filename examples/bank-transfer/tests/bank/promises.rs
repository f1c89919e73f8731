//! Random sequences of events: every prepared operation is applied exactly once, or not at all.

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt as _;
use proptest::prelude::*;
use reference_bank::{Cents, Operation};
use unanimo_core::TransactionId;

use crate::world::{ACCOUNTS, CommitFuture, World, credit, debit, id, transfer, tx};

/// An event at the bank or its participant.
#[derive(Clone, Debug)]
enum Event {
    Prepare(Operation),
    /// Decides one of the prepared transactions.
    Decide {
        which: usize,
        commit: bool,
    },
    /// Redelivers a commit that is not acknowledged.
    Redeliver {
        which: usize,
    },
    Checkpoint,
    Crash {
        seed: u64,
    },
}

fn operation() -> impl Strategy<Value = Operation> {
    let amount = 1..60_u64;
    prop_oneof![
        (0..3_usize, amount.clone()).prop_map(|(account, amount)| debit(account, amount)),
        (0..3_usize, amount.clone()).prop_map(|(account, amount)| credit(account, amount)),
        (0..3_usize, 1..3_usize, amount).prop_map(|(from, by, amount)| transfer(
            from,
            (from + by) % 3,
            amount
        )),
    ]
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        6 => operation().prop_map(Event::Prepare),
        6 => (any::<usize>(), prop::bool::weighted(0.7)).prop_map(|(which, commit)| Event::Decide { which, commit }),
        1 => any::<usize>().prop_map(|which| Event::Redeliver { which }),
        2 => Just(Event::Checkpoint),
        1 => any::<u64>().prop_map(|seed| Event::Crash { seed }),
    ]
}

/// The participant's journal: prepared operations, and commits that are not acknowledged.
#[derive(Default)]
struct Journal {
    prepared: BTreeMap<usize, Operation>,
    committing: BTreeMap<usize, (Operation, Option<CommitFuture>)>,
    acknowledged: BTreeMap<usize, Operation>,
}

impl Journal {
    fn pick<T>(from: &BTreeMap<usize, T>, which: usize) -> Option<usize> {
        (!from.is_empty()).then(|| *from.keys().nth(which % from.len()).unwrap())
    }

    fn record_acknowledgements(&mut self) {
        for (number, (operation, mut waiting)) in std::mem::take(&mut self.committing) {
            match waiting
                .as_mut()
                .and_then(|committing| committing.as_mut().now_or_never())
            {
                Some(answer) => {
                    answer.unwrap();
                    self.acknowledged.insert(number, operation);
                }
                None => drop(self.committing.insert(number, (operation, waiting))),
            }
        }
    }
}

fn apply_event(world: World, journal: &mut Journal, number: usize, event: Event) -> World {
    let mut world = world;
    match event {
        Event::Prepare(operation) => {
            if world.prepare(number, operation).is_none() {
                journal.prepared.insert(number, operation);
            }
        }
        Event::Decide { which, commit } => {
            if let Some(number) = Journal::pick(&journal.prepared, which) {
                let operation = journal.prepared.remove(&number).unwrap();
                if commit {
                    let committing = world.start_commit(number, operation);
                    journal.committing.insert(number, (operation, Some(committing)));
                } else {
                    world.abort(number);
                }
            }
        }
        Event::Redeliver { which } => {
            if let Some(number) = Journal::pick(&journal.committing, which) {
                let operation = journal.committing[&number].0;
                let committing = world.start_commit(number, operation);
                journal.committing.insert(number, (operation, Some(committing)));
            }
        }
        Event::Checkpoint => {
            world.checkpoint();
            journal.record_acknowledgements();
        }
        Event::Crash { seed } => {
            world = world.crash(seed);
            for (&number, (operation, waiting)) in &mut journal.committing {
                *waiting = None;
                world.restore(number, *operation);
            }
            for (&number, &operation) in &journal.prepared {
                world.restore(number, operation);
            }
        }
    }
    world
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    /// For any sequence of prepares, decisions, redeliveries and crashes: every prepared operation can be
    /// applied, and the final balances count each committed transaction once.
    #[test]
    fn every_prepared_operation_is_applied_exactly_once(events in prop::collection::vec(event(), 1..80), last in any::<usize>()) {
        let opening = [50, 0, Cents::MAX.get() - 50];
        let mut world = World::new(opening);
        let mut journal = Journal::default();
        for (number, event) in events.into_iter().enumerate() {
            world = apply_event(world, &mut journal, number, event);
        }
        // Commits all prepared branches, and redelivers all unacknowledged commits, in random order.
        let mut rest: BTreeMap<usize, Operation> = std::mem::take(&mut journal.prepared);
        rest.extend(std::mem::take(&mut journal.committing).into_iter().map(|(number, (operation, _))| (number, operation)));
        while let Some(number) = Journal::pick(&rest, last) {
            let operation = rest.remove(&number).unwrap();
            let committing = world.start_commit(number, operation);
            journal.committing.insert(number, (operation, Some(committing)));
        }
        world.checkpoint();
        journal.record_acknowledgements();
        prop_assert!(journal.committing.is_empty());

        let mut expected = opening.map(i128::from);
        for operation in journal.acknowledged.values() {
            let amount = i128::from(operation.amount().get());
            for (index, account) in ACCOUNTS.into_iter().map(id).enumerate() {
                expected[index] -= if operation.debited() == Some(account) { amount } else { 0 };
                expected[index] += if operation.credited() == Some(account) { amount } else { 0 };
            }
        }
        let balances: Vec<i128> = world.balances().into_iter().map(i128::from).collect();
        prop_assert_eq!(balances, expected);
        let ledger: BTreeSet<TransactionId> = world.ledger().into_iter().collect();
        prop_assert_eq!(ledger, journal.acknowledged.keys().map(|&number| tx(number)).collect());
        // No holds remain.
        for (index, balance) in world.balances().into_iter().enumerate() {
            if balance > 0 {
                prop_assert_eq!(world.prepare(10_000 + index, debit(index, balance)), None);
            }
        }
    }
}
