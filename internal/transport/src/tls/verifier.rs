//! Verifies the certificates of peers, against the trusted authorities and the cluster's revocation list.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use unanimo_core::access::{Principal, SerialNumber};

use crate::certificate::{Certificate, RoleTable};

/// The role of a peer in the handshake.
#[derive(Clone, Copy, Debug)]
pub(super) enum Side {
    Client,
    Server,
}

/// Accepts certificates of the trusted authorities that have a role in this cluster and are not revoked.
///
/// The host name of a server is not checked, because addresses change; the connector checks its role.
#[derive(Debug)]
pub(super) struct Verifier {
    roles: RoleTable,
    revoked: RevocationList,
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(
        roles: RoleTable,
        revoked: RevocationList,
        roots: RootCertStore,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, VerifierBuilderError> {
        let roots = Arc::new(roots);
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        Ok(Self {
            roles,
            revoked,
            clients: clients.build()?,
            roots,
            algorithms: provider.signature_verification_algorithms,
        })
    }

    /// Checks the chain of a peer. The leaf certificate comes first in `chain`.
    pub(super) fn check(&self, side: Side, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        self.check_at(side, chain, UnixTime::now())
    }

    /// As [`check`](Self::check), at the given time.
    pub(super) fn check_at(
        &self,
        side: Side,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let (certificate, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        match side {
            Side::Client => self.verify_client_cert(certificate, intermediates, now).map(drop),
            Side::Server => self.check_server(certificate, intermediates, now),
        }
    }

    fn check_server(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)?;
        self.principal(certificate).map(drop)
    }

    /// The principal of a peer, and its certificate. A certificate without a principal is refused in the
    /// handshake, so that the peer learns the reason.
    pub(super) fn principal(
        &self,
        certificate: &CertificateDer<'_>,
    ) -> Result<(Principal, Certificate), Error> {
        let refused =
            |error: Arc<dyn std::error::Error + Send + Sync>| CertificateError::Other(OtherError(error));
        let read = Certificate::from_der(certificate).map_err(|error| refused(Arc::new(error)))?;
        if self.revoked.contains(&read) {
            return Err(CertificateError::Revoked.into());
        }
        let principal = self
            .roles
            .principal(&read)
            .map_err(|error| refused(Arc::new(error)))?;
        Ok((principal, read))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_server(certificate, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.clients.verify_client_cert(certificate, intermediates, now)?;
        self.principal(certificate)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.clients.supported_verify_schemes()
    }
}

/// The certificates that are refused although their authority is trusted. Clones share the list.
#[derive(Clone, Debug, Default)]
pub(super) struct RevocationList {
    serials: Arc<RwLock<BTreeSet<SerialNumber>>>,
}

impl RevocationList {
    pub(super) fn contains(&self, certificate: &Certificate) -> bool {
        let serials = self.serials.read();
        serials.contains(certificate.serial())
    }

    pub(super) fn get(&self) -> BTreeSet<SerialNumber> {
        self.serials.read().clone()
    }

    /// Returns whether the list has changed.
    pub(super) fn replace(&self, serials: BTreeSet<SerialNumber>) -> bool {
        if *self.serials.read() == serials {
            return false;
        }
        *self.serials.write() = serials;
        true
    }
}
