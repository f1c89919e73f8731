//! Parses connection strings like libpq, but the default `sslmode` is `verify-full`, or `disable` if all hosts are local and there is
//! no `sslcert`. `tokio-postgres` does most of the parsing, but lacks the TLS settings for certificates.

use std::path::PathBuf;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use thiserror::Error;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};
use unanimo_core::error_chain;
use unanimo_dial::{ClientCertificate, ClientCertificateError};

/// A connection string that cannot be used.
#[derive(Debug, Error)]
pub enum UrlError {
    /// The string is malformed, or has an unknown setting.
    #[error("cannot parse the connection string: {}", error_chain(.0))]
    Malformed(#[from] tokio_postgres::Error),
    /// The string is a URL with another scheme, or with text before its scheme.
    #[error(
        "the connection string begins with neither postgres:// nor postgresql://; remove any quotes, spaces or driver name"
    )]
    Scheme,
    /// `sslmode` has an unknown value.
    #[error(
        "sslmode={value} in the connection string is not one of disable, allow, prefer, require, verify-ca, verify-full"
    )]
    SslMode {
        /// What the connection string gives for `sslmode`.
        value: String,
    },
    /// The string trusts the system's CAs without a host name check, although an attacker can get a certificate from them.
    #[error(
        "sslmode={value} in the connection string is too weak for the system's CA certificates: use sslmode=verify-full, or name \
         a CA file in sslrootcert"
    )]
    WeakSslMode {
        /// What the connection string gives for `sslmode`.
        value: String,
    },
    /// `sslcert` or `sslkey` is invalid.
    #[error(transparent)]
    ClientCertificate(#[from] ClientCertificateError),
}

/// The checks of a server's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Accepts any certificate; the connection may still be encrypted.
    Anyone,
    /// The certificate's issuer.
    Issuer(Roots),
    /// The certificate's issuer and its host name.
    IssuerAndName(Roots),
}

/// The accepted issuers of certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Roots {
    /// The issuers that the operating system trusts.
    System,
    /// The issuers in a PEM file.
    File(PathBuf),
}

/// A parsed connection string.
#[derive(Clone, Debug)]
pub struct ConnectionString {
    pub config: Config,
    /// The checks of the server's certificate. None without TLS.
    pub trust: Option<Trust>,
    /// None without TLS.
    pub client_certificate: Option<ClientCertificate>,
}

impl ConnectionString {
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let (rest, settings) = match text.split_once("://") {
            Some(("postgres" | "postgresql", _)) => split_url(text),
            // The parser of pairs would quote the URL, with its password, as an unknown setting.
            Some((scheme, _)) if !scheme.contains('=') => return Err(UrlError::Scheme),
            _ => split_pairs(text),
        };
        let mut config: Config = rest.parse()?;
        // `tokio-postgres` takes the TLS server name only from `host`.
        if config.get_hosts().is_empty() {
            for address in config.get_hostaddrs().to_vec() {
                config.host(address.to_string());
            }
        }
        let value = |name| {
            let mut named = settings.iter().rev().filter(|(key, _)| key == name);
            named.next().map(|(_, value)| value.as_str())
        };
        let file = value("sslrootcert").filter(|file| !file.is_empty());
        let roots = match file {
            None | Some("system") => Roots::System,
            Some(file) => Roots::File(file.into()),
        };
        let client_certificate = ClientCertificate::from_settings(value("sslcert"), value("sslkey"))?;
        // Unix sockets do not use TLS. An address in `hostaddr` replaces the host.
        let is_unix = |host: &Host| matches!(host, Host::Unix(_));
        let is_socket = config.get_hostaddrs().is_empty() && config.get_hosts().iter().all(is_unix);
        let (mode, trust) = match value("sslmode") {
            _ if is_socket => (SslMode::Disable, None),
            // Other machines cannot read the traffic of the loopback interface.
            None if is_local(&config) && client_certificate.is_none() => (SslMode::Disable, None),
            None | Some("verify-full") => (SslMode::Require, Some(Trust::IssuerAndName(roots))),
            // Like libpq, refuses the system's CA certificates in modes that do not check the host name.
            Some(value @ ("verify-ca" | "require" | "prefer" | "allow" | "disable"))
                if file == Some("system") || (value == "verify-ca" && file.is_none()) =>
            {
                let value = value.to_owned();
                return Err(UrlError::WeakSslMode { value });
            }
            Some("verify-ca") => (SslMode::Require, Some(Trust::Issuer(roots))),
            // `require` with a root certificate checks the issuer, as in libpq.
            Some("require") if file.is_some() => (SslMode::Require, Some(Trust::Issuer(roots))),
            Some("require") => (SslMode::Require, Some(Trust::Anyone)),
            Some("prefer" | "allow") => (SslMode::Prefer, Some(Trust::Anyone)),
            Some("disable") => (SslMode::Disable, None),
            Some(value) => {
                let value = value.to_owned();
                return Err(UrlError::SslMode { value });
            }
        };
        config.ssl_mode(mode);
        let client_certificate = client_certificate.filter(|_| trust.is_some());
        Ok(Self {
            config,
            trust,
            client_certificate,
        })
    }
}

/// One connection string for each host, in order, for drivers that have their own parser and support only one host.
pub fn urls(config: &Config, trust: Option<&Trust>) -> Vec<String> {
    let (mode, roots) = match trust.filter(|_| config.get_ssl_mode() != SslMode::Disable) {
        None => ("disable", None),
        Some(Trust::Anyone) if config.get_ssl_mode() == SslMode::Prefer => ("prefer", None),
        Some(Trust::Anyone) => ("require", None),
        Some(Trust::Issuer(roots)) => ("verify-ca", Some(roots)),
        Some(Trust::IssuerAndName(roots)) => ("verify-full", Some(roots)),
    };
    let file = match roots {
        Some(Roots::File(file)) => Some(file.as_os_str().as_encoded_bytes()),
        Some(Roots::System) | None => None,
    };
    let (hosts, addresses, ports) = (config.get_hosts(), config.get_hostaddrs(), config.get_ports());
    let url = |index: usize| {
        let host = hosts.get(index).map(|host| match host {
            Host::Tcp(name) => name.as_bytes(),
            Host::Unix(folder) => folder.as_os_str().as_encoded_bytes(),
        });
        let address = addresses.get(index).map(ToString::to_string);
        let port = ports.get(index).or(ports.first()).unwrap_or(&5432).to_string();
        let settings = [
            ("host", host),
            ("hostaddr", address.as_ref().map(String::as_bytes)),
            ("port", Some(port.as_bytes())),
            ("user", config.get_user().map(str::as_bytes)),
            ("password", config.get_password()),
            (
                "dbname",
                config.get_dbname().or(config.get_user()).map(str::as_bytes),
            ),
            ("options", config.get_options().map(str::as_bytes)),
            (
                "application_name",
                config.get_application_name().map(str::as_bytes),
            ),
            ("sslmode", Some(mode.as_bytes())),
            ("sslrootcert", file),
        ];
        let settings = settings
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name}={}", percent_encode(value?, NON_ALPHANUMERIC))));
        format!("postgres:///?{}", settings.collect::<Vec<_>>().join("&"))
    };
    (0..hosts.len().max(addresses.len())).map(url).collect()
}

fn is_local(config: &Config) -> bool {
    let is_local = |host: &Host| match host {
        Host::Unix(_) => true,
        Host::Tcp(name) => {
            let is_loopback = name.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
            name == "localhost" || is_loopback
        }
    };
    config.get_hosts().iter().all(is_local) && config.get_hostaddrs().iter().all(|ip| ip.is_loopback())
}

fn is_tls_setting(name: &str) -> bool {
    ["sslmode", "sslrootcert", "sslcert", "sslkey"].contains(&name)
}

/// The setting in the syntax of `tokio-postgres`, if that differs from libpq's.
fn translate(name: &str, value: &str) -> Option<String> {
    match (name, value) {
        ("target_session_attrs", "primary") => Some("target_session_attrs=read-write".to_owned()),
        ("keepalives_count", _) => Some(format!("keepalives_retries={value}")),
        _ => None,
    }
}

/// If the query's `pairs` have a `host` or `port`, moves the hosts and ports of `url` (given without its query) into them, except those
/// that they override. In libpq the query overrides the URL's authority, whereas `tokio-postgres` would use both.
fn move_hosts_to_query(url: &str, pairs: &mut Vec<String>) -> String {
    let [has_host, has_port] = ["host=", "port="].map(|name| pairs.iter().any(|pair| pair.starts_with(name)));
    if !has_host && !has_port {
        return url.to_owned();
    }
    let start = url.find('@').map(|at| at + 1);
    let (before, rest) = url.split_at(start.or(url.find("//").map(|at| at + 2)).unwrap_or(0));
    let (addresses, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let mut moved = Vec::new();
    for address in addresses.split(',') {
        let (host, port) = match address.rsplit_once(':') {
            Some(parts) if !address.ends_with(']') => parts,
            _ => (address, ""),
        };
        if !has_host && !host.is_empty() {
            moved.push(format!("host={}", host.trim_matches(['[', ']'])));
        }
        if !has_port {
            moved.push(format!("port={port}"));
        }
    }
    moved.append(pairs);
    *pairs = moved;
    format!("{before}{path}")
}

/// Escapes each `@` of a URL if all of them are in the query, as in `?user=me@corp`. `tokio-postgres` would take the first one for the end
/// of the credentials.
fn escape_at_signs(url: &str) -> String {
    let before = url
        .split_once('@')
        .and_then(|(before, _)| before.split_once("//"));
    let query = before.and_then(|(_, rest)| rest.split_once('/')?.1.split_once('?'));
    match query.is_some_and(|(_, query)| query.contains('=')) {
        true => url.replace('@', "%40"),
        false => url.to_owned(),
    }
}

/// Removes the settings that `tokio-postgres` does not know from a URL.
fn split_url(url: &str) -> (String, Vec<(String, String)>) {
    let url = &escape_at_signs(url);
    // A password may contain a question mark.
    let host = url.find('@').unwrap_or(0);
    let Some(query) = url[host..].find('?').map(|at| host + at) else {
        return (url.to_owned(), Vec::new());
    };
    let (mut others, mut settings) = (Vec::new(), Vec::new());
    for pair in url[query + 1..].split('&') {
        match pair.split_once('=') {
            Some((name, value)) if is_tls_setting(name) => {
                let value = percent_decode_str(value).decode_utf8_lossy().into_owned();
                settings.push((name.to_owned(), value));
            }
            Some(("host", hosts)) => others.extend(hosts.split(',').map(|host| format!("host={host}"))),
            Some((name, value)) => others.push(translate(name, value).unwrap_or_else(|| pair.to_owned())),
            None => others.push(pair.to_owned()),
        }
    }
    let base = move_hosts_to_query(&url[..query], &mut others);
    let separator = if others.is_empty() { "" } else { "?" };
    (format!("{base}{separator}{}", others.join("&")), settings)
}

/// Removes the settings that `tokio-postgres` does not know from a list such as `host=a password='b c'`.
fn split_pairs(text: &str) -> (String, Vec<(String, String)>) {
    let (mut others, mut settings) = (String::new(), Vec::new());
    let mut rest = text.trim_start();
    while let Some((name, after)) = rest.split_once('=') {
        let after = after.trim_start();
        let (value, length) = read_value(after);
        let pair = &rest[..rest.len() - after.len() + length];
        if is_tls_setting(name.trim()) {
            settings.push((name.trim().to_owned(), value));
        } else {
            others.push_str(translate(name.trim(), &value).as_deref().unwrap_or(pair));
            others.push(' ');
        }
        rest = after[length..].trim_start();
    }
    // Keeps a name without a value, so that the parser reports it.
    others.push_str(rest);
    (others, settings)
}

/// The value at the beginning of the text, and the length of its representation.
fn read_value(text: &str) -> (String, usize) {
    let is_quoted = text.starts_with('\'');
    let (mut value, mut is_escaped) = (String::new(), false);
    for (at, c) in text.char_indices().skip(usize::from(is_quoted)) {
        match c {
            _ if is_escaped => {
                value.push(c);
                is_escaped = false;
            }
            '\\' => is_escaped = true,
            '\'' if is_quoted => return (value, at + 1),
            c if !is_quoted && c.is_whitespace() => return (value, at),
            c => value.push(c),
        }
    }
    (value, text.len())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> (SslMode, Option<Trust>) {
        let parsed = ConnectionString::parse(text).unwrap();
        (parsed.config.get_ssl_mode(), parsed.trust)
    }

    #[test]
    fn a_remote_server_defaults_to_verify_full() {
        let checked = (SslMode::Require, Some(Trust::IssuerAndName(Roots::System)));
        assert_eq!(parsed("postgres://a:b@db.example/shop"), checked);
        assert_eq!(parsed("host=db.example user=a"), checked);
        // A certificate is required if any of the hosts is remote.
        assert_eq!(parsed("postgres://a:b@localhost,db.example/shop"), checked);
        for address in [
            "hostaddr=10.0.0.5 user=a",
            "host=/run/postgresql hostaddr=10.0.0.5 user=a",
        ] {
            assert_eq!(parsed(address), checked, "{address}");
        }
        for local in [
            "hostaddr=127.0.0.1 user=a",
            "postgres://a@localhost/shop",
            "postgres://a@127.0.0.1:5433/shop",
            "host=/run/postgresql user=a sslmode=verify-full",
        ] {
            assert_eq!(parsed(local).0, SslMode::Disable, "{local}");
        }
    }

    #[test]
    fn sslmode_has_the_same_meaning_as_in_libpq() {
        let file = Roots::File("/a b.pem".into());
        let cases = [
            ("disable", "", SslMode::Disable, None),
            ("prefer", "", SslMode::Prefer, Some(Trust::Anyone)),
            ("require", "", SslMode::Require, Some(Trust::Anyone)),
            (
                "require",
                "/a b.pem",
                SslMode::Require,
                Some(Trust::Issuer(file.clone())),
            ),
            (
                "verify-ca",
                "/a b.pem",
                SslMode::Require,
                Some(Trust::Issuer(file.clone())),
            ),
            (
                "verify-full",
                "system",
                SslMode::Require,
                Some(Trust::IssuerAndName(Roots::System)),
            ),
            (
                "verify-full",
                "/a b.pem",
                SslMode::Require,
                Some(Trust::IssuerAndName(file)),
            ),
        ];
        for (mode, file, expected, trust) in cases {
            let encoded = file.replace(' ', "%20");
            let url =
                format!("postgres://a:p?w@db/shop?sslrootcert={encoded}&connect_timeout=3&sslmode={mode}");
            assert_eq!(parsed(&url), (expected, trust.clone()), "{url}");
            let pairs = format!("host=db sslmode = {mode} sslrootcert='{file}' password='it\\'s'");
            assert_eq!(parsed(&pairs), (expected, trust), "{pairs}");
            let config = ConnectionString::parse(&pairs).unwrap().config;
            assert_eq!(config.get_password(), Some("it's".as_bytes()));
        }
    }

    #[test]
    fn a_client_certificate_enables_tls_unless_the_string_rules_it_out() {
        let files = ClientCertificate::from_settings(Some("/a b.crt"), Some("/b.key")).unwrap();
        for (text, uses_tls) in [
            (
                "postgres://a@localhost/shop?sslcert=/a%20b.crt&sslkey=/b.key",
                true,
            ),
            ("host=db sslcert='/a b.crt' sslkey=/b.key", true),
            ("host=db sslcert='/a b.crt' sslkey=/b.key sslmode=disable", false),
            ("host=/run/postgresql sslcert='/a b.crt' sslkey=/b.key", false),
        ] {
            let parsed = ConnectionString::parse(text).unwrap();
            let verified = Trust::IssuerAndName(Roots::System);
            assert_eq!(parsed.trust, uses_tls.then_some(verified), "{text}");
            assert_eq!(
                parsed.client_certificate,
                files.clone().filter(|_| uses_tls),
                "{text}"
            );
        }
    }

    #[test]
    fn a_value_that_resembles_a_url_does_not_hide_sslmode() {
        for text in [
            "host=localhost password=a://b sslmode=require",
            "postgresql://a@localhost/shop?sslmode=require",
        ] {
            assert_eq!(parsed(text), (SslMode::Require, Some(Trust::Anyone)), "{text}");
        }
    }

    #[test]
    fn a_multi_host_string_yields_one_url_per_host() {
        let text = "host=db1,db2 port=5433,5434 user='a b' password='it\\'s & more' dbname=shop options='-c a=b' \
                    sslrootcert='/a b.pem'";
        let ConnectionString { config, trust, .. } = ConnectionString::parse(text).unwrap();
        let urls = urls(&config, trust.as_ref());
        for (url, (host, port)) in urls.iter().zip([("db1", 5433), ("db2", 5434)]) {
            let one = ConnectionString::parse(url).unwrap();
            assert_eq!(one.trust, trust);
            assert_eq!(one.config.get_hosts(), [Host::Tcp(host.to_owned())]);
            assert_eq!(one.config.get_ports(), [port]);
            assert_eq!(one.config.get_password(), config.get_password());
            let texts = |config: &Config| {
                let texts = [config.get_user(), config.get_dbname(), config.get_options()];
                texts.map(|text| text.unwrap().to_owned())
            };
            assert_eq!(texts(&one.config), ["a b", "shop", "-c a=b"]);
        }
        assert_eq!(urls.len(), 2);
        let socket = ConnectionString::parse("host=/run/postgresql user=a").unwrap();
        let expected = "postgres:///?host=%2Frun%2Fpostgresql&port=5432&user=a&dbname=a&sslmode=disable";
        assert_eq!(super::urls(&socket.config, None), [expected]);
    }

    #[test]
    fn hosts_and_ports_in_the_query_override_those_before_it() {
        for (url, pairs) in [
            ("u@:5433/db?host=/run/pg", "host=/run/pg port=5433"),
            ("u@remote:5433/db?host=/run/pg", "host=/run/pg port=5433"),
            ("u@127.0.0.1/db?port=5433", "host=127.0.0.1 port=5433"),
            ("u@[::1],[::2]:1/db?port=5433", "host=::1,::2 port=5433"),
            ("u@%2Frun%2Fpg/db?port=5433", "host=/run/pg port=5433"),
            ("/db?host=a,b&user=u", "host=a,b port=5432"),
        ] {
            let [actual, expected] = [format!("postgres://{url}"), format!("{pairs} user=u dbname=db")]
                .map(|text| ConnectionString::parse(&text).unwrap().config);
            assert_eq!(actual, expected, "{url}");
        }
    }

    #[test]
    fn an_at_sign_in_the_query_does_not_end_the_credentials() {
        for (url, pairs) in [
            (
                "db:1/shop?user=me@corp&password=p@ss",
                "user=me@corp password=p@ss",
            ),
            ("u@db:1/shop?password=p@ss", "user=u password=p@ss"),
            ("u:a/b?c@db:1/shop", "user=u password=a/b?c"),
        ] {
            let [actual, expected] = [
                format!("postgres://{url}"),
                format!("{pairs} host=db port=1 dbname=shop"),
            ]
            .map(|text| ConnectionString::parse(&text).unwrap().config);
            assert_eq!(actual, expected, "{url}");
        }
    }

    #[test]
    fn libpq_names_of_settings_are_translated() {
        let config = |text: &str| ConnectionString::parse(text).unwrap().config;
        let expected = config("host=db port=1 target_session_attrs=read-write keepalives_retries=3");
        for text in [
            "postgres://db:1?target_session_attrs=primary&keepalives_count=3",
            "host=db port=1 target_session_attrs='primary' keepalives_count = 3",
        ] {
            assert_eq!(config(text), expected, "{text}");
        }
    }

    #[test]
    fn a_bad_string_is_refused() {
        let error = ConnectionString::parse("postgres://a@db/shop?sslmode=full").unwrap_err();
        assert!(error.to_string().contains("sslmode=full"), "{error}");
        for bad in ["postgres://a@db/shop?sslcolour=red", "host", "host=db port=many"] {
            assert!(ConnectionString::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_url_with_another_scheme_is_not_quoted() {
        for scheme in [
            "postgresql+asyncpg",
            "jdbc:postgresql",
            " postgres",
            "\"postgres",
            "mariadb",
        ] {
            let url = format!("{scheme}://a:secret@db/shop?sslmode=require");
            let error = error_chain(&ConnectionString::parse(&url).unwrap_err());
            assert!(!error.contains("secret"), "{error}");
        }
        ConnectionString::parse("host=db password=a://b").unwrap();
    }

    #[test]
    fn the_systems_issuers_need_verify_full() {
        for settings in [
            "sslmode=verify-ca",
            "sslmode=verify-ca sslrootcert=system",
            "sslmode=require sslrootcert=system",
            "sslmode=prefer sslrootcert=system",
        ] {
            let error = ConnectionString::parse(&format!("host=db {settings}")).unwrap_err();
            assert!(matches!(error, UrlError::WeakSslMode { .. }), "{settings}");
        }
    }
}
