//! Reads and parses PEM files. Errors never quote a file's content, whereas those of the parser could quote a
//! private key.

use std::path::Path;
use std::{fs, io};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use unanimo_values::normalize_pem;

/// Maximum size of a file.
const MAX_BYTES: u64 = 1024 * 1024;

const ENCRYPTED: &str = "it is encrypted; remove the passphrase with `openssl pkey`";

/// The content of a file, which is refused if it is too large for a certificate.
pub fn read(file: &Path) -> io::Result<Vec<u8>> {
    let bytes = fs::metadata(file)?.len();
    if bytes > MAX_BYTES {
        return Err(io::Error::other(format!(
            "it has {bytes} bytes, the limit is {MAX_BYTES}"
        )));
    }
    fs::read(file)
}

/// All certificates of a file: at least one.
pub fn parse_certificates(content: &[u8]) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    let certificates = CertificateDer::pem_slice_iter(&normalize_pem(content)).collect::<Result<Vec<_>, _>>();
    match certificates {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        // The parser also decodes a key in the same file.
        Err(_) if is_encrypted(content) => Err(ENCRYPTED),
        _ => Err("it has no certificate in PEM"),
    }
}

/// The first private key of a file.
pub fn parse_key(content: &[u8]) -> Result<PrivateKeyDer<'static>, &'static str> {
    PrivateKeyDer::from_pem_slice(&normalize_pem(content)).map_err(|_| match is_encrypted(content) {
        true => ENCRYPTED,
        false => "it has no private key in PEM",
    })
}

/// An encrypted key has "ENCRYPTED" in its PEM label (PKCS #8), or in a header (older formats).
fn is_encrypted(content: &[u8]) -> bool {
    String::from_utf8_lossy(content).contains("ENCRYPTED")
}

/// Checks that the provider can sign with a key.
pub fn check_key(key: &PrivateKeyDer<'_>, provider: &CryptoProvider) -> Result<(), &'static str> {
    match provider.key_provider.load_private_key(key.clone_key()) {
        Ok(_) => Ok(()),
        Err(_) => Err(
            "it is malformed or of an unsupported type; use ECDSA P-256 or P-384, Ed25519, or RSA of 2048 to 4096 bits",
        ),
    }
}
