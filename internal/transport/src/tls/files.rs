//! The files of a certificate folder. Errors name a file, and never quote its content.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use sha2::{Digest as _, Sha256};
use thiserror::Error;
use unanimo_dial::pem;

use crate::certificate::BadEntry;

/// File with the certificates of the trusted authorities.
const AUTHORITIES: &str = "ca.crt";
/// The certificate of this process, followed by intermediate ones.
const CERTIFICATE: &str = "tls.crt";
/// The private key of this process.
const KEY: &str = "tls.key";
/// The world-readable bit of a file mode.
const READABLE_BY_ALL: u32 = 0o004;

/// Certificates that cannot be used.
#[derive(Debug, Error)]
pub enum CredentialsError {
    /// A file is missing or cannot be read.
    #[error(
        "cannot read {file}: {source}. A certificate folder contains {AUTHORITIES}, {CERTIFICATE} and {KEY}; create one with `unanimo cert`",
        file = file.display()
    )]
    Unreadable {
        /// Path of the offending file.
        file: PathBuf,
        /// The I/O error behind the failure.
        source: io::Error,
    },
    /// A file has unusable content.
    #[error("{file} is not usable: {problem}", file = file.display())]
    Unusable {
        /// Path of the offending file.
        file: PathBuf,
        /// The reason. It may quote a name from a certificate, but no PEM text.
        problem: String,
    },
    /// An entry of the role table is a duplicate, or has a malformed subject or role.
    #[error(transparent)]
    BadName(#[from] BadEntry),
    /// The program has no crypto provider for TLS.
    #[error(
        "no TLS crypto provider: enable the feature `tls` of unanimo-client or unanimo-participant, or install a rustls \
         CryptoProvider first"
    )]
    NoProvider,
    /// The files cannot be watched for changes.
    #[error("cannot start the thread that watches the certificates: {0}")]
    Thread(io::Error),
}

impl CredentialsError {
    /// The certificate in this folder is not usable.
    pub(super) fn bad_certificate(folder: &Path, problem: impl ToString) -> Self {
        Self::unusable(folder, CERTIFICATE, problem)
    }

    fn unusable(folder: &Path, name: &str, problem: impl ToString) -> Self {
        Self::Unusable {
            file: folder.join(name),
            problem: problem.to_string(),
        }
    }
}

/// The content of a certificate folder: PEM files, named as in a Kubernetes secret of type
/// `kubernetes.io/tls`.
pub(super) struct Files {
    folder: PathBuf,
    authorities: Vec<u8>,
    certificate: Vec<u8>,
    key: Vec<u8>,
}

/// A hash of the three files, which detects changes without keeping a copy of the private key.
pub(super) type Fingerprint = [u8; 32];

impl Files {
    pub(super) fn read(folder: &Path) -> Result<Self, CredentialsError> {
        Ok(Self {
            folder: folder.to_owned(),
            authorities: read(folder, AUTHORITIES)?,
            certificate: read(folder, CERTIFICATE)?,
            key: read(folder, KEY)?,
        })
    }

    pub(super) fn fingerprint(&self) -> Fingerprint {
        let mut all = Sha256::new();
        for content in [&self.authorities, &self.certificate, &self.key] {
            all.update(Sha256::digest(content));
        }
        all.finalize().into()
    }

    pub(super) fn authorities(&self) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
        self.certificates(AUTHORITIES, &self.authorities)
    }

    /// The certificate of this process, followed by intermediate ones.
    pub(super) fn chain(&self) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
        self.certificates(CERTIFICATE, &self.certificate)
    }

    pub(super) fn key(&self) -> Result<PrivateKeyDer<'static>, CredentialsError> {
        let file = self.folder.join(KEY);
        // Only a warning, because Kubernetes mounts secrets with this permission.
        if is_readable_by_all(&file) {
            tracing::warn!(
                file = %file.display(),
                "every user of this machine can read the private key; restrict it with chmod o-r"
            );
        }
        pem::parse_key(&self.key).map_err(|problem| self.bad_key(problem))
    }

    fn certificates(
        &self,
        name: &str,
        content: &[u8],
    ) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
        pem::parse_certificates(content).map_err(|problem| self.unusable(name, problem))
    }

    pub(super) fn bad_key(&self, problem: impl ToString) -> CredentialsError {
        self.unusable(KEY, problem)
    }

    pub(super) fn bad_authority(&self, problem: impl ToString) -> CredentialsError {
        self.unusable(AUTHORITIES, problem)
    }

    pub(super) fn bad_certificate(&self, problem: impl ToString) -> CredentialsError {
        CredentialsError::bad_certificate(&self.folder, problem)
    }

    fn unusable(&self, name: &str, problem: impl ToString) -> CredentialsError {
        CredentialsError::unusable(&self.folder, name, problem)
    }
}

fn read(folder: &Path, name: &str) -> Result<Vec<u8>, CredentialsError> {
    let file = folder.join(name);
    pem::read(&file).map_err(|source| CredentialsError::Unreadable { file, source })
}

fn is_readable_by_all(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|found| found.permissions().mode() & READABLE_BY_ALL != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_protected_if_only_its_user_and_group_read_it() {
        let key = tempfile::NamedTempFile::new().unwrap();
        for (mode, is_open) in [(0o600, false), (0o640, false), (0o644, true), (0o604, true)] {
            fs::set_permissions(key.path(), fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(is_readable_by_all(key.path()), is_open, "{mode:o}");
        }
    }

    #[test]
    fn files_joined_without_a_newline_keep_all_certificates() {
        let joined = "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----".repeat(3);
        let files = Files {
            folder: PathBuf::new(),
            authorities: joined.clone().into_bytes(),
            certificate: joined.into_bytes(),
            key: Vec::new(),
        };
        assert_eq!(files.authorities().unwrap().len(), 3);
        assert_eq!(files.chain().unwrap().len(), 3);
    }

    #[test]
    fn a_byte_order_mark_hides_no_block() {
        let block = |kind: &str| format!("\u{feff}-----BEGIN {kind}-----\nMAA=\n-----END {kind}-----\n");
        let files = Files {
            folder: PathBuf::new(),
            authorities: block("CERTIFICATE").repeat(2).into_bytes(),
            certificate: block("CERTIFICATE").into_bytes(),
            key: block("PRIVATE KEY").into_bytes(),
        };
        assert_eq!(files.authorities().unwrap().len(), 2);
        assert_eq!(files.chain().unwrap().len(), 1);
        files.key().unwrap();
    }
}
