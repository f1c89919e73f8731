//! The certificate, key and trusted authorities of one role on disk. A renewal replaces them only for the same role.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use unanimo_core::access::{AllowedMembers, Principal, Role};
use unanimo_proto::certificate::Certificate;

use super::authority::{AUTHORITY, AUTHORITY_CERTIFICATE, IssuedCertificate, common_name};
use super::error::CertError;
use super::files::{Readers, exists, make_folder, write};

const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
/// File name of the certificate that the last renewal replaced. That certificate stays valid until it expires or is revoked.
pub(in crate::commands) const REPLACED_CERTIFICATE: &str = "replaced.crt";

/// The folder of one role.
pub(super) struct OwnFolder(PathBuf);

impl OwnFolder {
    pub(super) fn of(folder: &Path, role: &Role) -> Self {
        Self(folder.join(common_name(role)))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Checks that the folder is free, or has an older certificate of the same role that may be replaced. Returns the role to certify.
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

    /// Whether the folder has a certificate. The certificate is written last, so it may be missing after an interrupted command.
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

    /// Writes each file atomically, the key before its certificate: a process that reads the folder in between finds a mismatched pair, and
    /// keeps its old pair. Writes nothing if the folder trusts only other authorities: peers would refuse the certificate.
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
        if let Ok(replaced) = fs::read_to_string(self.0.join(CERTIFICATE)) {
            write(&self.0.join(REPLACED_CERTIFICATE), &replaced, Readers::All)?;
        }
        write(&self.0.join(KEY), &issued.key, Readers::Owner)?;
        write(&self.0.join(CERTIFICATE), &issued.certificate, Readers::All)
    }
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
