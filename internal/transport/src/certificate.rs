//! Reads the identity in a certificate, which the [role table](RoleTable) maps to a role.
//!
//! Nothing here checks a signature or the time: the TLS library does, before a certificate is read for its
//! role.

mod role_table;

use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::SystemTime;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use sha2::{Digest as _, Sha256};
use thiserror::Error;
use unanimo_core::normalize_pem;
use unanimo_core::table::HolderId;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

pub use role_table::{BadEntry, Holder, NoRole, RoleTable};

/// The readable parts of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    subject: String,
    uris: Vec<String>,
    hosts: Vec<String>,
    serial: String,
    valid_from: SystemTime,
    expires: SystemTime,
    public_key: Vec<u8>,
}

/// The names of a certificate on which its role depends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HolderNames {
    /// As [`Certificate::subject`] spells it.
    pub subject: String,
    /// The only URI. Empty if the certificate has none, or several.
    pub uri: String,
}

impl HolderNames {
    /// The hash that the cluster stores with idempotency keys, so it must never change.
    pub fn id(&self) -> HolderId {
        let mut hash = Sha256::new();
        hash.update(Sha256::digest(&self.subject));
        hash.update(Sha256::digest(&self.uri));
        let hash = hash.finalize();
        HolderId(std::array::from_fn(|index| hash[index]))
    }
}

/// The input is not a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BadCertificate {
    /// No certificate in PEM.
    #[error("it has no certificate in PEM")]
    Pem,
    /// Not X.509.
    #[error("the certificate is malformed: {0}")]
    Malformed(#[from] x509_cert::der::Error),
}

impl Certificate {
    /// Reads a certificate in DER, as TLS sends it.
    pub fn from_der(der: &[u8]) -> Result<Self, BadCertificate> {
        let certificate = x509_cert::Certificate::from_der(der)?;
        let certificate = certificate.tbs_certificate();
        let names = certificate.get_extension::<SubjectAltName>()?;
        let (mut uris, mut hosts) = (Vec::new(), Vec::new());
        for name in names.into_iter().flat_map(|(_, names)| names.0) {
            match name {
                GeneralName::UniformResourceIdentifier(uri) => uris.push(uri.as_str().to_owned()),
                GeneralName::DnsName(host) => hosts.push(host.as_str().to_owned()),
                GeneralName::IpAddress(ip) => {
                    hosts.extend(ip_address(ip.as_bytes()).map(|ip| ip.to_string()))
                }
                _ => {}
            }
        }
        Ok(Self {
            subject: certificate.subject().to_string(),
            uris,
            hosts,
            serial: serial_to_hex(certificate.serial_number().as_bytes()),
            valid_from: certificate.validity().not_before.to_system_time(),
            expires: certificate.validity().not_after.to_system_time(),
            public_key: certificate.subject_public_key_info().to_der()?,
        })
    }

    /// Reads the first certificate of a file in PEM.
    pub fn from_pem(pem: &[u8]) -> Result<Self, BadCertificate> {
        // Drops the library's error, which could quote the file: it may also hold a private key.
        let der = CertificateDer::from_pem_slice(&normalize_pem(pem)).map_err(|_| BadCertificate::Pem)?;
        Self::from_der(&der)
    }

    /// The subject in the format of RFC 4514, such as `CN=billing,O=Shop`. `openssl x509 -subject -nameopt
    /// RFC2253` spells some attribute names differently, and escapes characters outside ASCII.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// The URIs among the alternative names.
    pub fn uris(&self) -> &[String] {
        &self.uris
    }

    /// The names on which the role depends.
    pub fn holder(&self) -> HolderNames {
        HolderNames {
            subject: self.subject.clone(),
            uri: match self.uris.as_slice() {
                [uri] => uri.clone(),
                _ => String::new(),
            },
        }
    }

    /// The DNS names and IP addresses among the alternative names.
    pub fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// The serial number in hexadecimal, as `openssl x509 -serial` prints it.
    pub fn serial(&self) -> &str {
        &self.serial
    }

    /// The start of the validity period.
    pub fn valid_from(&self) -> SystemTime {
        self.valid_from
    }

    /// The end of the validity period.
    pub fn expires(&self) -> SystemTime {
        self.expires
    }

    /// The public key: a `SubjectPublicKeyInfo` in DER.
    pub fn public_key(&self) -> &[u8] {
        &self.public_key
    }
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn serial_to_hex(bytes: &[u8]) -> String {
    // DER puts a zero byte before a number whose first bit is set, because numbers are signed.
    let bytes = match bytes {
        [0, number @ ..] if !number.is_empty() => number,
        number => number,
    };
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a string does not fail.
        let _ = write!(text, "{byte:02X}");
        text
    })
}
