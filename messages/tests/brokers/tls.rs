//! TLS for a proxy in front of a test server that has none.

use std::path::Path;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use tokio_rustls::TlsAcceptor;
use unanimo_messages::broker::file_roots;

/// The proxy's side of TLS, which requires a client certificate (mutual TLS) if `asks_clients`.
pub(crate) fn acceptor(folder: &Path, asks_clients: bool) -> TlsAcceptor {
    #[allow(deprecated, reason = "the feature `broker` enables only this provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = if asks_clients {
        let roots = Arc::new(file_roots(&folder.join("root.crt")).unwrap());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
        config.with_client_cert_verifier(verifier.build().unwrap())
    } else {
        config.with_no_client_auth()
    };
    let chain = CertificateDer::pem_file_iter(folder.join("server.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(folder.join("server.key")).unwrap();
    let config = config.with_single_cert(chain.map(Result::unwrap).collect(), key);
    TlsAcceptor::from(Arc::new(config.unwrap()))
}
