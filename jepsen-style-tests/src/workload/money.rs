//! Common parts of the workloads that transfer money. Every transaction adds up to zero, so the total is
//! constant.

use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::cluster::Layout;
use crate::history::{Action, Call, Step, Style};

/// Accounts at each participant.
pub(super) const ACCOUNTS: u64 = 32;
/// The opening balance of each account.
pub(super) const OPENING: i64 = 100;
/// Maximum amount of a transfer.
const MAX_AMOUNT: i64 = 5;
/// An amount above every balance.
const TOO_MUCH: i64 = 1_000_000;

/// All accounts, by participant.
pub(super) fn accounts(layout: Layout) -> impl Iterator<Item = (String, String)> {
    let names = layout.names();
    names
        .into_iter()
        .flat_map(|name| (0..ACCOUNTS).map(move |number| (name.clone(), account(number))))
}

pub(super) fn account(number: u64) -> String {
    format!("account-{number}")
}

pub(super) fn opening(layout: Layout) -> Vec<Step> {
    accounts(layout)
        .map(|(participant, cell)| add(&participant, &cell, OPENING))
        .collect()
}

/// An amount that most balances cover.
pub(super) fn amount(random: &mut StdRng) -> i64 {
    random.random_range(1..=MAX_AMOUNT)
}

/// An amount that no balance covers: the payer's participant votes No.
pub(super) fn too_much(random: &mut StdRng) -> i64 {
    TOO_MUCH + amount(random)
}

/// A transfer of this amount from the first account to each of the others.
pub(super) fn transfer(accounts: &[(String, String)], amount: i64) -> Vec<Step> {
    let others = accounts.len() as i64 - 1;
    let steps = accounts.iter().enumerate().map(|(index, (participant, cell))| {
        let delta = if index == 0 { -amount * others } else { amount };
        add(participant, cell, delta)
    });
    steps.collect()
}

/// Adds to a cell, which must not become negative.
pub(super) fn add(participant: &str, cell: &str, delta: i64) -> Step {
    Step {
        participant: participant.to_owned(),
        cell: cell.to_owned(),
        action: Action::Add { delta, floor: 0 },
    }
}

pub(super) fn read((participant, cell): (String, String)) -> Step {
    Step {
        participant,
        cell,
        action: Action::read(),
    }
}

/// A transaction whose id is generated at its execution.
pub(super) fn transact(style: Style, steps: Vec<Step>) -> Call {
    Call::Transact {
        transaction: None,
        style,
        key: None,
        steps,
    }
}
