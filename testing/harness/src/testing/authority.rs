//! Certificate folders for tests of TLS, also with certificates that `unanimo cert` would never issue.

#![allow(clippy::unwrap_used, reason = "only tests call this, and a panic fails them")]

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};
use tempfile::TempDir;
use unanimo_transport::{Credentials, PlainText, TlsConnector};

/// An authority that issues certificates, and keeps their folders until it is dropped.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    directory: TempDir,
    issued: AtomicUsize,
}

/// When a certificate is valid.
#[derive(Clone, Copy)]
pub enum Validity {
    /// At any time.
    Always,
    /// Until 2001.
    InThePast,
    /// From the year 4000.
    InTheFuture,
    /// Starting this long after issuance.
    After(Duration),
    /// For this long after issuance.
    For(Duration),
}

/// A key as `unanimo cert` generates it.
fn generate_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap()
}

impl Authority {
    /// A new authority with this common name.
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let issuer = CertifiedIssuer::self_signed(params, generate_key());
        Self {
            issuer: issuer.unwrap(),
            directory: tempfile::tempdir().unwrap(),
            issued: AtomicUsize::new(0),
        }
    }

    /// The authority's own certificate.
    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// A folder with a certificate for the role at this path, such as `node/1`, in the cluster `test`.
    pub fn folder(&self, role: &str) -> PathBuf {
        self.folder_for(&format!("spiffe://test/{role}"), Validity::Always)
    }

    /// A folder with `ca.crt`, `tls.crt` and `tls.key`.
    pub fn folder_for(&self, uri: &str, valid: Validity) -> PathBuf {
        let purposes = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        self.issue(uri, valid, purposes)
    }

    /// As [`folder_for`](Self::folder_for), with a certificate that no server can use.
    pub fn folder_of_client(&self, uri: &str) -> PathBuf {
        self.issue(uri, Validity::Always, vec![ExtendedKeyUsagePurpose::ClientAuth])
    }

    fn issue(&self, uri: &str, valid: Validity, purposes: Vec<ExtendedKeyUsagePurpose>) -> PathBuf {
        let number = self.issued.fetch_add(1, Ordering::Relaxed);
        let folder = self.directory.path().join(number.to_string());
        fs::create_dir(&folder).unwrap();
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, uri);
        params
            .subject_alt_names
            .push(SanType::URI(uri.try_into().unwrap()));
        params.extended_key_usages = purposes;
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let from_now = |time: Duration| date_time_ymd(1970, 1, 1) + since_1970 + time;
        match valid {
            Validity::Always => {}
            Validity::InThePast => params.not_after = date_time_ymd(2001, 1, 1),
            Validity::InTheFuture => params.not_before = date_time_ymd(4000, 1, 1),
            Validity::After(time) => params.not_before = from_now(time),
            Validity::For(time) => params.not_after = from_now(time),
        }
        let key = generate_key();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(folder.join("ca.crt"), self.pem()).unwrap();
        fs::write(folder.join("tls.crt"), certificate.pem()).unwrap();
        fs::write(folder.join("tls.key"), key.serialize_pem()).unwrap();
        folder
    }

    /// Connects with TLS in this role.
    pub fn connector(&self, role: &str) -> TlsConnector {
        let credentials = Credentials::open(self.folder(role)).unwrap();
        TlsConnector::new(credentials, PlainText::Refused)
    }
}
