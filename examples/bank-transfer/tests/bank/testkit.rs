//! The testkit's checks of a resource manager, with duplicate calls and with a crash at each write.

use bytes::Bytes;
use reference_bank::bank::Bank;
use reference_bank::bank_with_audits::BankWithAudits;
use reference_bank::{AccountId, BankName, BankRequest, Cents, Operation};
use unanimo_testkit::{OpenError, Operations, Service, Storage};

struct NorthBank;

fn account() -> AccountId {
    AccountId::new(BankName::North, 1)
}

fn debit(amount: u64) -> Bytes {
    let amount = Cents::new(amount).unwrap();
    let account = account();
    Operation::Debit { account, amount }.encode()
}

impl Service for NorthBank {
    type Manager = BankWithAudits;

    async fn open(&self, storage: &Storage) -> Result<BankWithAudits, OpenError> {
        let bank = Bank::new(BankName::North, storage.table(), storage.checkpointer());
        if bank.accounts(None, 1)?.is_empty() {
            bank.load(&[(account(), Cents::new(100).unwrap())]).await?;
        }
        Ok(bank.into())
    }

    async fn effects(&self, manager: &BankWithAudits) -> String {
        let bank = manager.bank();
        let totals = bank.totals().unwrap();
        let balances = bank.accounts(None, 10).unwrap();
        format!("{balances:?}, {} transfers", totals.ledger_entries)
    }

    fn operations(&self) -> Operations {
        let check = BankRequest::Check {
            account: account(),
            at_least: Cents::new(1).unwrap(),
        };
        Operations {
            operation: debit(60),
            rival: debit(50),
            refused: Some(debit(101)),
            read: Some(check.encode()),
        }
    }
}

#[test]
fn the_bank_passes_every_testkit_check() {
    let matrix = unanimo_testkit::test(|| NorthBank);
    println!("{matrix}");
    matrix.assert_all_passed();
}
