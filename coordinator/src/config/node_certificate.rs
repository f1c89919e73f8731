//! Checks that a node's certificate was issued for that node, at startup and in `unanimo config`, and sets up
//! the connections that use the certificate.

use std::path::Path;
use std::sync::Arc;

use thiserror::Error;
use unanimo_core::ClusterId;
use unanimo_core::access::Role;
use unanimo_transport::certificate::RoleTable;
use unanimo_transport::{Connector, Credentials, CredentialsError, TcpConnector, TlsConnector};

use super::{Config, TlsConfig};
use crate::raft::NodeId;

/// Why a node cannot use a certificate.
#[derive(Debug, Error)]
pub(crate) enum NodeCertificateError {
    #[error(transparent)]
    Unusable(#[from] CredentialsError),
    #[error("{}", other_certificate(.found, .expected))]
    Other { found: String, expected: String },
}

/// The error message for an unusable certificate, prefixed with the configuration key. For callers that do
/// not name the key themselves.
pub(crate) fn unusable_certificate(error: &CredentialsError) -> String {
    format!("configuration key certificates: {error}")
}

/// The error for the certificate of another node or cluster.
pub(crate) fn other_certificate(found: &str, expected: &str) -> String {
    format!(
        "the certificate of this node is for {found}, but the node is {expected}: correct the configuration key certificates"
    )
}

/// Reads a node's certificate, and checks that it was issued for `node` of `cluster`.
pub(crate) fn credentials_of_node(
    certificates: &Path,
    cluster: &ClusterId,
    node: NodeId,
    roles: &RoleTable,
) -> Result<Credentials, NodeCertificateError> {
    let credentials = Credentials::with_roles(certificates, roles.clone())?;
    let (found, role) = (credentials.principal(), Role::Node(node.0));
    if found.cluster() != cluster || *found.role() != role {
        return Err(NodeCertificateError::Other {
            found: found.to_string(),
            expected: format!("spiffe://{cluster}/{role}"),
        });
    }
    Ok(credentials)
}

/// The credentials for incoming connections (None without TLS), and the connector for outgoing connections.
pub(crate) fn connections(
    config: &Config,
) -> Result<(Option<Credentials>, Arc<dyn Connector>), NodeCertificateError> {
    let plain = TcpConnector::allow_plain_text(config.allow_plain_text);
    let TlsConfig::On {
        certificates,
        plain_text,
    } = &config.tls
    else {
        return Ok((None, Arc::new(plain)));
    };
    let credentials = credentials_of_node(certificates, &config.cluster, config.node, &config.roles)?;
    let connector = TlsConnector::new(credentials.clone(), *plain_text).limit_fallback(plain);
    Ok((Some(credentials), Arc::new(connector)))
}
