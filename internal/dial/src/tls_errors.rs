//! Recognises the causes of a failed TLS handshake. Looks at the error's text, because drivers wrap the error
//! of rustls in types that hide it.

/// The alerts with which a server refuses a client's certificate. OpenSSL sends `DecryptError` if it trusts a
/// CA with the issuer's name, but another key.
const CERTIFICATE_ALERTS: [&str; 7] = [
    "DecryptError",
    "UnknownCA",
    "BadCertificate",
    "UnsupportedCertificate",
    "CertificateExpired",
    "CertificateRevoked",
    "CertificateUnknown",
];

/// Adds the remedy to a login's error, if a certificate has caused it. `ca_setting` names the setting for the
/// trusted CAs.
pub fn explain_certificate_error(error: &str, ca_setting: &str) -> Option<String> {
    let has = |prefix: &str, causes: &[&str]| {
        causes
            .iter()
            .any(|cause| error.contains(&format!("{prefix}: {cause}")))
    };
    // A trusted CA with the issuer's name, but another key, causes `BadSignature`.
    if has("invalid peer certificate", &["UnknownIssuer", "BadSignature"]) {
        return Some(format!(
            "{error}; name the CA that issued the server's certificate in {ca_setting}"
        ));
    }
    if has("received fatal alert", &["CertificateRequired"]) {
        return Some(format!(
            "{error}; name a client certificate and its key in the connection string"
        ));
    }
    has("received fatal alert", &CERTIFICATE_ALERTS).then(|| {
        format!("{error}; the server refused the client certificate: check its validity, and that the server trusts its CA")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_side_has_its_own_remedy() {
        for (error, remedy) in [
            (
                "invalid peer certificate: BadSignature",
                Some("server's certificate in SETTING"),
            ),
            (
                "received fatal alert: DecryptError",
                Some("refused the client certificate"),
            ),
            (
                "received fatal alert: CertificateRequired",
                Some("name a client certificate"),
            ),
            ("received fatal alert: ProtocolVersion", None),
        ] {
            let explained = explain_certificate_error(error, "SETTING");
            let has_remedy = explained
                .as_ref()
                .map(|text| remedy.is_some_and(|remedy| text.contains(remedy)));
            assert_eq!(has_remedy, remedy.map(|_| true), "{explained:?}");
        }
    }
}
