//! Checks the server's certificate, by its issuer and its name, and presents the client's.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use unanimo_messages::broker::{file_roots, identify, system_roots, trust};

/// The PEM files that a URL names. They are read for each connection.
#[derive(Default)]
pub(crate) struct TlsFiles {
    pub(crate) roots: Option<PathBuf>,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

impl TlsFiles {
    /// Trusts the CA certificates in the file, or those in the system trust store.
    pub(crate) fn client_config(&self) -> Result<Arc<ClientConfig>, String> {
        let roots = match &self.roots {
            Some(file) => file_roots(file).map_err(|reason| {
                let file = file.display();
                format!("cannot read certificates from cacertfile={file}: {reason}")
            })?,
            None => system_roots(),
        };
        if roots.is_empty() {
            return Err(
                "no CA certificates found in the system trust store. Install them (Debian's package is ca-certificates), or name a file: \
                 cacertfile=/path/to/root.pem"
                    .to_owned(),
            );
        }
        let config = trust(roots)?;
        let config = match (&self.certificate, &self.key) {
            (None, None) => config.with_no_client_auth(),
            (None, Some(_)) => return Err("the URL has a keyfile but no certfile: add it".to_owned()),
            // One file may have both.
            (Some(certificate), key) => identify(config, certificate, key.as_ref().unwrap_or(certificate))
                .map_err(|reason| {
                    format!("cannot use the client certificate (certfile and keyfile): {reason}")
                })?,
        };
        Ok(Arc::new(config))
    }
}
