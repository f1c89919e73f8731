//! Connections of the rig, each authenticated with the certificate of the caller's role.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use thiserror::Error;
use tonic::transport::Channel;
use unanimo_client::{Client, ClientError, ClientOptions, Credentials, CredentialsError};
use unanimo_core::ParticipantId;
use unanimo_harness::{Certificates, CertificatesError};
use unanimo_transport::{BadAddress, Connector, PlainText, TcpConnector, TlsConnector};

use super::{Layout, Member};

/// The name in the certificate of all clients.
pub(super) const CLIENTS: &str = "clients";

/// The role in which the rig calls a process.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caller {
    /// A coordinator node.
    Node,
    /// The participant with this name.
    Participant(String),
    /// An initiator of transactions.
    Client,
    /// An administrator of the cluster.
    Operator,
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node => f.write_str("a node"),
            Self::Participant(name) => f.write_str(name),
            Self::Client => f.write_str("a client"),
            Self::Operator => f.write_str("an operator"),
        }
    }
}

/// Makes the connections of the rig. Clones share the certificates.
#[derive(Clone)]
pub struct Connections {
    /// A connector with the certificate of each role. None if the run uses plain text.
    certified: Option<Arc<BTreeMap<Caller, TlsConnector>>>,
}

/// The rig cannot create or load its certificates.
#[derive(Debug, Error)]
pub enum ConnectionsError {
    /// The certificates cannot be created.
    #[error(transparent)]
    Certificates(#[from] CertificatesError),
    /// The certificates cannot be loaded.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
}

impl Connections {
    /// Connections in plain text.
    pub(super) fn plain() -> Self {
        Self { certified: None }
    }

    /// Connections with TLS. Makes the certificates of the participants and clients.
    pub(super) fn certified(certificates: &Certificates, layout: Layout) -> Result<Self, ConnectionsError> {
        certificates.add_client(CLIENTS)?;
        let mut folders = vec![
            (Caller::Node, certificates.of_node(1)),
            (Caller::Client, certificates.of(CLIENTS)),
            (Caller::Operator, certificates.of_operator()),
        ];
        for name in layout.names() {
            certificates.add_participant(&name)?;
            let folder = certificates.of(&name);
            folders.push((Caller::Participant(name), folder));
        }
        let mut certified = BTreeMap::new();
        for (caller, folder) in folders {
            let connector = TlsConnector::new(Credentials::open(folder)?, PlainText::Refused);
            certified.insert(caller, connector);
        }
        Ok(Self {
            certified: Some(Arc::new(certified)),
        })
    }

    /// A new connection to the process at this address.
    pub fn channel(&self, caller: &Caller, member: Member, address: &str) -> Result<Channel, BadAddress> {
        let connector = self.connector(caller, address)?;
        match member {
            // With TLS, `channel` accepts only node certificates, so a participant needs a channel that
            // expects its name.
            Member::Participant(_) | Member::Second(_) if self.certified.is_some() => {
                let name = member.host().to_string().parse::<ParticipantId>();
                let name = name.map_err(|error| BadAddress::unusable(address, error))?;
                connector.participant_channel(&name, address)
            }
            _ => connector.channel(address),
        }
    }

    /// A client with these options.
    pub fn client(&self, options: ClientOptions) -> Result<Client, ClientError> {
        let connector = self.connector(&Caller::Client, "the nodes")?;
        Client::new(options, connector.as_ref())
    }

    /// The connector with the certificate of this role. The address is for the error text.
    pub(super) fn connector(&self, caller: &Caller, address: &str) -> Result<Arc<dyn Connector>, BadAddress> {
        let Some(certified) = &self.certified else {
            return Ok(Arc::new(TcpConnector::allow_plain_text(true)));
        };
        match certified.get(caller) {
            Some(connector) => Ok(Arc::new(connector.clone())),
            None => {
                let problem = format!("the rig has no certificate for {caller}");
                Err(BadAddress::unusable(address, problem))
            }
        }
    }
}
