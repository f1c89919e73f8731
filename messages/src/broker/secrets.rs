//! Passwords and certificates, read again for each connection, so that a change needs no restart.

use std::path::Path;
use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};
use unanimo_values::{normalize_pem, trim_secret};

use super::Failure;
use crate::secret_file;

/// The file with the trusted CA certificates in a certificate folder. The file names are those of Kubernetes
/// and `unanimo cert`.
pub const AUTHORITIES: &str = "ca.crt";
/// The file with the client's certificate.
pub const CERTIFICATE: &str = "tls.crt";
/// The file with the client's key.
pub const KEY: &str = "tls.key";

/// The password in a file.
///
/// # Errors
///
/// The file cannot be read.
pub async fn password(file: Option<&Path>) -> Result<Option<String>, Failure> {
    let Some(file) = file else { return Ok(None) };
    let password = tokio::fs::read_to_string(file).await;
    let password = password.map_err(|error| {
        Failure::Unavailable(format!(
            "cannot read the password from {}: {error}",
            secret_file(file)
        ))
    })?;
    Ok(Some(trim_secret(&password).to_owned()))
}

/// TLS that checks the broker's certificate and host name. `folder` has the accepted issuers in `ca.crt`
/// (default: those of the operating system), and this client's certificate and key in `tls.crt` and
/// `tls.key`, if the broker asks for one.
///
/// # Errors
///
/// A file cannot be used.
pub async fn tls(folder: Option<&Path>) -> Result<ClientConfig, Failure> {
    let folder = folder.map(Path::to_owned);
    let read = tokio::task::spawn_blocking(move || client_config(folder.as_deref()));
    read.await
        .unwrap_or_else(|error| Err(format!("the task that reads the files failed: {error}")))
        .map_err(|reason| Failure::Unavailable(format!("cannot use the certificates: {reason}")))
}

fn client_config(folder: Option<&Path>) -> Result<ClientConfig, String> {
    let file = |name| {
        folder
            .map(|folder| folder.join(name))
            .filter(|file| file.exists())
    };
    let (authorities, certificate) = (file(AUTHORITIES), file(CERTIFICATE));
    if let Some(folder) = folder
        && authorities.is_none()
        && certificate.is_none()
    {
        return Err(format!(
            "{} has neither {AUTHORITIES} nor {CERTIFICATE}",
            folder.display()
        ));
    }
    let roots = match authorities {
        Some(file) => file_roots(&file).map_err(|reason| format!("{}: {reason}", file.display()))?,
        // With an empty trust store every certificate is refused.
        None => system_roots(),
    };
    let config = trust(roots)?;
    let Some(file) = certificate else {
        return Ok(config.with_no_client_auth());
    };
    identify(config, &file, &file.with_file_name(KEY))
}

/// Completes a TLS configuration with this client's certificate and key, which are PEM files.
///
/// # Errors
///
/// A file cannot be used. The error names it.
pub fn identify(
    config: ConfigBuilder<ClientConfig, WantsClientCert>,
    file: &Path,
    key_file: &Path,
) -> Result<ClientConfig, String> {
    let key = read_pem(key_file).and_then(|pem| PrivateKeyDer::from_pem_slice(&pem));
    let key = key.map_err(|error| {
        format!(
            "{}: {}",
            key_file.display(),
            describe_pem_error(&error, "private key")
        )
    })?;
    let config = certificates(file).and_then(|chain| {
        let config = config.with_client_auth_cert(chain, key);
        config.map_err(|error| error.to_string())
    });
    config.map_err(|reason| format!("{}: {reason}", file.display()))
}

/// The CA certificates in a PEM file.
///
/// # Errors
///
/// The file cannot be used. The error gives the reason, but not the file's name.
pub fn file_roots(file: &Path) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(file)? {
        roots.add(certificate).map_err(|error| error.to_string())?;
    }
    Ok(roots)
}

/// The CA certificates in the system trust store. May be empty.
pub fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    // System stores often have a few certificates that rustls cannot parse.
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// TLS that checks the broker's host name, and accepts only certificates from these issuers.
///
/// # Errors
///
/// The cryptographic provider does not support the default TLS versions.
pub fn trust(roots: RootCertStore) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, String> {
    let config = ClientConfig::builder_with_provider(Arc::new(provider()));
    let config = config.with_safe_default_protocol_versions();
    let config = config.map_err(|error| error.to_string())?;
    Ok(config.with_root_certificates(roots))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates =
        read_pem(file).and_then(|pem| CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>());
    let certificates = certificates.map_err(|error| describe_pem_error(&error, "certificate"))?;
    if certificates.is_empty() {
        return Err("it has no certificate".to_owned());
    }
    Ok(certificates)
}

fn read_pem(file: &Path) -> Result<Vec<u8>, pem::Error> {
    let content = std::fs::read(file).map_err(pem::Error::Io)?;
    Ok(normalize_pem(&content))
}

/// Describes why a file cannot be used. The parser's own messages could quote a key.
fn describe_pem_error(error: &pem::Error, what: &str) -> String {
    match error {
        pem::Error::Io(error) => error.to_string(),
        _ => format!("it has no {what} in PEM"),
    }
}

/// The cryptographic provider. It is passed to rustls explicitly, because a program with several providers
/// has no default.
#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange, and builds without cmake in seconds"
)]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_unusable_key_is_not_quoted() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(KEY);
        std::fs::write(folder.path().join(CERTIFICATE), "").unwrap();
        // Without line breaks the parser takes the whole text for the name of a section.
        let key = "-----BEGIN PRIVATE KEY-----MIGHAgEA-----END PRIVATE KEY-----";
        std::fs::write(&file, key).unwrap();
        let error = client_config(Some(folder.path())).err().unwrap();
        assert_eq!(error, format!("{}: it has no private key in PEM", file.display()));
    }

    #[test]
    fn a_byte_order_mark_hides_no_certificate() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let block = "\u{feff}-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n";
        std::fs::write(file.path(), block.repeat(2)).unwrap();
        assert_eq!(certificates(file.path()).unwrap().len(), 2);
    }
}
