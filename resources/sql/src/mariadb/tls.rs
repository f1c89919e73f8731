//! TLS to the server, and the checks of its certificate.

use std::path::{Path, PathBuf};

use mysql_async::{ClientIdentity, Opts, SslOpts};
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use thiserror::Error;
use unanimo_dial::{ClientCertificate, ClientCertificateError};
use unanimo_values::normalize_pem;

use super::tls_files::TlsFiles;

/// The TLS settings are unusable.
#[derive(Debug, Error)]
pub enum TlsError {
    /// The CA file cannot be read, or has no certificate.
    #[error("cannot read certificates from {} (ssl_ca or MariaDbOptions::issuers): {reason}", file.display())]
    Issuers {
        /// The path given in `issuers` or `ssl_ca`.
        file: PathBuf,
        /// Why the file yields no certificate.
        reason: String,
    },
    /// The system trust store has no CA certificates.
    #[error(
        "no CA certificates found in the system trust store ({reason}). Install them (Debian's package is ca-certificates), or \
         name a file in ssl_ca or MariaDbOptions::issuers"
    )]
    NoSystemIssuers {
        /// Why none could be loaded from the system.
        reason: String,
    },
    /// The settings trust the system's CAs without a host name check, although an attacker can get a
    /// certificate from them.
    #[error(
        "verify_identity=false would accept any public certificate: remove it from the connection string, or name a CA file in \
         ssl_ca or MariaDbOptions::issuers"
    )]
    AnyPublicCertificate,
    /// The client certificate in `ssl_cert` and `ssl_key` cannot be used.
    #[error(transparent)]
    ClientCertificate(#[from] ClientCertificateError),
}

/// TLS settings for these options; none without TLS. `issuers` is the CA file to trust. Only the `files` of
/// the URL enable TLS to a local server.
pub fn tls(
    opts: &Opts,
    url: &str,
    issuers: Option<&Path>,
    files: &TlsFiles,
) -> Result<Option<SslOpts>, TlsError> {
    let settings = url.rsplit_once('?').map_or("", |(_, settings)| settings);
    let has = |wanted| settings.split('&').any(|setting| setting == wanted);
    let is_switched_off = has("require_ssl=false");
    let chosen = opts.ssl_opts().cloned();
    let is_requested = chosen.is_some() || files.issuers.is_some() || files.client_certificate.is_some();
    // Other machines cannot read the traffic of the loopback interface.
    let is_needed = is_requested || !is_local(opts.ip_or_hostname());
    if opts.socket().is_some() || is_switched_off || !is_needed {
        return Ok(None);
    }
    if let Some(certificate) = &files.client_certificate {
        // `Target::connect` adds the certificate.
        certificate.read(&ring())?;
    }
    // The driver uses the process's default cryptographic provider, and panics if several are compiled in and
    // none is the default. This call fails harmlessly if a default is already set.
    let _ = ring().install_default();
    // The driver ignores both parameters unless the URL also has `require_ssl=true`.
    let chosen = chosen.unwrap_or_else(|| {
        SslOpts::default()
            .with_danger_accept_invalid_certs(has("verify_ca=false"))
            .with_danger_skip_domain_validation(has("verify_identity=false"))
    });
    // The driver recognises a wrong name by the text `NotValidForName` in the error, but rustls's message
    // lacks that text. The message quotes the expected name, so expecting the host name `NotValidForName`
    // makes the driver skip the name check, and no other check.
    let is_any_name = chosen.skip_domain_validation() && !chosen.accept_invalid_certs();
    let chosen = chosen.with_danger_tls_hostname_override(is_any_name.then_some("NotValidForName"));
    let chosen = match issuers {
        Some(file) => {
            check(file)?;
            // `Target::connect` adds the certificates.
            chosen
        }
        // The driver needs some CA certificates even if it checks none; its built-in ones suffice.
        None if chosen.accept_invalid_certs() => return Ok(Some(chosen.with_disable_built_in_roots(false))),
        None if is_any_name => return Err(TlsError::AnyPublicCertificate),
        None => with_system_roots(chosen)?,
    };
    Ok(Some(chosen.with_disable_built_in_roots(true)))
}

#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange, and neither do MariaDB's usual servers"
)]
fn ring() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Reads a client certificate for a new connection. Blocks.
pub(super) fn read_identity(files: &ClientCertificate) -> Result<ClientIdentity, ClientCertificateError> {
    let pair = files.read(&ring())?;
    Ok(ClientIdentity::new(pair.chain_pem.into(), pair.key_pem.into()))
}

fn is_local(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse();
    host == "localhost" || address.is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

/// Checks that a file has certificates.
fn check(file: &Path) -> Result<(), TlsError> {
    let unusable = |reason: String| TlsError::Issuers {
        file: file.to_owned(),
        reason,
    };
    let content = std::fs::read(file).map_err(|error| unusable(error.to_string()))?;
    let certificates =
        CertificateDer::pem_slice_iter(&normalize_pem(&content)).collect::<Result<Vec<_>, _>>();
    match certificates {
        Ok(certificates) if certificates.is_empty() => Err(unusable("it has no certificate".to_owned())),
        Ok(_) => Ok(()),
        Err(error) => Err(unusable(error.to_string())),
    }
}

/// Replaces the trusted issuers by those of the system trust store.
pub(super) fn with_system_roots(tls: SslOpts) -> Result<SslOpts, TlsError> {
    let found = rustls_native_certs::load_native_certs();
    // System stores often have a few certificates that rustls cannot parse. The driver would refuse the whole
    // list because of them.
    let is_parsable = |one: &CertificateDer<'static>| RootCertStore::empty().add(one.clone()).is_ok();
    let certificates: Vec<_> = found.certs.into_iter().filter(is_parsable).collect();
    if certificates.is_empty() {
        let reason = found
            .errors
            .first()
            .map_or("none found".to_owned(), ToString::to_string);
        return Err(TlsError::NoSystemIssuers { reason });
    }
    Ok(tls.with_root_certs(certificates.iter().map(|one| one.to_vec().into()).collect()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn tls_is_the_default_for_remote_servers() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let checks = |url: &str| {
            let opts = Opts::from_url(url).unwrap();
            // The file is invalid, which is an error only if TLS is used.
            tls(&opts, url, Some(file.path()), &TlsFiles::default()).is_err()
        };
        for (url, expected) in [
            ("mysql://a:b@db.example/shop", true),
            ("mysql://a:b@10.0.0.1:3307/shop", true),
            ("mysql://a:b@localhost/shop?require_ssl=true", true),
            ("mysql://a:b@db.example/shop?require_ssl=false", false),
            ("mysql://a:b@localhost/shop", false),
            ("mysql://a:b@127.0.0.1/shop", false),
            ("mysql://a:b@[::1]/shop", false),
            ("mysql://a:b@db.example/shop?socket=/run/mysqld.sock", false),
        ] {
            assert_eq!(checks(url), expected, "{url}");
        }
    }

    #[test]
    fn checks_are_relaxed_only_on_request() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &file,
            "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
        )
        .unwrap();
        for (settings, expected) in [
            ("", (false, false)),
            ("?verify_identity=true&verify_ca=true", (false, false)),
            ("?verify_identity=false", (true, false)),
            ("?verify_ca=false", (false, true)),
            ("?require_ssl=true&verify_identity=false", (true, false)),
        ] {
            let url = format!("mysql://a:b@db.example/shop{settings}");
            let chosen = tls(
                &Opts::from_url(&url).unwrap(),
                &url,
                Some(file.path()),
                &TlsFiles::default(),
            )
            .unwrap()
            .unwrap();
            let skipped = (chosen.skip_domain_validation(), chosen.accept_invalid_certs());
            assert_eq!(skipped, expected, "{url}");
        }
    }

    #[test]
    fn the_systems_issuers_need_a_check_of_the_name() {
        let url = "mysql://a:b@db.example/shop?verify_identity=false";
        let refused = tls(&Opts::from_url(url).unwrap(), url, None, &TlsFiles::default());
        assert!(matches!(refused, Err(TlsError::AnyPublicCertificate)));
    }

    #[test]
    fn an_unchecked_certificate_needs_no_system_trust_store() {
        let url = "mysql://a:b@db.example/shop?verify_ca=false";
        let chosen = tls(&Opts::from_url(url).unwrap(), url, None, &TlsFiles::default())
            .unwrap()
            .unwrap();
        assert!(chosen.root_certs().is_empty());
        assert!(!chosen.disable_built_in_roots());
    }
}
