//! The certificate with which a process logs in at a server outside the cluster, such as its database.

use std::path::{Path, PathBuf};

use rustls::InconsistentKeys;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use thiserror::Error;
use unanimo_values::{is_pem, normalize_pem};

use super::explanation::explain_refusal;
use super::pem;

/// The PEM files of a client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The certificate, followed by intermediate ones.
    pub certificate: PathBuf,
    /// The private key, without a passphrase. It may be in the same file.
    pub key: PathBuf,
}

/// A client certificate that cannot be used.
#[derive(Debug, Error)]
pub enum ClientCertificateError {
    /// The connection string names a key, but no certificate.
    #[error(
        "the connection string names a private key, but no client certificate: name both files, or neither"
    )]
    KeyWithoutCertificate,
    /// The connection string has a file's content instead of its path.
    #[error("the connection string contains PEM text: give the paths of the client certificate and its key")]
    NotAPath,
    /// A file cannot be read, or has unusable content.
    #[error("cannot use {} for the client certificate: {problem}", file.display())]
    File {
        /// The path of the file.
        file: PathBuf,
        /// The reason, which never quotes the file.
        problem: String,
    },
}

/// A certificate chain with its matching key: parsed, and as PEM for drivers that have their own TLS.
pub struct KeyPair {
    /// The certificate, followed by intermediate ones.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key.
    pub key: PrivateKeyDer<'static>,
    /// The normalized content of the certificate's file.
    pub chain_pem: Vec<u8>,
    /// The normalized content of the key's file.
    pub key_pem: Vec<u8>,
}

impl ClientCertificate {
    /// The certificate that the settings of a connection string name, if any. An empty setting counts as
    /// absent, and the key defaults to the certificate's file.
    ///
    /// # Errors
    ///
    /// There is only a key, or a setting is not a path.
    pub fn from_settings(
        certificate: Option<&str>,
        key: Option<&str>,
    ) -> Result<Option<Self>, ClientCertificateError> {
        let [certificate, key] = [certificate, key].map(|value| value.filter(|value| !value.is_empty()));
        // Rejects PEM text here, because the error for a missing file would quote the key in a log.
        if certificate.iter().chain(&key).any(|value| is_pem(value)) {
            return Err(ClientCertificateError::NotAPath);
        }
        match (certificate, key) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(ClientCertificateError::KeyWithoutCertificate),
            (Some(certificate), key) => Ok(Some(Self {
                certificate: certificate.into(),
                key: key.unwrap_or(certificate).into(),
            })),
        }
    }

    /// Reads both files, and checks that the key belongs to the certificate. Blocks.
    ///
    /// # Errors
    ///
    /// A file cannot be used, or only one of the two has been renewed.
    pub fn read(&self, provider: &CryptoProvider) -> Result<KeyPair, ClientCertificateError> {
        let read = |file| pem::read(file).map_err(|error| unusable(file, error));
        let (chain_pem, key_pem) = (read(&self.certificate)?, read(&self.key)?);
        let chain =
            pem::parse_certificates(&chain_pem).map_err(|problem| unusable(&self.certificate, problem))?;
        let key = pem::parse_key(&key_pem).map_err(|problem| match self.key == self.certificate {
            true => unusable(
                &self.key,
                format!("{problem}. If the key has its own file, name that file, too"),
            ),
            false => unusable(&self.key, problem),
        })?;
        pem::check_key(&key, provider).map_err(|problem| unusable(&self.key, problem))?;
        CertifiedKey::from_der(chain.clone(), key.clone_key(), provider)
            .map_err(|error| self.explain(&error))?;
        Ok(KeyPair {
            chain,
            key,
            chain_pem: normalize_pem(&chain_pem),
            key_pem: normalize_pem(&key_pem),
        })
    }

    /// Rewords an error of rustls, whose text would blame the peer's certificate.
    fn explain(&self, error: &rustls::Error) -> ClientCertificateError {
        let problem = match error {
            rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                format!(
                    "its first certificate does not belong to the key in {}",
                    self.key.display()
                )
            }
            _ => explain_refusal(error),
        };
        unusable(&self.certificate, problem)
    }
}

fn unusable(file: &Path, problem: impl ToString) -> ClientCertificateError {
    ClientCertificateError::File {
        file: file.to_owned(),
        problem: problem.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_name_both_files_or_none() {
        let files = |certificate, key| {
            let named =
                ClientCertificate::from_settings(certificate, key).map_err(|error| error.to_string())?;
            Ok::<_, String>(named.map(|named| (named.certificate, named.key)))
        };
        assert_eq!(files(None, Some("")), Ok(None));
        assert_eq!(files(Some("a"), Some("b")), Ok(Some(("a".into(), "b".into()))));
        assert_eq!(files(Some("a"), Some("")), Ok(Some(("a".into(), "a".into()))));
        assert!(
            files(Some(""), Some("b"))
                .unwrap_err()
                .contains("no client certificate")
        );
        for key in [
            "-----BEGIN PRIVATE KEY-----secret",
            "LS0tLS1CRUdJTiBQUklWQVRFsecret",
        ] {
            let error = files(Some("a"), Some(key)).unwrap_err();
            assert!(error.contains("PEM text") && !error.contains("secret"), "{error}");
        }
    }
}
