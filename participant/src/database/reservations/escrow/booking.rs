//! The arithmetic of escrow, between the statement that locks the rows of a batch and the one that updates
//! them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Deserialize;
use serde_json::Value;
use unanimo_core::{Vote, abbreviate};

use super::{EscrowRefusal, EscrowTable};
use crate::TransactionId;
use crate::database::BoxError;
use crate::database::reservations::Member;
use crate::database::reservations::steps::{End, StoredFault};

/// Maximum debits and credits of one operation.
const MAX_ENTRIES: usize = 100;

/// Maximum characters of a key that a refusal or an error quotes.
const MAX_QUOTED_KEY: usize = 256;

/// A balance, its pending debits and its pending credits, or changes of these. Wider than any column, so that
/// no sum overflows.
pub type Amounts = [i128; 3];
const BALANCE: usize = 0;
const DEBITS: usize = 1;
const CREDITS: usize = 2;

/// Locked rows, by their keys as the database prints them.
pub type Balances = HashMap<String, Amounts>;

/// A row for the ledger.
pub struct LedgerRow {
    /// The committed transaction.
    pub transaction: TransactionId,
    /// The key of the balance.
    pub key: String,
    /// Negative for a debit.
    pub amount: i128,
}

/// The statements of a database on the service's table, within an SQL transaction.
pub trait BalanceRows: Send {
    /// Why a statement has failed.
    type Failure: From<StoredFault> + Send;

    /// Locks the rows with these keys, in the order of the key's index, and reads them.
    fn lock_balances(
        &mut self,
        table: &EscrowTable,
        keys: &BTreeSet<&str>,
    ) -> impl Future<Output = Result<Balances, Self::Failure>> + Send;

    /// Adds the changes to locked rows, and inserts the rows of the ledger.
    fn add_to_balances(
        &mut self,
        table: &EscrowTable,
        changes: &BTreeMap<&str, Amounts>,
        ledger: &[LedgerRow],
    ) -> impl Future<Output = Result<(), Self::Failure>> + Send;
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Operation {
    Debit(Arguments),
    Credit(Arguments),
    Entries(Vec<Side>),
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Side {
    Debit(Arguments),
    Credit(Arguments),
}

/// Takes any JSON, so that a wrong value is a refusal, and not an operation that another version may know.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Arguments {
    key: Value,
    amount: Value,
}

/// A debit or a credit whose key and amount are well-formed.
struct Entry {
    /// The key as the initiator has sent it.
    sent: Value,
    key: String,
    /// [`DEBITS`] or [`CREDITS`].
    side: usize,
    amount: i128,
}

fn quote(key: &Value) -> Value {
    match key {
        Value::String(text) => abbreviate(text, MAX_QUOTED_KEY).to_string().into(),
        Value::Number(_) => key.clone(),
        _ => Value::Null,
    }
}

impl EscrowTable {
    pub(in crate::database::reservations) fn check(operation: &[u8]) -> Result<(), BoxError> {
        Ok(serde_json::from_slice::<Operation>(operation).map(drop)?)
    }

    /// The entries of an operation that has passed [`check`](Self::check).
    fn entries(&self, member: &Member) -> Result<Vec<Entry>, EscrowRefusal> {
        let sides = match serde_json::from_slice(&member.operation) {
            Ok(Operation::Debit(arguments)) => vec![Side::Debit(arguments)],
            Ok(Operation::Credit(arguments)) => vec![Side::Credit(arguments)],
            Ok(Operation::Entries(sides)) => sides,
            Err(_) => Vec::new(),
        };
        if !(1..=MAX_ENTRIES).contains(&sides.len()) {
            return Err(EscrowRefusal::InvalidCount { limit: MAX_ENTRIES });
        }
        let read = |side| {
            let (side, Arguments { key: sent, amount }) = match side {
                Side::Debit(arguments) => (DEBITS, arguments),
                Side::Credit(arguments) => (CREDITS, arguments),
            };
            let Some(amount) = amount.as_i64().filter(|amount| *amount > 0) else {
                return Err(EscrowRefusal::InvalidAmount { key: quote(&sent) });
            };
            let Some(key) = self.key_text(&sent) else {
                return Err(EscrowRefusal::UnknownKey { key: quote(&sent) });
            };
            let amount = amount.into();
            Ok(Entry {
                sent,
                key,
                side,
                amount,
            })
        };
        sides.into_iter().map(read).collect()
    }

    /// Votes on each operation, in the order of the batch, and adds those with a Yes to the pending amounts.
    ///
    /// # Errors
    ///
    /// A statement has failed.
    pub async fn reserve<R: BalanceRows>(
        &self,
        rows: &mut R,
        batch: &[Member],
    ) -> Result<Vec<Vote>, R::Failure> {
        let operations: Vec<_> = batch.iter().map(|member| self.entries(member)).collect();
        let entries = operations.iter().flatten().flatten();
        let keys: BTreeSet<&str> = entries.map(|entry| entry.key.as_str()).collect();
        let mut balances = match keys.is_empty() {
            true => Balances::new(),
            false => rows.lock_balances(self, &keys).await?,
        };
        let (mut changes, mut votes) = (BTreeMap::<&str, Amounts>::new(), Vec::new());
        for operation in &operations {
            let entries = operation.as_ref().map_err(Clone::clone);
            match entries.and_then(|entries| self.admit(&mut balances, entries).map(|()| entries)) {
                Ok(entries) => {
                    for entry in entries {
                        changes.entry(&entry.key).or_default()[entry.side] += entry.amount;
                    }
                    votes.push(Vote::Yes);
                }
                Err(refusal) => votes.push(Vote::refuse(refusal)),
            }
        }
        if !changes.is_empty() {
            rows.add_to_balances(self, &changes, &[]).await?;
        }
        Ok(votes)
    }

    /// Adds all entries of an operation to the pending amounts, or none.
    fn admit(&self, balances: &mut Balances, entries: &[Entry]) -> Result<(), EscrowRefusal> {
        let mut changed = BTreeMap::new();
        for entry in entries {
            let Some(found) = balances.get(&entry.key) else {
                let key = quote(&entry.sent);
                return Err(EscrowRefusal::UnknownKey { key });
            };
            let row = changed.entry(&entry.key).or_insert(*found);
            row[entry.side] += entry.amount;
            self.check_bounds(row, entry)?;
        }
        balances.extend(changed.into_iter().map(|(key, row)| (key.clone(), row)));
        Ok(())
    }

    /// Checks the worst case for the entry's side: all pending amounts of that side are confirmed, and all of
    /// the other side are cancelled.
    fn check_bounds(&self, row: &Amounts, entry: &Entry) -> Result<(), EscrowRefusal> {
        let key = || quote(&entry.sent);
        let (minimum, maximum) = (self.escrow.minimum, self.escrow.maximum);
        let worst = match entry.side {
            DEBITS => row[BALANCE] - row[DEBITS],
            _ => row[BALANCE] + row[CREDITS],
        };
        if entry.side == DEBITS && worst < minimum.into() {
            return Err(EscrowRefusal::BelowMinimum { key: key() });
        }
        if entry.side == CREDITS && worst > maximum.into() && maximum < self.range.1 {
            return Err(EscrowRefusal::AboveMaximum { key: key() });
        }
        let fits = (self.range.0.into()..=self.range.1.into()).contains(&worst)
            && row[entry.side] <= self.max_pending.into()
            && entry.amount <= self.max_amount.into();
        match fits {
            true => Ok(()),
            false => Err(EscrowRefusal::Overflow { key: key() }),
        }
    }

    /// Takes the operations out of the pending amounts, and after a commit adds them to the balances.
    ///
    /// # Errors
    ///
    /// A statement has failed, or the row of a confirmed operation is gone.
    pub async fn end<R: BalanceRows>(
        &self,
        rows: &mut R,
        end: End,
        batch: &[Member],
    ) -> Result<(), R::Failure> {
        let operations: Result<Vec<_>, _> = batch.iter().map(|member| self.entries(member)).collect();
        let operations = operations.map_err(|refusal| {
            StoredFault::Unreadable(format!(
                "the reserved operation does not suit the table: {refusal:?}"
            ))
        })?;
        let keys = operations.iter().flatten().map(|entry| entry.key.as_str());
        let balances = rows.lock_balances(self, &keys.collect()).await?;
        let (mut changes, mut ledger) = (BTreeMap::<&str, Amounts>::new(), Vec::new());
        for (member, entries) in batch.iter().zip(&operations) {
            for entry in entries {
                match (balances.contains_key(&entry.key), end) {
                    (true, _) => {}
                    (false, End::Cancel) => continue,
                    (false, End::Confirm) => return Err(self.missing_row(entry).into()),
                }
                let change = changes.entry(&entry.key).or_default();
                change[entry.side] -= entry.amount;
                if let End::Confirm = end {
                    let amount = if entry.side == DEBITS {
                        -entry.amount
                    } else {
                        entry.amount
                    };
                    change[BALANCE] += amount;
                    ledger.extend(self.escrow.ledger.is_some().then(|| LedgerRow {
                        transaction: member.transaction,
                        key: entry.key.clone(),
                        amount,
                    }));
                }
            }
        }
        if !changes.is_empty() {
            rows.add_to_balances(self, &changes, &ledger).await?;
        }
        Ok(())
    }

    fn missing_row(&self, entry: &Entry) -> StoredFault {
        let (table, key) = (&self.escrow.table, quote(&entry.sent));
        StoredFault::Unreadable(format!(
            "the row {key} of {table} was deleted or renamed while it had pending amounts: restore it"
        ))
    }
}
