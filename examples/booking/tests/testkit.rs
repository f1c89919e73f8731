//! The testkit's checks of a resource manager, with repeated calls and with a crash at each write.

#![allow(clippy::unwrap_used)]

use booking::ServiceKind;
use booking::inventory::{CARD_LIMIT_CENTS, Inventory};
use booking::wire::Claim;
use bytes::Bytes;
use prost::Message as _;
use unanimo::testkit::{OpenError, Operations, Service, Storage};

struct Payment;

fn charge(amount: u64) -> Bytes {
    let claim = Claim {
        traveller: "ada".to_owned(),
        item: "card-1".to_owned(),
        amount,
    };
    claim.encode_to_vec().into()
}

impl Service for Payment {
    type Manager = Inventory;

    async fn open(&self, storage: &Storage) -> Result<Inventory, OpenError> {
        Ok(Inventory::open(
            ServiceKind::Payment,
            storage.table(),
            storage.checkpointer(),
        )?)
    }

    async fn effects(&self, inventory: &Inventory) -> String {
        let charged = inventory.ledger(None).unwrap().into_iter();
        let charged: Vec<u64> = charged.map(|(_, claim)| claim.amount).collect();
        format!("charged {charged:?}")
    }

    fn operations(&self) -> Operations {
        Operations {
            operation: charge(60_000),
            rival: charge(50_000),
            refused: Some(charge(CARD_LIMIT_CENTS + 1)),
            read: None,
        }
    }
}

#[test]
fn the_inventory_passes_the_testkit() {
    let matrix = unanimo::testkit::test(|| Payment);
    println!("{matrix}");
    matrix.assert_all_passed();
}
