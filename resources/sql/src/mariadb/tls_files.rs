//! The PEM files that a connection string names for TLS. The driver's own parser has no such settings.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use unanimo_dial::{ClientCertificate, ClientCertificateError};

use super::url_settings::split_query;

/// The files in a connection string.
#[derive(Debug, Default, PartialEq)]
pub struct TlsFiles {
    /// The trusted CA certificates.
    pub issuers: Option<PathBuf>,
    /// For accounts with `REQUIRE X509`.
    pub client_certificate: Option<ClientCertificate>,
}

/// Removes `ssl_ca`, `ssl_cert` and `ssl_key` from a URL. Also accepts the spellings of other clients, such
/// as `ssl-ca` and `sslcert`.
pub fn split_url(url: &str) -> Result<(String, TlsFiles), ClientCertificateError> {
    let Some((base, query)) = split_query(url) else {
        return Ok((url.to_owned(), TlsFiles::default()));
    };
    let (mut issuers, mut certificate, mut key, mut others) = (None, None, None, Vec::new());
    for setting in query.split('&') {
        let (name, value) = setting.split_once('=').unwrap_or_default();
        let value = Some(percent_decode_str(value).decode_utf8_lossy());
        match name.replace(['_', '-'], "").as_str() {
            "sslca" => issuers = value,
            "sslcert" => certificate = value,
            "sslkey" => key = value,
            _ => others.push(setting),
        }
    }
    let files = TlsFiles {
        issuers: issuers
            .filter(|file| !file.is_empty())
            .map(|file| PathBuf::from(&*file)),
        client_certificate: ClientCertificate::from_settings(certificate.as_deref(), key.as_deref())?,
    };
    Ok((format!("{base}?{}", others.join("&")), files))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_files_are_removed_and_the_other_settings_stay() {
        let files = || TlsFiles {
            issuers: Some("/ca.pem".into()),
            client_certificate: ClientCertificate::from_settings(Some("/a b.crt"), Some("/b.key")).unwrap(),
        };
        for (query, others) in [
            ("ssl_ca=/ca.pem&ssl_cert=/a%20b.crt&ssl_key=/b.key", ""),
            (
                "ssl-cert=/a%20b.crt&verify_ca=false&ssl-key=/b.key&ssl-ca=%2Fca.pem",
                "verify_ca=false",
            ),
            ("a=1&sslkey=/b.key&sslca=/ca.pem&sslcert=/a%20b.crt&b", "a=1&b"),
        ] {
            let split = split_url(&format!("mysql://u@db/shop?{query}")).unwrap();
            assert_eq!(split, (format!("mysql://u@db/shop?{others}"), files()));
        }
    }

    /// A template may leave a setting empty.
    #[test]
    fn an_empty_setting_names_no_file() {
        let (_, files) = split_url("mysql://u@db/shop?ssl_ca=").unwrap();
        assert_eq!(files, TlsFiles::default());
    }
}
