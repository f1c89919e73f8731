//! The parts of a server's certificate that rustls does not read: the key of an X.509 version 1 certificate,
//! and the hash that binds a login to its TLS session.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use rustls::{CertificateError, DigitallySignedStruct};
use sha2::{Digest as _, Sha256, Sha384, Sha512};
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::{Certificate, Version};

/// The public key of a version 1 certificate, as `openssl x509 -req` issues them before OpenSSL 3.2.
pub(super) struct Version1Key {
    info: SubjectPublicKeyInfoDer<'static>,
    key: Vec<u8>,
}

impl Version1Key {
    /// None for any other certificate.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let certificate = Certificate::from_der(certificate).ok()?;
        let signed = certificate.tbs_certificate();
        let info = (signed.version() == Version::V1).then_some(signed.subject_public_key_info())?;
        Some(Self {
            info: info.to_der().ok()?.into(),
            key: info.subject_public_key.as_bytes()?.to_vec(),
        })
    }

    pub(super) fn verify_tls12(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        // In TLS 1.2 a scheme does not name the curve, so it has several algorithms.
        let of_scheme = algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme);
        let mut candidates = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        match candidates.any(|one| {
            one.verify_signature(&self.key, message, signed.signature())
                .is_ok()
        }) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    pub(super) fn verify_tls13(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature_with_raw_key(message, &self.info, signed, algorithms)
    }
}

/// The channel binding `tls-server-end-point` of RFC 5929: the certificate's hash, by the function of its
/// signature, but SHA-256 at least. None if the signature's algorithm names no function. `tokio-postgres`
/// keeps its own result private.
pub(crate) fn end_point_hash(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let algorithm = Certificate::from_der(certificate).ok()?.signature_algorithm().oid;
    // Each line has the identifiers for RSA, then those for ECDSA.
    match algorithm.to_string().as_str() {
        "1.2.840.113549.1.1.5" | "1.2.840.113549.1.1.11" | "1.2.840.10045.4.1" | "1.2.840.10045.4.3.2" => {
            Some(Sha256::digest(certificate).to_vec())
        }
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => Some(Sha384::digest(certificate).to_vec()),
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => Some(Sha512::digest(certificate).to_vec()),
        _ => None,
    }
}
