//! Registrations of participants, at one address or several.

use std::collections::BTreeSet;

use thiserror::Error;
use tonic::Status;
use unanimo_core::access::SerialNumber;
use unanimo_core::registration::{RegistrationPurpose, RegistrationReply};
use unanimo_core::table::{Addresses, ClusterIdentity, RegistryEntry, Witness};
use unanimo_core::{Address, AddressError, ClusterId, Generation, ParticipantId, Position};

use super::{MalformedMessage, participant_from_wire};
use crate::v1::register_request::Purpose;
use crate::{ErrorReason, refusal, v1};

/// A `Register` that cannot be parsed. Definite: it had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum MalformedRegistration {
    /// A field is missing, or the participant's name is malformed.
    #[error(transparent)]
    Message(#[from] MalformedMessage),
    /// An address is malformed.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// An address is too long.
    #[error("field {field} has {found} bytes, the limit is {}", Addresses::MAX_BYTES)]
    AddressTooLong {
        /// Name of the protobuf field.
        field: &'static str,
        /// The received length, in bytes.
        found: usize,
    },
    /// A participant registers too many processes.
    #[error("shared_addresses has {found} entries, the limit is {}", Addresses::LIMIT)]
    TooManyAddresses {
        /// The number of addresses.
        found: usize,
    },
    /// A participant with several processes registers an address with an unspecified host, such as `0.0.0.0`.
    #[error(
        "{address} is only valid on its own host: start each process with an address that coordinators can reach"
    )]
    UnspecifiedHost {
        /// The address in the rejected registration.
        address: Address,
    },
}

impl From<MalformedRegistration> for Status {
    fn from(error: MalformedRegistration) -> Self {
        refusal(ErrorReason::Malformed, error.to_string())
    }
}

/// A parsed `Register`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisterMessage {
    /// The name to register under.
    pub participant: ParticipantId,
    /// The participant's addresses and its witness (generation and journal position).
    pub registration: RegistryEntry,
    /// Whether votes may overtake the call.
    pub purpose: RegistrationPurpose,
}

/// A parsed `RegisterReply`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistrationReceipt {
    /// The identity of the cluster, if it has one.
    pub identity: Option<ClusterIdentity>,
    /// The revoked certificates.
    pub revoked: BTreeSet<SerialNumber>,
    /// The reply to check against the journal (R11). `Outdated` arrives as an error instead.
    pub reply: RegistrationReply,
}

impl RegisterMessage {
    /// Converts the message for the wire.
    pub fn to_wire(&self, cluster: &ClusterId) -> v1::RegisterRequest {
        let (address, shared_addresses) = addresses_to_wire(&self.registration.addresses);
        let purpose = match self.purpose {
            RegistrationPurpose::Start => Purpose::Unspecified,
            RegistrationPurpose::Renewal => Purpose::Renewal,
        };
        v1::RegisterRequest {
            cluster: cluster.as_str().into(),
            participant: self.participant.as_str().into(),
            address,
            generation: self.registration.witness.generation.0,
            position: self.registration.witness.position.0,
            shared_addresses,
            purpose: purpose.into(),
        }
    }
}

impl TryFrom<v1::RegisterRequest> for RegisterMessage {
    type Error = MalformedRegistration;

    fn try_from(message: v1::RegisterRequest) -> Result<Self, MalformedRegistration> {
        let addresses = if message.shared_addresses.is_empty() {
            Addresses::One(parse("address", &message.address)?.to_string())
        } else {
            parse_shared(&message.shared_addresses)?
        };
        let witness = witness_of(&message);
        Ok(Self {
            participant: participant_from_wire(&message.participant)?,
            registration: RegistryEntry { addresses, witness },
            purpose: match message.purpose() {
                Purpose::Unspecified => RegistrationPurpose::Start,
                Purpose::Renewal => RegistrationPurpose::Renewal,
            },
        })
    }
}

fn witness_of(message: &v1::RegisterRequest) -> Witness {
    Witness {
        generation: Generation(message.generation),
        position: Position(message.position),
    }
}

/// The fields `address` and `shared_addresses`, of which at most one is set.
pub(crate) fn addresses_to_wire(addresses: &Addresses) -> (String, Vec<String>) {
    match addresses {
        Addresses::None => (String::new(), Vec::new()),
        Addresses::One(address) => (address.clone(), Vec::new()),
        Addresses::Shared(addresses) => (String::new(), addresses.iter().cloned().collect()),
    }
}

fn parse_shared(addresses: &[String]) -> Result<Addresses, MalformedRegistration> {
    let found = addresses.len();
    if found > Addresses::LIMIT {
        return Err(MalformedRegistration::TooManyAddresses { found });
    }
    let parsed = addresses
        .iter()
        .map(|address| match parse("shared_addresses", address)? {
            // An unspecified host means the call's source address, which is right for only one of the
            // processes.
            address if address.is_unspecified() => Err(MalformedRegistration::UnspecifiedHost { address }),
            address => Ok(address.to_string()),
        });
    Ok(Addresses::Shared(parsed.collect::<Result<_, _>>()?))
}

fn parse(field: &'static str, address: &str) -> Result<Address, MalformedRegistration> {
    match address.len() {
        0 => Err(MalformedMessage::Missing { field }.into()),
        found if found > Addresses::MAX_BYTES => Err(MalformedRegistration::AddressTooLong { field, found }),
        _ => Ok(address.parse()?),
    }
}
