//! TLS to the server: the checks of its certificate, and the client's certificate.

use std::error::Error as StdError;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::VerifierBuilderError;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use thiserror::Error;
use tokio::task::spawn_blocking;
use unanimo_dial::{ClientCertificate, ClientCertificateError, KeyPair, TrustCache};
use unanimo_values::normalize_pem;

use super::connection_string::{Roots, Trust};
use super::server_certificate::Version1Key;

/// The trusted issuers or the client certificate cannot be used.
#[derive(Debug, Error)]
pub enum TlsError {
    /// The file in `sslrootcert` cannot be read, or has no certificate.
    #[error("cannot read certificates from sslrootcert={}: {reason}", file.display())]
    RootFile {
        /// The path given in `sslrootcert`.
        file: PathBuf,
        /// Why the file yields no certificate.
        reason: String,
    },
    /// The system trust store has no usable CA certificates.
    #[error(
        "no CA certificates found in the system trust store ({reason}). Install them (Debian's package is ca-certificates), or \
         name a file: sslrootcert=/path/to/root.pem"
    )]
    NoSystemRoots {
        /// Why none could be loaded from the system.
        reason: String,
    },
    /// A file in `sslcert` or `sslkey` cannot be used.
    #[error(transparent)]
    ClientCertificate(#[from] ClientCertificateError),
    /// The service's driver does not implement
    /// [`Driver::with_client_certificate`](super::driver::Driver::with_client_certificate).
    #[error("the driver does not support client certificates: remove sslcert from the connection string")]
    NoClientCertificates,
    /// The certificates cannot be used.
    #[error(transparent)]
    Verifier(#[from] VerifierBuilderError),
    /// TLS cannot be set up.
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// Uses `ring` for cryptography, because it builds in seconds.
#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange, and neither do PostgreSQL's usual servers"
)]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The TLS client configuration. Each new connection rereads its files, so that certificate rotation needs no
/// restart.
pub struct Tls {
    issuers: Issuers,
    client_certificate: Option<ClientCertificate>,
}

/// The source of the trusted issuers.
enum Issuers {
    Anyone(Arc<Verifier>),
    File(Trust),
    System(Trust, TrustCache<Arc<Verifier>>),
}

impl Tls {
    /// Fails if the trusted issuers cannot be read.
    pub fn new(trust: &Trust) -> Result<Self, TlsError> {
        let verifier = Verifier::new(trust)?;
        let issuers = match trust {
            Trust::Anyone => Issuers::Anyone(verifier),
            Trust::Issuer(roots) | Trust::IssuerAndName(roots) => match roots {
                Roots::File(_) => Issuers::File(trust.clone()),
                Roots::System => Issuers::System(trust.clone(), TrustCache::new(verifier)),
            },
        };
        Ok(Self {
            issuers,
            client_certificate: None,
        })
    }

    /// Adds the certificate with which the client logs in. Fails if its files cannot be read.
    pub fn with_client_certificate(mut self, certificate: &ClientCertificate) -> Result<Self, TlsError> {
        certificate.read(&provider())?;
        self.client_certificate = Some(certificate.clone());
        Ok(self)
    }

    /// TLS for a new connection.
    pub async fn config(&self) -> Result<ClientConfig, Box<dyn StdError + Send + Sync>> {
        let verifier = self.issuers.verifier().await?;
        let builder = ClientConfig::builder_with_provider(Arc::clone(&verifier.provider))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match read_key_pair(self.client_certificate.as_ref()).await? {
            Some(pair) => builder.with_client_auth_cert(pair.chain, pair.key)?,
            None => builder.with_no_client_auth(),
        };
        // With `sslnegotiation=direct` the server refuses a client that does not name the protocol.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(config)
    }
}

impl Issuers {
    async fn verifier(&self) -> Result<Arc<Verifier>, Box<dyn StdError + Send + Sync>> {
        match self {
            Self::Anyone(verifier) => Ok(Arc::clone(verifier)),
            Self::File(trust) => {
                let trust = trust.clone();
                // Runs on a blocking thread, because the disk may stall.
                Ok(spawn_blocking(move || Verifier::new(&trust)).await??)
            }
            Self::System(trust, cache) => {
                let trust = trust.clone();
                Ok(cache.get(move |_| Verifier::new(&trust)).await)
            }
        }
    }
}

/// The current content of a client certificate's files.
///
/// # Errors
///
/// A file cannot be used.
pub async fn read_key_pair(
    certificate: Option<&ClientCertificate>,
) -> Result<Option<KeyPair>, Box<dyn StdError + Send + Sync>> {
    let Some(certificate) = certificate.cloned() else {
        return Ok(None);
    };
    Ok(Some(
        spawn_blocking(move || certificate.read(&provider())).await??,
    ))
}

/// The normalized content of the CA file in `trust`, if it names one, for drivers that have their own TLS.
///
/// # Errors
///
/// The file cannot be read, or has no valid certificate.
pub async fn read_root_pem(
    trust: Option<&Trust>,
) -> Result<Option<Vec<u8>>, Box<dyn StdError + Send + Sync>> {
    let Some(Trust::Issuer(Roots::File(file)) | Trust::IssuerAndName(Roots::File(file))) = trust else {
        return Ok(None);
    };
    let file = file.clone();
    // Parses the content here, because sqlx would print all of a malformed file in its error, including a
    // private key.
    let read = move || add_root_file(&mut RootCertStore::empty(), &file);
    Ok(Some(spawn_blocking(read).await??))
}

/// Adds the certificates of a CA file to an empty store, and returns the file's normalized content.
fn add_root_file(store: &mut RootCertStore, file: &Path) -> Result<Vec<u8>, TlsError> {
    let unusable = |reason: String| TlsError::RootFile {
        file: file.to_owned(),
        reason,
    };
    let content = std::fs::read(file).map_err(|error| unusable(error.to_string()))?;
    let content = normalize_pem(&content);
    for certificate in CertificateDer::pem_slice_iter(&content) {
        let certificate = certificate.map_err(|error| unusable(error.to_string()))?;
        store
            .add(certificate)
            .map_err(|error| unusable(error.to_string()))?;
    }
    if store.is_empty() {
        return Err(unusable("it has no certificate".to_owned()));
    }
    Ok(content)
}

fn web_pki(roots: &Roots, provider: &Arc<CryptoProvider>) -> Result<Arc<WebPkiServerVerifier>, TlsError> {
    let mut store = RootCertStore::empty();
    match roots {
        Roots::File(file) => {
            add_root_file(&mut store, file)?;
        }
        Roots::System => {
            let found = rustls_native_certs::load_native_certs();
            // System stores often have a few certificates that rustls cannot parse.
            store.add_parsable_certificates(found.certs);
            if store.is_empty() {
                let reason = found
                    .errors
                    .first()
                    .map_or("none found".to_owned(), ToString::to_string);
                return Err(TlsError::NoSystemRoots { reason });
            }
        }
    }
    Ok(WebPkiServerVerifier::builder_with_provider(store.into(), Arc::clone(provider)).build()?)
}

/// What is verified besides the server's possession of the private key.
enum Check {
    Nothing,
    Issuer(Arc<WebPkiServerVerifier>),
    IssuerAndName(Arc<WebPkiServerVerifier>),
}

struct Verifier {
    check: Check,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    /// Reads the trusted issuers. Blocks.
    fn new(trust: &Trust) -> Result<Arc<Self>, TlsError> {
        let provider = Arc::new(provider());
        let check = match trust {
            Trust::Anyone => Check::Nothing,
            Trust::Issuer(roots) => Check::Issuer(web_pki(roots, &provider)?),
            Trust::IssuerAndName(roots) => Check::IssuerAndName(web_pki(roots, &provider)?),
        };
        Ok(Arc::new(Self { check, provider }))
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verify =
            |by: &WebPkiServerVerifier| by.verify_server_cert(certificate, intermediates, name, ocsp, now);
        match &self.check {
            Check::Nothing => Ok(ServerCertVerified::assertion()),
            Check::IssuerAndName(by) => verify(by),
            Check::Issuer(by) => match verify(by) {
                // rustls checks the host name last, so this error means that the certificate has passed all
                // other checks.
                Err(rustls::Error::InvalidCertificate(
                    CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
                )) => Ok(ServerCertVerified::assertion()),
                verified => verified,
            },
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        match Version1Key::of(certificate) {
            Some(key) => key.verify_tls12(message, signed, algorithms),
            None => verify_tls12_signature(message, certificate, signed, algorithms),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        match Version1Key::of(certificate) {
            Some(key) => key.verify_tls13(message, signed, algorithms),
            None => verify_tls13_signature(message, certificate, signed, algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
