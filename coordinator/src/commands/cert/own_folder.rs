//! The certificate, key and trusted authorities of one role on disk. A renewal replaces them only for the
//! same role.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use unanimo_core::access::{AllowedMembers, Principal, Role};
use unanimo_transport::certificate::Certificate;

use super::authority::{AUTHORITY, AUTHORITY_CERTIFICATE, IssuedCertificate, common_name};
use super::error::CertError;
use super::files::{Readers, exists, make_folder, write};

const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
/// File name of the certificates that renewals replaced, newest first. Each stays valid until it expires or
/// is revoked.
const REPLACED_CERTIFICATES: &str = "replaced.crt";
const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";

/// The folder of one role.
pub(super) struct OwnFolder(PathBuf);

impl OwnFolder {
    pub(super) fn of(folder: &Path, role: &Role) -> Self {
        Self(folder.join(common_name(role)))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Checks that the folder is free, or has an older certificate of the same role that may be replaced.
    /// Returns the role to certify.
    pub(super) fn check(&self, role: Role, replace: bool) -> Result<Role, CertError> {
        if !exists(&self.0)? {
            return Ok(role);
        }
        let folder = self.0.clone();
        if folder.ends_with(AUTHORITY) {
            let owner = "the authority".to_owned();
            return Err(CertError::Taken { folder, owner });
        }
        match self.owner() {
            Some(owner) if owner.role().to_string() != role.to_string() => {
                let owner = owner.to_string();
                Err(CertError::Taken { folder, owner })
            }
            _ if !replace => Err(CertError::Exists { folder }),
            // A renewal without `--may-use` must not lift the client's restriction.
            Some(owner) if is_unlimited(&role) => Ok(owner.role().clone()),
            None if is_unlimited(&role) => Err(CertError::UnknownRestriction { folder }),
            _ => Ok(role),
        }
    }

    /// Whether the folder has a certificate. The certificate is written last, so it may be missing after an
    /// interrupted command.
    pub(super) fn has_certificate(&self) -> Result<bool, CertError> {
        exists(&self.0.join(CERTIFICATE))
    }

    /// None for a folder without a readable certificate, which a failed command may leave.
    pub(super) fn certificate(&self) -> Option<Certificate> {
        let pem = fs::read(self.0.join(CERTIFICATE)).ok()?;
        Certificate::from_pem(&pem).ok()
    }

    fn owner(&self) -> Option<Principal> {
        let certificate = self.certificate()?;
        certificate.uris().first()?.parse().ok()
    }

    /// Writes each file atomically, the key before its certificate: a process that reads the folder in
    /// between finds a mismatched pair, and keeps its old pair. Writes nothing if the folder trusts only
    /// other authorities: peers would refuse the certificate.
    pub(super) fn write(&self, issued: &IssuedCertificate) -> Result<(), CertError> {
        make_folder(&self.0, Readers::All)?;
        let file = self.0.join(AUTHORITY_CERTIFICATE);
        match fs::read_to_string(&file) {
            // Keeps other authorities: during a CA rotation, processes trust both the old and the new one.
            Ok(trusted) if without_spaces(&trusted).contains(&without_spaces(&issued.authority)) => {}
            Ok(_) => return Err(CertError::OtherAuthority { file }),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                write(&file, &issued.authority, Readers::All)?;
            }
            Err(error) => return Err(CertError::reading(&file, error)),
        }
        self.archive_certificate()?;
        write(&self.0.join(KEY), &issued.key, Readers::Owner)?;
        write(&self.0.join(CERTIFICATE), &issued.certificate, Readers::All)
    }

    /// Adds the current certificate to the replaced ones, and drops those that have expired.
    fn archive_certificate(&self) -> Result<(), CertError> {
        let chain = fs::read_to_string(self.0.join(CERTIFICATE)).unwrap_or_default();
        let Some((current, mut archive)) = split_certificates(&chain).next() else {
            return Ok(());
        };
        for (replaced, pem) in replaced_certificates(&self.0)? {
            // An interrupted renewal may have archived the current certificate already.
            if replaced != current {
                archive.push_str(&pem);
            }
        }
        write(&self.0.join(REPLACED_CERTIFICATES), &archive, Readers::All)
    }
}

/// The unexpired certificates that renewals replaced in this folder, each with its PEM text.
pub(in crate::commands) fn replaced_certificates(
    folder: &Path,
) -> Result<Vec<(Certificate, String)>, CertError> {
    let (file, now) = (folder.join(REPLACED_CERTIFICATES), SystemTime::now());
    match fs::read_to_string(&file) {
        Ok(archive) => Ok(split_certificates(&archive)
            .filter(|(replaced, _)| replaced.expires() > now)
            .collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(CertError::reading(&file, error)),
    }
}

/// The readable certificates in a PEM text, each with its PEM block. Other blocks are dropped, because they
/// may be private keys.
fn split_certificates(text: &str) -> impl Iterator<Item = (Certificate, String)> {
    text.split_inclusive(PEM_END).filter_map(|part| {
        let pem = format!("{}\n", &part[part.rfind(PEM_BEGIN)?..]);
        Some((Certificate::from_pem(pem.as_bytes()).ok()?, pem))
    })
}

/// Removes white space, so that PEM texts with different line endings compare equal.
fn without_spaces(pem: &str) -> String {
    pem.split_whitespace().collect()
}

/// Whether the role is a client that may use all participants.
pub(super) fn is_unlimited(role: &Role) -> bool {
    matches!(
        role,
        Role::Client {
            may_use: AllowedMembers::All,
            ..
        }
    )
}
