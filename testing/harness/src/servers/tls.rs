//! Certificates for servers and clients of this machine, and TLS for a proxy in front of a server that has
//! none.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;

use super::server::run;
use crate::ServerError;

const SCRIPT: &str = r#"
set -e
root() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 36500 -subj "/CN=$1" -keyout $1.key -out $1.crt; }
issue() {
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj "/CN=$1" -keyout $1.key -out $1.csr
    printf "subjectAltName=DNS:localhost\nextendedKeyUsage=serverAuth,clientAuth\n" >extensions
    openssl x509 -req -in $1.csr -CA root.crt -CAkey root.key -set_serial $2 -days 36500 -extfile extensions -out $1.crt
}
root root; root other; issue server 1; issue client 2
own="-key server.key -subj /CN=localhost -days 36500"
openssl req -x509 $own -out authority.crt
# OpenSSL 3.2 and later need the option for version 1, which earlier releases lack.
openssl req -x509v1 -config /dev/null $own -out version1.crt 2>/dev/null || openssl x509 -req -in server.csr -signkey server.key -out version1.crt
chmod a+r authority.crt version1.crt
mkdir trusted mutual untrusted
cp root.crt trusted/ca.crt; cp other.crt untrusted/ca.crt
cp root.crt mutual/ca.crt; cp client.crt mutual/tls.crt; cp client.key mutual/tls.key
"#;

/// Makes the files `root.crt`, `server.crt` and `server.key` for a server at `localhost`, and folders for its
/// clients: `trusted` has the root CA, `mutual` also has a client certificate, and `untrusted` has only an
/// unrelated CA. `authority.crt` and `version1.crt` are self-signed certificates for the server's key that
/// rustls refuses.
pub fn make_certificates(folder: &Path) -> Result<(), ServerError> {
    let mut script = Command::new("/bin/sh");
    run("openssl", script.args(["-c", SCRIPT]).current_dir(folder))
}

/// The server's side of TLS, with the files that [`make_certificates`] has made in `folder`. It requires a
/// client certificate if `asks_clients`, and offers the protocols in `alpn`, such as `h2`.
///
/// # Panics
///
/// If the files are missing or unusable.
pub fn tls_acceptor(folder: &Path, asks_clients: bool, alpn: &[&str]) -> TlsAcceptor {
    let certificate = |name| CertificateDer::from_pem_file(folder.join(name)).expect("a certificate");
    #[allow(deprecated, reason = "the workspace enables only this provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions");
    let config = if asks_clients {
        let mut roots = RootCertStore::empty();
        roots.add(certificate("root.crt")).expect("a valid root");
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        config.with_client_cert_verifier(verifier.build().expect("there is a root"))
    } else {
        config.with_no_client_auth()
    };
    let key = PrivateKeyDer::from_pem_file(folder.join("server.key")).expect("the server's key");
    let mut config = config
        .with_single_cert(vec![certificate("server.crt")], key)
        .expect("the key belongs to the certificate");
    config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
    TlsAcceptor::from(Arc::new(config))
}
