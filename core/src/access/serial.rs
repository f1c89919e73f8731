//! Certificate serial numbers in a canonical form, because tools print them differently.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;

use thiserror::Error;

/// Maximum digits of a serial number: 20 bytes and a sign byte.
const MAX_DIGITS: usize = 42;

/// The serial number of a certificate, in hexadecimal as `openssl x509 -serial` prints it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SerialNumber(String);

/// A malformed serial number.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "{text:?} is not a serial number: use the hexadecimal digits that `openssl x509 -noout -serial -in tls.crt` prints"
)]
pub struct SerialError {
    text: String,
}

/// Normalizes to whole bytes without leading zero bytes, in upper case. Some tools write colons and lower
/// case.
impl FromStr for SerialNumber {
    type Err = SerialError;

    fn from_str(text: &str) -> Result<Self, SerialError> {
        let digits: String = text.chars().filter(|character| *character != ':').collect();
        let is_number = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        if !is_number || digits.is_empty() || digits.len() > MAX_DIGITS {
            let text = text.chars().take(64).collect();
            return Err(SerialError { text });
        }
        let digits = digits.trim_start_matches('0').to_ascii_uppercase();
        let bytes = digits.len().div_ceil(2).max(1);
        Ok(Self(format!("{digits:0>width$}", width = 2 * bytes)))
    }
}

impl fmt::Display for SerialNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Borrow<str> for SerialNumber {
    fn borrow(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_numbers_are_normalized() {
        for (text, spelling) in [
            ("0", "00"),
            ("0a", "0A"),
            ("a1b", "0A1B"),
            ("00:fe:01", "FE01"),
            ("FE01", "FE01"),
        ] {
            let serial: SerialNumber = text.parse().unwrap();
            assert_eq!(serial.to_string(), spelling);
            assert_eq!(spelling.parse(), Ok(serial));
        }
        for text in ["", ":", "0x1", "serial=01", &"1".repeat(43)] {
            assert!(text.parse::<SerialNumber>().is_err(), "{text}");
        }
    }
}
