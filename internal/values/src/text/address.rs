//! Network addresses, and their only parser: for flags, configuration, options and messages.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use thiserror::Error;

use super::secrets::{may_have_secret, unless_secret};

/// Maximum length of a DNS name.
const MAX_HOST_BYTES: usize = 253;
/// Maximum length of the address that an error quotes.
const SHOWN_CHARACTERS: usize = 300;

/// A host and a port, written `host:port`, with an IPv6 address in brackets.
///
/// The parser ignores `http://`, a final slash and surrounding spaces, which often come with a pasted
/// address. Addresses are compared as text, without name resolution.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// Without brackets.
    host: String,
    port: u16,
}

/// A malformed address. Definite: the call that carried it had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "{address:?} is not an address: {problem}; use host:port with a port from 1 to 65535, such as 10.0.0.7:7101"
)]
pub struct AddressError {
    /// The given text, shortened.
    address: String,
    problem: Problem,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
enum Problem {
    #[error("it names no host")]
    NoHost,
    #[error("it names no port")]
    NoPort,
    #[error("{0:?} is not a valid port")]
    BadPort(String),
    #[error("{0:?} is not a valid host")]
    BadHost(String),
    #[error("an IPv6 address must be in brackets, as in [::1]:7101")]
    NoBrackets,
    #[error("TLS is enabled by certificates, not https")]
    Https,
    #[error("{0}:// is not a supported scheme")]
    Scheme(String),
    #[error("an address has no user, password or settings")]
    Credentials,
}

impl Address {
    /// The host. An IPv6 address is returned without its brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port, which is never 0.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether this is a wildcard address (`0.0.0.0`, `[::]`), which a server can bind to but others cannot
    /// call.
    pub fn is_unspecified(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_unspecified())
    }

    /// Whether this is a loopback address, judged by its text.
    pub fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost") || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    /// The address with the same port and another host, which is given without brackets.
    pub fn at(&self, host: &str) -> Result<Self, AddressError> {
        let port = self.port;
        let host = checked_host(host).map_err(|problem| AddressError::new(host, problem))?;
        Ok(Self { host, port })
    }

    /// Parses an address in a configuration file. For compatibility, an IPv6 address may lack its brackets;
    /// the port then follows the last colon.
    pub fn with_bare_ipv6(text: &str) -> Result<Self, AddressError> {
        text.parse().or_else(|error: AddressError| {
            let bare = text.trim().rsplit_once(':').filter(|(host, _)| is_ipv6(host));
            match (&error.problem, bare) {
                (Problem::NoBrackets, Some((host, port))) => format!("[{host}]:{port}").parse(),
                _ => Err(error),
            }
        })
    }

    fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok().map(|ip: IpAddr| ip.to_canonical())
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        parse(text).map_err(|problem| AddressError::new(text, problem))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        match host.contains(':') {
            true => write!(f, "[{host}]:{port}"),
            false => write!(f, "{host}:{port}"),
        }
    }
}

impl AddressError {
    fn new(text: &str, problem: Problem) -> Self {
        // The other problems quote a part of the text.
        let problem = if may_have_secret(text) {
            Problem::Credentials
        } else {
            problem
        };
        let address = unless_secret(text).chars().take(SHOWN_CHARACTERS).collect();
        Self { address, problem }
    }

    /// The given text, shortened.
    pub fn address(&self) -> &str {
        &self.address
    }
}

fn parse(text: &str) -> Result<Address, Problem> {
    let address = without_scheme(text.trim())?.trim_end_matches('/');
    let (host, port) = match address.strip_prefix('[') {
        Some(bracketed) => bracketed
            .split_once(']')
            .filter(|(host, _)| is_ipv6(host))
            .ok_or_else(|| Problem::BadHost(truncate(address)))?,
        None if address.matches(':').count() > 1 => return Err(Problem::NoBrackets),
        None => address.split_at(address.find(':').unwrap_or(address.len())),
    };
    let host = checked_host(host)?;
    let port = match port.strip_prefix(':') {
        Some("") => return Err(Problem::NoPort),
        None if port.is_empty() => return Err(Problem::NoPort),
        Some(port) => port,
        None => return Err(Problem::BadPort(truncate(port))),
    };
    match port.parse() {
        Ok(port) if port != 0 => Ok(Address { host, port }),
        Ok(_) | Err(_) => Err(Problem::BadPort(truncate(port))),
    }
}

fn without_scheme(text: &str) -> Result<&str, Problem> {
    match text.split_once("://") {
        None => Ok(text),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => Ok(rest),
        Some((scheme, _)) if scheme.eq_ignore_ascii_case("https") => Err(Problem::Https),
        Some((scheme, _)) => Err(Problem::Scheme(truncate(scheme))),
    }
}

fn checked_host(host: &str) -> Result<String, Problem> {
    if host.is_empty() {
        return Err(Problem::NoHost);
    }
    if is_ipv6(host) || (host.len() <= MAX_HOST_BYTES && has_name_characters(host)) {
        return Ok(host.to_owned());
    }
    Err(Problem::BadHost(truncate(host)))
}

/// Whether this is an IPv6 address without brackets, optionally with a zone: `fe80::1%eth0`.
fn is_ipv6(host: &str) -> bool {
    let (address, zone) = host.split_once('%').unwrap_or((host, "0"));
    address.parse::<Ipv6Addr>().is_ok() && !zone.is_empty() && has_name_characters(zone)
}

/// Whether a host name or zone has only valid characters. Underscores are invalid in host names, but common
/// in container names.
fn has_name_characters(name: &str) -> bool {
    name.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn truncate(text: &str) -> String {
    text.chars().take(80).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_normalized() {
        let cases = [
            ("127.0.0.1:7101", "127.0.0.1:7101"),
            ("stock:7200", "stock:7200"),
            (
                "Stock-1.shop.svc.cluster.local.:7200",
                "Stock-1.shop.svc.cluster.local.:7200",
            ),
            ("my_stock:7200", "my_stock:7200"),
            ("[::1]:7101", "[::1]:7101"),
            ("[fe80::1%eth0]:7101", "[fe80::1%eth0]:7101"),
            ("0.0.0.0:7101", "0.0.0.0:7101"),
            ("http://stock:7200", "stock:7200"),
            ("HTTP://[::1]:7200/", "[::1]:7200"),
            ("stock:7200/", "stock:7200"),
            (" stock:7200\n", "stock:7200"),
        ];
        for (text, canonical) in cases {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.to_string(), canonical);
            assert_eq!(canonical.parse(), Ok(address));
        }
    }

    #[test]
    fn malformed_addresses_are_refused_with_the_reason_and_an_example() {
        let cases = [
            ("", "no host"),
            (":7101", "no host"),
            ("127.0.0.1", "no port"),
            ("stock", "no port"),
            ("stock:", "no port"),
            ("http://stock", "no port"),
            ("[::1]", "no port"),
            ("7101", "no port"),
            ("stock:0", "\"0\" is not a valid port"),
            ("stock:65536", "\"65536\" is not a valid port"),
            ("stock:http", "\"http\" is not a valid port"),
            ("stock:7200/orders", "\"7200/orders\" is not a valid port"),
            ("[::1]7101", "\"7101\" is not a valid port"),
            ("::1", "in brackets"),
            ("fd00::5:7101", "in brackets"),
            ("stock:7200:7201", "in brackets"),
            ("[stock]:7200", "is not a valid host"),
            ("[::1:7200", "is not a valid host"),
            ("st ock:7200", "\"st ock\" is not a valid host"),
            ("https://stock:7200", "not https"),
            ("dns:///stock:7200", "dns:// is not a supported scheme"),
        ];
        for (text, reason) in cases {
            let error = text.parse::<Address>().unwrap_err();
            assert_eq!(error.address(), text);
            let error = error.to_string();
            assert!(
                error.contains(&format!("{text:?} is not an address")) && error.contains(reason),
                "{error}"
            );
            assert!(error.contains("use host:port"), "{error}");
        }
        let with_user = "shop@stock:7200".parse::<Address>().unwrap_err();
        assert!(
            !format!("{with_user} {with_user:?}").contains("shop"),
            "{with_user}"
        );
        let long = "x".repeat(100_000).parse::<Address>().unwrap_err().to_string();
        assert!(long.len() < 600, "{}", long.len());
    }

    #[test]
    fn a_configuration_file_may_leave_out_the_brackets() {
        for (text, meant) in [
            ("::1:7101", "[::1]:7101"),
            (":::7101", "[::]:7101"),
            ("fe80::1%eth0:7101", "[fe80::1%eth0]:7101"),
            ("[::1]:7101", "[::1]:7101"),
            ("node-1:7101", "node-1:7101"),
        ] {
            assert_eq!(Address::with_bare_ipv6(text).unwrap().to_string(), meant);
        }
        for text in ["::1", "a:b:7101", "7101", "::1:0"] {
            assert!(Address::with_bare_ipv6(text).is_err(), "{text}");
        }
    }

    #[test]
    fn loopback_and_unspecified_addresses_are_recognised() {
        let kind = |text: &str| {
            let address: Address = text.parse().unwrap();
            (address.is_unspecified(), address.is_loopback())
        };
        for text in ["0.0.0.0:1", "[::]:1", "[::ffff:0.0.0.0]:1"] {
            assert_eq!(kind(text), (true, false), "{text}");
        }
        for text in ["127.0.0.1:1", "127.8.8.8:1", "[::1]:1", "localhost:1"] {
            assert_eq!(kind(text), (false, true), "{text}");
        }
        assert_eq!(kind("10.0.0.7:1"), (false, false));
        assert_eq!(kind("stock:1"), (false, false));
        let everywhere: Address = "0.0.0.0:7200".parse().unwrap();
        assert_eq!(everywhere.at("10.0.0.7").unwrap().to_string(), "10.0.0.7:7200");
        assert_eq!(everywhere.at("fd00::7").unwrap().to_string(), "[fd00::7]:7200");
        assert!(everywhere.at("").is_err() && everywhere.at("a b").is_err());
    }
}
