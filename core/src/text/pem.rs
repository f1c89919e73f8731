//! Normalizes the content of PEM files.

/// Starts each block on its own line. Parsers silently skip a block whose `BEGIN` marker does not start a
/// line: after a byte order mark, or in files concatenated without a newline.
pub fn normalize_pem(content: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(content)
        .replace('\u{feff}', "\n")
        .replace("----------BEGIN ", "-----\n-----BEGIN ")
        .into_bytes()
}
