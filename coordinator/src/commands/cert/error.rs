//! Errors of `unanimo cert`.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;
use unanimo_core::IdError;
use unanimo_core::access::PrincipalError;

use crate::config::ConfigError;

/// Why a certificate was not issued.
#[derive(Debug, Error)]
pub enum CertError {
    /// The certificate's folder exists, and `--replace` was not given.
    #[error("{folder} exists, and is unchanged: renew its certificate with --replace", folder = folder.display())]
    Exists {
        /// The existing certificate folder.
        folder: PathBuf,
    },
    /// An authority exists already, and is never overwritten.
    #[error(
        "{folder} exists, and is unchanged: `unanimo cert node ID` creates another node's certificate; add --replace to renew one. \
         Certificates of a new authority are refused until all processes trust it: choose another --folder for a new authority, and \
         follow docs/operations/security.md",
        folder = folder.display()
    )]
    AuthorityExists {
        /// The existing folder, left unchanged.
        folder: PathBuf,
    },
    /// `unanimo cert init` found a role's certificate folder, but no authority folder beside it.
    #[error(
        "{folder} exists, and is unchanged, but the folder {authority} is missing: restore it, or choose another --folder for a new \
         cluster",
        folder = folder.display(),
        authority = authority.display()
    )]
    AuthorityMissing {
        /// The folder of the certificate.
        folder: PathBuf,
        /// The folder of the authority.
        authority: PathBuf,
    },
    /// The folder belongs to another role, or to the authority.
    #[error("{folder} belongs to {owner}, and is unchanged: choose another name", folder = folder.display())]
    Taken {
        /// The folder that the name maps to.
        folder: PathBuf,
        /// The role or authority that the folder belongs to, as text for the message.
        owner: String,
    },
    /// A client's old certificate is missing or unreadable, so the renewal cannot tell which participants the
    /// client may use.
    #[error(
        "{folder} has no readable tls.crt, which names the participants that the client may use: name them with --may-use, or delete the \
         folder to allow all",
        folder = folder.display()
    )]
    UnknownRestriction {
        /// The client's certificate folder.
        folder: PathBuf,
    },
    /// The folder does not trust the authority that would sign its certificate.
    #[error(
        "{file} trusts another authority, and its folder is unchanged: name the folder of that authority with --folder. If that authority \
         has been replaced everywhere, delete the file",
        file = file.display()
    )]
    OtherAuthority {
        /// The file with the trusted authorities.
        file: PathBuf,
    },
    /// There is no authority.
    #[error("{folder} has no authority: make one with `unanimo cert init`, or name its folder with --folder", folder = folder.display())]
    NoAuthority {
        /// Where the authority was expected.
        folder: PathBuf,
    },
    /// The authority cannot issue certificates.
    #[error("{file} is not usable: {problem}", file = file.display())]
    BadAuthority {
        /// The authority's file that is at fault.
        file: PathBuf,
        /// The reason and the remedy.
        problem: String,
    },
    /// A file or folder cannot be read or written.
    #[error("cannot {action} {path}: {source}", path = path.display())]
    Inaccessible {
        /// The verb that follows "cannot" in the message.
        action: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The I/O error behind the failure.
        source: io::Error,
    },
    /// The cluster's name could not be read.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A name breaks the rules for ids.
    #[error(transparent)]
    BadName(#[from] IdError),
    /// The role does not fit into a certificate.
    #[error(transparent)]
    BadRole(#[from] PrincipalError),
    /// The certificate could not be signed.
    #[error("cannot issue the certificate: {0}")]
    Signing(#[from] rcgen::Error),
}

impl CertError {
    pub(super) fn reading(path: &Path, source: io::Error) -> Self {
        Self::inaccessible("read", path, source)
    }

    pub(super) fn writing(path: &Path, source: io::Error) -> Self {
        Self::inaccessible("write", path, source)
    }

    fn inaccessible(action: &'static str, path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        Self::Inaccessible { action, path, source }
    }
}
