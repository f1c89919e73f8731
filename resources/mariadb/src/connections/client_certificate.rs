//! The client certificate in a connection string, for accounts with `REQUIRE X509`. The driver's own parser has no such settings.

use mysql_async::ClientIdentity;
use percent_encoding::percent_decode_str;
use unanimo_participant::database::{ClientCertificate, ClientCertificateError};

use super::tls::ring;

/// Removes `ssl_cert` and `ssl_key` from a URL. Also accepts the spellings of other clients, `ssl-cert` and `sslcert`.
pub(crate) fn split_url(url: &str) -> Result<(String, Option<ClientCertificate>), ClientCertificateError> {
    // An @ in the first name shows that the question mark belongs to a password, which the caller reports.
    let is_query =
        |(_, query): &(&str, &str)| !query.split('=').next().is_some_and(|name| name.contains('@'));
    let Some((base, query)) = url.split_once('?').filter(is_query) else {
        return Ok((url.to_owned(), None));
    };
    let (mut certificate, mut key, mut others) = (None, None, Vec::new());
    for setting in query.split('&') {
        let (name, value) = setting.split_once('=').unwrap_or_default();
        let value = Some(percent_decode_str(value).decode_utf8_lossy());
        match name.replace(['_', '-'], "").as_str() {
            "sslcert" => certificate = value,
            "sslkey" => key = value,
            _ => others.push(setting),
        }
    }
    let files = ClientCertificate::from_settings(certificate.as_deref(), key.as_deref())?;
    Ok((format!("{base}?{}", others.join("&")), files))
}

/// Reads the files for a new connection. Blocks.
pub(super) fn read_identity(files: &ClientCertificate) -> Result<ClientIdentity, ClientCertificateError> {
    let pair = files.read(&ring())?;
    Ok(ClientIdentity::new(pair.chain_pem.into(), pair.key_pem.into()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_certificates_settings_are_removed_and_the_others_stay() {
        let files = ClientCertificate::from_settings(Some("/a b.crt"), Some("/b.key")).unwrap();
        for (query, others) in [
            ("ssl_cert=/a%20b.crt&ssl_key=/b.key", ""),
            (
                "ssl-cert=/a%20b.crt&verify_ca=false&ssl-key=/b.key",
                "verify_ca=false",
            ),
            ("a=1&sslkey=/b.key&sslcert=/a%20b.crt&b", "a=1&b"),
        ] {
            let split = split_url(&format!("mysql://u@db/shop?{query}")).unwrap();
            assert_eq!(split, (format!("mysql://u@db/shop?{others}"), files.clone()));
        }
    }
}
