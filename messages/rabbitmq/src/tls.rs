//! Checks the server's certificate: its issuer and its name.

use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use unanimo_messages::broker::{file_roots, system_roots, trust};

/// Trusts the CA certificates in the file, or those in the system trust store.
pub(crate) fn client_config(root_file: Option<&Path>) -> Result<Arc<ClientConfig>, String> {
    let roots = match root_file {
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
    Ok(Arc::new(trust(roots)?.with_no_client_auth()))
}
