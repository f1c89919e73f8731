//! The names of the banks and their accounts, and amounts of money.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;
use unanimo_client::ParticipantId;

/// One of the two banks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BankName {
    /// Accounts `north-…`, participant `bank-north`.
    North,
    /// Accounts `south-…`, participant `bank-south`.
    South,
}

impl BankName {
    /// Both banks.
    pub const ALL: [Self; 2] = [Self::North, Self::South];

    /// The prefix of the bank's account names.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::North => "north",
            Self::South => "south",
        }
    }

    /// The bank's participant id.
    pub fn participant(self) -> ParticipantId {
        match ParticipantId::new(&format!("bank-{}", self.as_str())) {
            Ok(participant) => participant,
            Err(error) => unreachable!("both bank names are valid: {error}"),
        }
    }
}

impl fmt::Display for BankName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bank-{}", self.as_str())
    }
}

impl FromStr for BankName {
    type Err = AccountError;

    fn from_str(name: &str) -> Result<Self, AccountError> {
        let named = |bank: &Self| bank.as_str() == name;
        Self::ALL.into_iter().find(named).ok_or(AccountError::NoSuchBank)
    }
}

/// Names an account, such as `north-000123`: the bank, and the account number at that bank. The account need
/// not be open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AccountId {
    bank: BankName,
    number: u32,
}

impl AccountId {
    const DIGITS: usize = 6;
    /// Exclusive upper limit of account numbers.
    pub const NUMBERS: u32 = 1_000_000;

    /// The account of this number.
    ///
    /// # Panics
    ///
    /// If the number has more than six digits.
    pub const fn new(bank: BankName, number: u32) -> Self {
        assert!(number < Self::NUMBERS, "an account number has six digits");
        Self { bank, number }
    }

    /// The bank of this account.
    pub fn bank(self) -> BankName {
        self.bank
    }

    /// The account's number at its bank.
    pub fn number(self) -> u32 {
        self.number
    }

    /// The name, such as `north-000123`. Each branch needs it several times, and `format!` is several times
    /// slower.
    pub(crate) fn name(self) -> String {
        let mut name = String::with_capacity("north-000123".len());
        name.push_str(self.bank.as_str());
        name.push('-');
        for unit in [100_000, 10_000, 1_000, 100, 10, 1] {
            name.push(char::from(b'0' + (self.number / unit % 10) as u8));
        }
        name
    }
}

impl fmt::Display for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}

/// The text is not an account's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum AccountError {
    /// The text does not begin with the name of a bank.
    #[error("names no bank; there are north and south")]
    NoSuchBank,
    /// The text is not a bank, a hyphen and six digits.
    #[error("is not an account; write it like north-000123")]
    NotAnAccount,
}

impl FromStr for AccountId {
    type Err = AccountError;

    fn from_str(text: &str) -> Result<Self, AccountError> {
        let (bank, number) = text.split_once('-').ok_or(AccountError::NotAnAccount)?;
        let bank = bank.parse()?;
        if number.len() != Self::DIGITS || !number.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(AccountError::NotAnAccount);
        }
        let number = number.parse().map_err(|_| AccountError::NotAnAccount)?;
        Ok(Self { bank, number })
    }
}

/// An amount of money in cents, at most [`Cents::MAX`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cents(u64);

impl Cents {
    /// Zero.
    pub const ZERO: Self = Self(0);
    /// The largest amount and the largest balance. It fits into a signed 64-bit integer, for languages
    /// without unsigned ones.
    pub const MAX: Self = Self(i64::MAX as u64);

    /// The amount of this many cents, or None above [`Cents::MAX`].
    pub const fn new(cents: u64) -> Option<Self> {
        if cents <= Self::MAX.0 {
            Some(Self(cents))
        } else {
            None
        }
    }

    /// The number of cents.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// The sum, or None above [`Cents::MAX`].
    pub fn checked_add(self, other: Self) -> Option<Self> {
        self.0.checked_add(other.0).and_then(Self::new)
    }

    /// The difference, or None below zero.
    pub fn checked_sub(self, other: Self) -> Option<Self> {
        self.0.checked_sub(other.0).map(Self)
    }
}

impl fmt::Display for Cents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:02}", self.0 / 100, self.0 % 100)
    }
}

/// How many accounts each bank opens: `north-000000` to `north-000999`, and the same in the south.
pub const ACCOUNTS_PER_BANK: u32 = 1000;

/// The opening balance of every account. Low enough that some accounts run out of money in a long sample.
const OPENING_BALANCE: Cents = Cents(100_000);

/// The accounts that a bank opens, with their balances, sorted by name.
pub fn opening_balances(bank: BankName) -> impl Iterator<Item = (AccountId, Cents)> {
    (0..ACCOUNTS_PER_BANK).map(move |number| (AccountId::new(bank, number), OPENING_BALANCE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_print_and_parse() {
        let account: AccountId = "south-000456".parse().unwrap();
        assert_eq!(account, AccountId::new(BankName::South, 456));
        assert_eq!(account.to_string(), "south-000456");
        assert_eq!(account.bank().participant().as_str(), "bank-south");
    }

    #[test]
    fn malformed_account_names_are_refused_with_the_reason() {
        for text in ["west-000001", "-000001", "North-000001", "bank-north-000001"] {
            assert_eq!(
                text.parse::<AccountId>(),
                Err(AccountError::NoSuchBank),
                "{text:?}"
            );
        }
        for text in [
            "",
            "north",
            "north-1",
            "north-0000001",
            "north-00000x",
            "north-+00001",
            "north-",
            "north--00001",
        ] {
            assert_eq!(
                text.parse::<AccountId>(),
                Err(AccountError::NotAnAccount),
                "{text:?}"
            );
        }
    }

    #[test]
    fn accounts_sort_by_name() {
        let mut accounts: Vec<AccountId> = BankName::ALL
            .into_iter()
            .rev()
            .flat_map(|bank| opening_balances(bank).map(|(account, _)| account))
            .collect();
        accounts.sort();
        assert!(accounts.is_sorted_by_key(AccountId::to_string));
        assert!(accounts.contains(&AccountId::new(BankName::South, 0)));
    }

    #[test]
    fn sums_and_differences_stay_in_range() {
        let one = Cents(1);
        assert_eq!(Cents::MAX.checked_add(one), None);
        assert_eq!(Cents::MAX.checked_add(Cents::ZERO), Some(Cents::MAX));
        assert_eq!(Cents::ZERO.checked_sub(one), None);
        assert_eq!(Cents::MAX.checked_sub(Cents::MAX), Some(Cents::ZERO));
    }
}
