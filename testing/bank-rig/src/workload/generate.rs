//! Generates realistic transfers between two banks from a seed.

use std::io::{self, Write};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use reference_bank::transfer::Transfer;
use reference_bank::{ACCOUNTS_PER_BANK, AccountId, BankName, Cents};

use crate::input::HEADER;

/// The bundled sample: `generate --transfers 12000 --seed 1`.
pub const SAMPLE: &str = include_str!("../../../../examples/bank-transfer/data/transfers.csv");
/// The sample's name in errors.
pub const SAMPLE_NAME: &str = "data/transfers.csv (the sample)";

/// The hot account: 8% of the sample's transfers debit or credit it.
const HOT_ACCOUNT: AccountId = AccountId::new(BankName::South, 0);

/// An amount in cents that exceeds the sum of all balances: 2,000 accounts with 1000.00 each.
const BEYOND_ANY_BALANCE: u64 = 500_000_000;

/// Generates transfers; deterministic for a seed.
///
/// The distribution is skewed: a few accounts are busy, one hot account is in 8% of the transfers, and 25%
/// stay within a bank. About 3% have to be refused, for an unknown account or an excessive amount. More are
/// refused once busy accounts run out of money.
pub fn generate(transfers: usize, seed: u64) -> Vec<Transfer> {
    Generator::new(seed).take(transfers).collect()
}

/// An endless, deterministic sequence of transfers.
#[derive(Debug)]
pub struct Generator {
    random: StdRng,
    index: u64,
}

impl Generator {
    /// The same seed gives the same transfers.
    pub fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            index: 0,
        }
    }
}

impl Iterator for Generator {
    type Item = Transfer;

    fn next(&mut self) -> Option<Transfer> {
        let made = transfer(self.index, &mut self.random);
        self.index += 1;
        Some(made)
    }
}

/// Writes transfers as a CSV file that [`read`](crate::input::read) takes.
pub fn write(transfers: &[Transfer], mut output: impl Write) -> io::Result<()> {
    writeln!(output, "{}", HEADER.join(","))?;
    for Transfer {
        from,
        to,
        amount,
        key,
        ..
    } in transfers
    {
        writeln!(output, "{from},{to},{amount},{key}")?;
    }
    output.flush()
}

fn transfer(index: u64, random: &mut StdRng) -> Transfer {
    let from_bank = if random.random_bool(0.5) {
        BankName::North
    } else {
        BankName::South
    };
    let to_bank = match (from_bank, random.random_bool(0.25)) {
        (bank, true) => bank,
        (BankName::North, false) => BankName::South,
        (BankName::South, false) => BankName::North,
    };
    let mut from = busy_account(from_bank, random);
    let mut to = busy_account(to_bank, random);
    match random.random_range(0..1000) {
        0..40 => to = HOT_ACCOUNT,
        40..50 => from = HOT_ACCOUNT,
        50..55 => to = unknown_account(to_bank, random),
        55..60 => from = unknown_account(from_bank, random),
        _ => {}
    }
    while to == from {
        to = busy_account(to_bank, random);
    }
    let cents = match random.random_range(0..1000) {
        0..20 => BEYOND_ANY_BALANCE + random.random_range(0..100_000),
        // About half of the amounts are round.
        20..500 => random.random_range(1..=16) * 500,
        _ => random.random_range(1..=12_000),
    };
    let Some(amount) = Cents::new(cents) else {
        unreachable!("{cents} cents are far below the largest amount")
    };
    // The header is row 1.
    Transfer {
        row: index + 2,
        from,
        to,
        amount,
        key: format!("t-{:06}", index + 1),
    }
}

/// An open account; low numbers are more frequent.
fn busy_account(bank: BankName, random: &mut StdRng) -> AccountId {
    let fraction = random.random_range(0.0..1.0_f64).powi(2);
    AccountId::new(bank, (fraction * f64::from(ACCOUNTS_PER_BANK)) as u32)
}

/// An account that was never opened.
fn unknown_account(bank: BankName, random: &mut StdRng) -> AccountId {
    AccountId::new(bank, random.random_range(ACCOUNTS_PER_BANK..AccountId::NUMBERS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input;

    #[test]
    fn the_sample_matches_the_generator() {
        let mut made = Vec::new();
        write(&generate(12_000, 1), &mut made).unwrap();
        assert!(
            made == SAMPLE.as_bytes(),
            "the sample is stale; regenerate it: bank-transfer generate --transfers 12000 --seed 1"
        );
    }

    #[test]
    fn the_sample_is_valid_and_covers_every_kind_of_transfer() {
        let transfers = input::read(SAMPLE.as_bytes(), SAMPLE_NAME).unwrap();
        assert_eq!(transfers, generate(12_000, 1));
        let count =
            |what: &dyn Fn(&Transfer) -> bool| transfers.iter().filter(|transfer| what(transfer)).count();
        let unopened = |account: AccountId| account >= AccountId::new(account.bank(), ACCOUNTS_PER_BANK);
        assert!(!unopened(HOT_ACCOUNT));
        let cases = [
            (
                "within a bank",
                count(&|t| t.from.bank() == t.to.bank()),
                2700..3400,
            ),
            (
                "hot",
                count(&|t| t.from == HOT_ACCOUNT || t.to == HOT_ACCOUNT),
                500..1000,
            ),
            (
                "unknown accounts",
                count(&|t| unopened(t.from) || unopened(t.to)),
                80..160,
            ),
            (
                "beyond the balance",
                count(&|t| t.amount.get() >= BEYOND_ANY_BALANCE),
                180..300,
            ),
        ];
        for (what, count, range) in cases {
            assert!(range.contains(&count), "{what}: {count}");
        }
    }

    #[test]
    fn seeds_give_different_transfers() {
        assert_eq!(generate(50, 7), generate(50, 7));
        assert_ne!(generate(50, 7), generate(50, 8));
        assert_eq!(generate(50, 7)[..20], generate(20, 7));
    }
}
