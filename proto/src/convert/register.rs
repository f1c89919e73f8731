//! Registrations of participants, at one address or several.

use unanimo_core::table::{Addresses, Registration, RegistryEntry, Witness};
use unanimo_core::{Address, ClusterId, Generation, ParticipantId, Position};

use super::{MalformedMessage, participant_from_wire};
use crate::v1;

/// Maximum length of an address.
const ADDRESS_BYTES: usize = 256;

/// A parsed `Register`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisterMessage {
    /// The name to register under.
    pub participant: ParticipantId,
    /// The participant's addresses and its witness (generation and journal position).
    pub registration: RegistryEntry,
}

impl RegisterMessage {
    /// Converts the message for the wire.
    pub fn to_wire(&self, cluster: &ClusterId) -> v1::RegisterRequest {
        let (address, shared_addresses) = addresses_to_wire(&self.registration.addresses);
        v1::RegisterRequest {
            cluster: cluster.as_str().into(),
            participant: self.participant.as_str().into(),
            address,
            generation: self.registration.witness.generation.0,
            position: self.registration.witness.position.0,
            shared_addresses,
        }
    }
}

impl TryFrom<v1::RegisterRequest> for RegisterMessage {
    type Error = MalformedMessage;

    fn try_from(message: v1::RegisterRequest) -> Result<Self, MalformedMessage> {
        let addresses = if message.shared_addresses.is_empty() {
            Addresses::One(parse("address", &message.address)?.to_string())
        } else {
            parse_shared(&message.shared_addresses)?
        };
        let witness = Witness {
            generation: Generation(message.generation),
            position: Position(message.position),
        };
        Ok(Self {
            participant: participant_from_wire(&message.participant)?,
            registration: RegistryEntry { addresses, witness },
        })
    }
}

/// A [`RegisterMessage`] with a single address: the argument of `Client::register`. Its name and fields are part of the client's released
/// interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registering {
    /// The name to register under.
    pub participant: ParticipantId,
    /// The participant's address and its witness.
    pub registration: Registration,
}

impl Registering {
    /// Converts the message for the wire.
    pub fn to_wire(&self, cluster: &ClusterId) -> v1::RegisterRequest {
        RegisterMessage::from(self).to_wire(cluster)
    }
}

impl From<&Registering> for RegisterMessage {
    fn from(message: &Registering) -> Self {
        Self {
            participant: message.participant.clone(),
            registration: RegistryEntry {
                addresses: Addresses::One(message.registration.address.clone()),
                witness: message.registration.witness,
            },
        }
    }
}

impl TryFrom<v1::RegisterRequest> for Registering {
    type Error = MalformedMessage;

    fn try_from(message: v1::RegisterRequest) -> Result<Self, MalformedMessage> {
        let message = RegisterMessage::try_from(message)?;
        let Addresses::One(address) = message.registration.addresses else {
            return Err(MalformedMessage::Missing { field: "address" });
        };
        let witness = message.registration.witness;
        Ok(Self {
            participant: message.participant,
            registration: Registration { address, witness },
        })
    }
}

/// The fields `address` and `shared_addresses`. Coordinators of earlier versions do not know `shared_addresses`. Shared addresses leave
/// `address` empty, so that those coordinators refuse the message instead of registering only one of the processes.
pub(crate) fn addresses_to_wire(addresses: &Addresses) -> (String, Vec<String>) {
    match addresses {
        Addresses::None => (String::new(), Vec::new()),
        Addresses::One(address) => (address.clone(), Vec::new()),
        Addresses::Shared(addresses) => (String::new(), addresses.iter().cloned().collect()),
    }
}

fn parse_shared(addresses: &[String]) -> Result<Addresses, MalformedMessage> {
    const FIELD: &str = "shared_addresses";
    if addresses.len() > Addresses::LIMIT {
        return Err(MalformedMessage::TooMany {
            field: FIELD,
            found: addresses.len(),
            limit: Addresses::LIMIT,
        });
    }
    let parsed = addresses.iter().map(|address| match parse(FIELD, address)? {
        // An unspecified host means the call's source address, which is right for only one of the processes.
        address if address.is_unspecified() => Err(MalformedMessage::UnspecifiedHost { address }),
        address => Ok(address.to_string()),
    });
    Ok(Addresses::Shared(parsed.collect::<Result<_, _>>()?))
}

fn parse(field: &'static str, address: &str) -> Result<Address, MalformedMessage> {
    if address.is_empty() {
        return Err(MalformedMessage::Missing { field });
    }
    if address.len() > ADDRESS_BYTES {
        return Err(MalformedMessage::TooLong {
            field,
            limit: ADDRESS_BYTES,
            found: address.len(),
        });
    }
    Ok(address.parse()?)
}
