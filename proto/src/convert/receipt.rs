//! Receipts of interactive transactions.

use std::collections::BTreeMap;

use unanimo_core::{Generation, Members, Receipt, Receipts};

use super::{MalformedMessage, participant_from_wire};
use crate::v1;

/// Converts the receipts of a `Commit` for the wire.
pub fn receipts_to_wire(receipts: &Receipts) -> BTreeMap<String, v1::Receipt> {
    let receipts = receipts.iter();
    receipts
        .map(|(participant, receipt)| (participant.to_string(), receipt_to_wire(receipt)))
        .collect()
}

/// Parses the receipts of a `Commit` of these members.
///
/// # Errors
///
/// A receipt is malformed, or its participant is no member.
pub fn receipts_from_wire(
    receipts: &BTreeMap<String, v1::Receipt>,
    members: &Members,
) -> Result<Receipts, MalformedMessage> {
    let parse = |(name, receipt): (&String, &v1::Receipt)| {
        let participant = participant_from_wire(name)?;
        if !members.contains(&participant) {
            return Err(MalformedMessage::NotAMember { participant });
        }
        Ok((participant, *receipt_from_wire(receipt.clone())?))
    };
    receipts.iter().map(parse).collect()
}

pub(super) fn receipt_to_wire(receipt: &Receipt) -> v1::Receipt {
    let calls = receipt
        .calls
        .iter()
        .map(|(number, operations)| v1::receipt::Call {
            number: number.parts().to_vec(),
            operations: *operations,
        });
    v1::Receipt {
        generation: receipt.generation.0,
        calls: calls.collect(),
    }
}

pub(super) fn receipt_from_wire(receipt: v1::Receipt) -> Result<Box<Receipt>, MalformedMessage> {
    let mut parsed = Receipt::new(Generation(receipt.generation));
    for call in receipt.calls {
        parsed.calls.insert(call.number.try_into()?, call.operations);
    }
    Ok(Box::new(parsed))
}
