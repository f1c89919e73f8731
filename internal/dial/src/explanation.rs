//! Errors of the TLS library in words. The library displays most of them as Rust's debug text.

use std::fmt::Debug;

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error, OtherError};
use unanimo_values::Timestamp;

/// Why a certificate is refused, as a sentence about "it". Omits the time of the check, which would defeat
/// the deduplication of log lines.
pub fn explain_refusal(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(problem) => explain_certificate(problem),
        Error::InconsistentKeys(_) => "its first certificate does not match tls.key".to_owned(),
        Error::InvalidMessage(problem) => format!("a message is malformed ({})", in_words(problem)),
        Error::PeerIncompatible(problem) => format!("the peer needs TLS 1.3 ({})", in_words(problem)),
        Error::PeerMisbehaved(problem) => format!("the peer broke the protocol ({})", in_words(problem)),
        Error::General(text) => text.clone(),
        Error::Other(OtherError(cause)) => cause.to_string(),
        other => in_words(other),
    }
}

fn explain_certificate(problem: &CertificateError) -> String {
    let date = |time: &UnixTime| Timestamp::from_unix_ms(time.as_secs().saturating_mul(1000)).date();
    match problem {
        CertificateError::NotValidYetContext { not_before, .. } => format!(
            "it is not valid before {}, which is in the future by this machine's clock",
            date(not_before)
        ),
        CertificateError::ExpiredContext { not_after, .. } => format!("it expired at {}", date(not_after)),
        CertificateError::InvalidPurposeContext { required, .. } => format!(
            "its extended key usage lacks {required}: nodes and participants need server and client authentication, others client \
             authentication"
        ),
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "its chain has an unsupported signature; authorities need RSA, Ed25519, or ECDSA P-256 or P-384 with SHA-256 or SHA-384"
                .to_owned()
        }
        // Authorities of one cluster have the same name: the library may try the wrong authority's key and
        // report a bad signature.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "no authority in ca.crt has issued it; append the intermediate certificates to tls.crt, or add its authority to ca.crt"
                .to_owned()
        }
        CertificateError::Revoked => "an operator has revoked it".to_owned(),
        CertificateError::Other(OtherError(cause)) => match cause.downcast_ref() {
            Some(problem) => explain_chain(problem),
            // An error of our own verifier, such as a missing role.
            None => cause.to_string(),
        },
        other => format!("it is malformed or unsupported ({})", in_words(other)),
    }
}

/// Explains the errors of the verifier for which rustls has no variant.
fn explain_chain(problem: &webpki::Error) -> String {
    let text = match problem {
        webpki::Error::NameConstraintViolation | webpki::Error::MalformedNameConstraint => {
            "the name constraints of an authority in its chain do not permit it. Constraints on DNS names and IP addresses are \
             supported, those on URIs and subjects are not: use an authority without the latter"
        }
        webpki::Error::CaUsedAsEndEntity => "it is the certificate of an authority; issue one with CA:FALSE",
        webpki::Error::EndEntityUsedAsCa => {
            "its issuer is no authority; give the issuer a certificate with CA:TRUE"
        }
        webpki::Error::PathLenConstraintViolated => {
            "its chain has more intermediate certificates than an authority's pathlen permits; use an issuer closer to the root"
        }
        webpki::Error::UnsupportedCertVersion => {
            "it is an X.509 version 1 certificate. Issue one of version 3, e.g. with extendedKeyUsage=clientAuth"
        }
        webpki::Error::UnsupportedCriticalExtension => {
            "its chain has a critical extension that is not supported; issue it without marking that extension as critical"
        }
        other => return format!("it is malformed or unsupported ({})", in_words(other)),
    };
    text.to_owned()
}

/// The name of an enum's variant as words: `BadEncoding` becomes "bad encoding". Drops the variant's fields.
pub fn in_words(variant: &impl Debug) -> String {
    let (mut words, mut follows_lowercase) = (String::new(), false);
    for letter in format!("{variant:?}")
        .chars()
        .take_while(char::is_ascii_alphanumeric)
    {
        if follows_lowercase && letter.is_ascii_uppercase() {
            words.push(' ');
        }
        follows_lowercase = !letter.is_ascii_uppercase();
        words.push(letter.to_ascii_lowercase());
    }
    words
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::{InvalidMessage, PeerIncompatible};

    use super::*;

    #[test]
    fn errors_without_a_text_of_their_own_are_explained_in_words() {
        let other = |cause| Error::from(CertificateError::Other(OtherError(cause)));
        for (error, expected) in [
            (
                CertificateError::BadEncoding.into(),
                "it is malformed or unsupported (bad encoding)",
            ),
            (
                other(Arc::new(webpki::Error::MaximumPathDepthExceeded)),
                "it is malformed or unsupported (maximum path depth exceeded)",
            ),
            (
                other(Arc::new(std::io::Error::other("it has no role"))),
                "it has no role",
            ),
            (
                InvalidMessage::MissingData("u8").into(),
                "a message is malformed (missing data)",
            ),
            (
                PeerIncompatible::Tls12NotOffered.into(),
                "the peer needs TLS 1.3 (tls12 not offered)",
            ),
        ] {
            assert_eq!(explain_refusal(&error), expected);
        }
    }
}
