//! Settings of rustls for both directions: TLS 1.3, client certificates, and no resumed sessions.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::version::TLS13;
use rustls::{ClientConfig, Error, NamedGroup, RootCertStore, ServerConfig};
use unanimo_core::ClusterId;
use unanimo_core::access::{Principal, Role};
use unanimo_dial::explanation::explain_refusal;
use unanimo_dial::pem::check_key;

use super::files::{CredentialsError, Files};
use super::verifier::{RevocationList, Side, Verifier};
use crate::certificate::{Certificate, RoleTable};

/// HTTP/2, the only protocol of gRPC.
const ALPN: &[u8] = b"h2";
/// Servers also accept HTTP/1.1, because many HTTP libraries speak nothing else.
const ALPN_HTTP1: &[u8] = b"http/1.1";
/// A renewal is due at most this long before the certificate expires.
const MAX_RENEWAL_TIME: Duration = Duration::from_secs(30 * 24 * 3600);

/// The TLS settings of new connections, built from one snapshot of the certificate folder. A reload replaces
/// them as a whole.
pub(super) struct TlsConfig {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    pub(super) principal: Principal,
    pub(super) expires: SystemTime,
    pub(super) renewal_due: SystemTime,
    verifier: Arc<Verifier>,
    chain: Vec<CertificateDer<'static>>,
}

impl TlsConfig {
    /// Builds the settings. Without a role table, the URI in this process's certificate names the cluster,
    /// and the URI in each peer's certificate names that peer's role.
    pub(super) fn new(
        files: &Files,
        roles: Option<&RoleTable>,
        revoked: &RevocationList,
    ) -> Result<Self, CredentialsError> {
        let provider = provider()?;
        let (chain, key) = (files.chain()?, files.key()?);
        check_key(&key, &provider).map_err(|problem| files.bad_key(problem))?;
        let own = Certificate::from_der(&chain[0]).map_err(|error| files.bad_certificate(error))?;
        let roles = match roles {
            Some(roles) => roles.clone(),
            None => RoleTable::new(cluster(&own).map_err(|problem| files.bad_certificate(problem))?),
        };
        let principal = roles.principal(&own);
        let principal = principal.map_err(|error| files.bad_certificate(error))?;
        let mut roots = RootCertStore::empty();
        for authority in files.authorities()? {
            roots
                .add(authority)
                .map_err(|error| files.bad_authority(explain_refusal(&error)))?;
        }
        let verifier = Verifier::new(roles, revoked.clone(), roots, &provider);
        let verifier = Arc::new(verifier.map_err(|error| files.bad_authority(error))?);
        let expires = expiry(&verifier, &chain, &own);
        let client = client(&provider, &verifier, chain.clone(), key.clone_key());
        let server = server(&provider, &verifier, chain.clone(), key);
        Ok(Self {
            client: Arc::new(client.map_err(|error| files.bad_certificate(explain_refusal(&error)))?),
            server: Arc::new(server.map_err(|error| files.bad_certificate(explain_refusal(&error)))?),
            principal,
            expires,
            renewal_due: renewal_due(own.valid_from(), expires),
            verifier,
            chain,
        })
    }

    /// Checks the chain of a peer.
    pub(super) fn check(&self, side: Side, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        self.verifier.check(side, chain)
    }

    /// The principal that the certificate of a peer names, and the certificate.
    pub(super) fn principal_of(
        &self,
        certificate: &CertificateDer<'_>,
    ) -> Result<(Principal, Certificate), Error> {
        self.verifier.principal(certificate)
    }

    /// Checks the certificate of this process as peers with the same authorities would: as a client
    /// certificate, and for a node or participant also as a server certificate.
    pub(super) fn check_own(&self) -> Result<(), Error> {
        self.check(Side::Client, &self.chain)?;
        match self.principal.role() {
            Role::Node(_) | Role::Participant(_) => self.check(Side::Server, &self.chain),
            Role::Client { .. } | Role::Operator(_) => Ok(()),
        }
    }

    /// Refuses a new certificate if peers would refuse it, or if it names another role: a process checks its
    /// role only at startup.
    pub(super) fn check_successor(&self, next: &Self) -> Result<(), String> {
        let (started, found) = (&self.principal, &next.principal);
        // Roles are compared as text, which omits the participants that a client may use, because a new
        // certificate may change that list.
        let is_same_role = started.role().to_string() == found.role().to_string();
        if started.cluster() != found.cluster() || !is_same_role {
            return Err(format!(
                "it is for {found}, and this process was started as {started}"
            ));
        }
        match next.check_own() {
            // If peers refuse the current certificate as well, the new one is accepted, because it is no
            // worse.
            Err(error) if self.check_own().is_ok() => {
                Err(format!("peers would refuse it: {}", explain_refusal(&error)))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// The earliest expiry of a certificate that peers need to verify the chain. An unneeded certificate, such as
/// an old cross-signed authority, is ignored. If this process cannot verify the chain, every certificate
/// counts.
fn expiry(verifier: &Verifier, chain: &[CertificateDer<'_>], own: &Certificate) -> SystemTime {
    let from = own.valid_from().max(SystemTime::now());
    let intermediates = chain.iter().skip(1);
    let mut ends: Vec<SystemTime> = intermediates
        .filter_map(|certificate| Certificate::from_der(certificate).ok())
        .map(|certificate| certificate.expires())
        .filter(|end| *end < own.expires())
        .collect();
    ends.sort_unstable();
    let is_needed = |end: &SystemTime| {
        let after = from.max(*end) + Duration::from_secs(1);
        let after = after.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let after = UnixTime::since_unix_epoch(after);
        verifier.check_at(Side::Client, chain, after).is_err()
    };
    ends.into_iter().find(is_needed).unwrap_or(own.expires())
}

/// When renewal is due: in the last third of the validity period, at most 30 days before expiry. A fixed lead
/// time would not suit automated authorities, whose certificates last only days or hours.
fn renewal_due(valid_from: SystemTime, expires: SystemTime) -> SystemTime {
    let validity = expires.duration_since(valid_from).unwrap_or_default();
    expires - MAX_RENEWAL_TIME.min(validity / 3)
}

fn cluster(certificate: &Certificate) -> Result<ClusterId, String> {
    match certificate.uris() {
        [uri] => match uri.parse::<Principal>() {
            Ok(principal) => Ok(principal.cluster().clone()),
            Err(error) => Err(error.to_string()),
        },
        uris => Err(format!(
            "expected one URI that names the role, found {}",
            uris.len()
        )),
    }
}

/// The `ring` crypto provider. The process's default is not used, because a program with several providers
/// has none.
#[cfg(feature = "tls")]
#[allow(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but builds in seconds without cmake"
)]
fn provider() -> Result<Arc<CryptoProvider>, CredentialsError> {
    Ok(Arc::new(rustls::crypto::ring::default_provider()))
}

/// The default provider that the program has installed.
#[cfg(not(feature = "tls"))]
fn provider() -> Result<Arc<CryptoProvider>, CredentialsError> {
    let installed = CryptoProvider::get_default().cloned();
    installed.ok_or(CredentialsError::NoProvider)
}

fn client(
    provider: &Arc<CryptoProvider>,
    verifier: &Arc<Verifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig, Error> {
    let mut provider = CryptoProvider::clone(provider);
    let groups = &mut provider.kx_groups;
    // Does not offer P-384, which a server would choose over X25519 at many times the CPU cost. That cost
    // matters when a node fails and all its peers reconnect.
    if groups.iter().any(|group| group.name() == NamedGroup::X25519) {
        groups.retain(|group| group.name() != NamedGroup::secp384r1);
    }
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(verifier) as _)
        .with_client_auth_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Ok(config)
}

fn server(
    provider: &Arc<CryptoProvider>,
    verifier: &Arc<Verifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::clone(verifier) as _)
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN.to_vec(), ALPN_HTTP1.to_vec()];
    // Without tickets no session is resumed.
    config.send_tls13_tickets = 0;
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_is_due_in_the_last_third_of_the_validity_and_at_most_30_days_before_its_end() {
        const DAY: Duration = Duration::from_secs(24 * 3600);
        let start = SystemTime::UNIX_EPOCH;
        for (end, due) in [(3, 2), (30, 20), (90, 60), (365, 335)] {
            assert_eq!(renewal_due(start, start + DAY * end), start + DAY * due, "{end}");
        }
    }
}
