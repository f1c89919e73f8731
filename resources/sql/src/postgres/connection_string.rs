//! Turns a connection string into the configuration of a driver. It means what it means to libpq, with the
//! same environment variables and files, but the default `sslmode` is `verify-full`, or `disable` if all
//! hosts are local and there is no `sslcert`.

use std::path::{Path, PathBuf};

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use thiserror::Error;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};
use unanimo_dial::{ClientCertificate, ClientCertificateError};
use unanimo_values::{URL_ESCAPES, UnfitSetting, error_chain};

use super::libpq_settings::{Environment, LibpqSettings, in_home};
use crate::spelling::{MYSQL_FORM, POSTGRES_FORM, SpellingError};

/// The folders in which libpq looks for the server's socket if no host is named: that of Linux distributions,
/// and PostgreSQL's own.
pub(super) const SOCKET_FOLDERS: [&str; 2] = ["/var/run/postgresql", "/tmp"];

/// A connection string that cannot be used.
#[derive(Debug, Error)]
pub enum UrlError {
    /// A setting has an invalid value.
    #[error("cannot parse the connection string, or a PG… variable: {}", error_chain(.0))]
    Malformed(#[from] tokio_postgres::Error),
    /// The string is in quotes, or has the form of another driver.
    #[error(transparent)]
    Spelling(#[from] SpellingError),
    /// The string names MariaDB or MySQL.
    #[error("the connection string is not for PostgreSQL: write {POSTGRES_FORM}")]
    Scheme,
    /// A separator is wrong or not escaped, so that a password may have become part of another value.
    #[error(
        "cannot tell the parts of the connection string apart: write {POSTGRES_FORM}, or {MYSQL_FORM}; {URL_ESCAPES}"
    )]
    Separator,
    /// libpq has no such setting. Its name may be a part of the password.
    #[error(
        "setting number {number} of {place} is unknown: remove it, or use libpq's name for it; {URL_ESCAPES}"
    )]
    UnknownSetting {
        /// Its position, from 1. In a URL the count begins after the question mark.
        number: usize,
        /// The connection string, or its service.
        place: &'static str,
    },
    /// A `PG…` variable is in quotes.
    #[error("the environment variable {name}: {problem}")]
    Variable {
        /// The name of the variable.
        name: &'static str,
        /// What is wrong with its value.
        problem: UnfitSetting,
    },
    /// A setting has no `=`, or its quote is not closed.
    #[error(
        "cannot parse the connection string: each setting needs the form name=value, and each quote its end"
    )]
    MissingValue,
    /// libpq has this setting, but this library cannot honour it.
    #[error("the setting {setting} is not supported with this value; remove it: {remedy}")]
    Unsupported {
        /// The name of the setting, and of its environment variable.
        setting: String,
        /// What to use instead.
        remedy: &'static str,
    },
    /// No service file has the service that `service` or `PGSERVICE` names.
    #[error("no section [{name}] in PGSERVICEFILE, ~/.pg_service.conf or PGSYSCONFDIR/pg_service.conf")]
    Service {
        /// The name of the service.
        name: String,
    },
    /// `sslmode` has an unknown value.
    #[error(
        "sslmode in the connection string or PGSSLMODE is not one of disable, allow, prefer, require, verify-ca, verify-full"
    )]
    SslMode,
    /// The string trusts the system's CAs without a host name check, although an attacker can get a
    /// certificate from them.
    #[error(
        "sslmode={value} in the connection string or PGSSLMODE is too weak for the system's CA certificates: use sslmode=verify-full, or name \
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
    /// The settings that `tokio-postgres` understands by itself.
    pub config: Config,
    /// The checks of the server's certificate. None without TLS.
    pub trust: Option<Trust>,
    /// None without TLS.
    pub client_certificate: Option<ClientCertificate>,
    /// libpq's password file, which need not exist.
    pub passfile: Option<PathBuf>,
}

impl ConnectionString {
    /// Parses a URL or a list of `key=value`. As in libpq, the environment supplies the settings that the
    /// text omits.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        Self::parse_in(text, &|name| {
            std::env::var(name).ok().filter(|value| !value.is_empty())
        })
    }

    fn parse_in(text: &str, environment: Environment<'_>) -> Result<Self, UrlError> {
        let mut settings = LibpqSettings::collect(text, environment)?;
        let [sslmode, file, certificate, key, passfile] =
            ["sslmode", "sslrootcert", "sslcert", "sslkey", "passfile"].map(|name| settings.take(name));
        let mut config = to_config(settings)?;
        let default_file = |name| {
            let file = in_home(environment, ".postgresql")?.join(name);
            file.to_str().filter(|_| file.exists()).map(str::to_owned)
        };
        // Without `sslmode` libpq would not verify the server, so its default file may be meant for another
        // one.
        let file = file.or_else(|| sslmode.as_ref().and_then(|_| default_file("root.crt")));
        let file = file.as_deref();
        let roots = match file {
            None | Some("system") => Roots::System,
            Some(file) => Roots::File(file.into()),
        };
        let has_certificate = certificate.is_some();
        let (certificate, key) = match (certificate, default_file("postgresql.crt")) {
            (None, default @ Some(_)) => (default, key.or_else(|| default_file("postgresql.key"))),
            (certificate, _) => (certificate, key),
        };
        let client_certificate = ClientCertificate::from_settings(certificate.as_deref(), key.as_deref())?;
        // Unix sockets do not use TLS. An address in `hostaddr` replaces the host.
        let is_unix = |host: &Host| matches!(host, Host::Unix(_));
        let is_socket = config.get_hostaddrs().is_empty() && config.get_hosts().iter().all(is_unix);
        let (mode, trust) = match sslmode.as_deref() {
            _ if is_socket => (SslMode::Disable, None),
            // Other machines cannot read the traffic of the loopback interface.
            None if is_local(&config) && !has_certificate => (SslMode::Disable, None),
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
            Some(_) => return Err(UrlError::SslMode),
        };
        config.ssl_mode(mode);
        let client_certificate = client_certificate.filter(|_| trust.is_some());
        Ok(Self {
            config,
            trust,
            client_certificate,
            passfile: passfile
                .map(PathBuf::from)
                .or_else(|| in_home(environment, ".pgpass")),
        })
    }
}

/// Fills in libpq's defaults, so that all drivers reach the same server as the same user.
fn to_config(mut settings: LibpqSettings) -> Result<Config, UrlError> {
    let password = settings.take_bytes("password");
    let mut config: Config = settings.into_pairs().parse()?;
    if let Some(password) = password {
        config.password(password);
    }
    if config.get_hosts().is_empty() {
        // `tokio-postgres` takes the TLS server name only from `host`.
        for address in config.get_hostaddrs().to_vec() {
            config.host(address.to_string());
        }
    }
    if config.get_hosts().is_empty() {
        let [packaged, own] = SOCKET_FOLDERS;
        config.host(if Path::new(packaged).exists() {
            packaged
        } else {
            own
        });
    }
    if config.get_ports().is_empty() {
        config.port(5432);
    }
    if config.get_user().is_none()
        && let Ok(user) = whoami::username()
    {
        config.user(user);
    }
    Ok(config)
}

/// One connection string for each host, in order, for drivers that have their own parser and support only one
/// host.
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ConnectionString, UrlError> {
        parse_with(text, &[])
    }

    fn parse_with(text: &str, variables: &[(&str, &str)]) -> Result<ConnectionString, UrlError> {
        let find = |name: &str| variables.iter().find(|(known, _)| *known == name);
        ConnectionString::parse_in(text, &|name| find(name).map(|(_, value)| (*value).to_owned()))
    }

    #[test]
    fn the_string_precedes_its_service_and_the_service_the_environment() {
        let home = tempfile::tempdir().unwrap();
        let services = "[shop2]\nuser=other\n[shop]\n# port=9\nuser=service\ndbname=shop\n[next]\nport=9";
        std::fs::write(home.path().join(".pg_service.conf"), services).unwrap();
        let variables = [
            ("HOME", home.path().to_str().unwrap()),
            ("PGHOST", "a,b"),
            ("PGPORT", "1"),
            ("PGUSER", "variable"),
            ("PGPASSWORD", "it's"),
            ("PGSSLMODE", "require"),
        ];
        for (text, expected) in [
            ("", "host=a,b port=1 user=variable"),
            ("postgres://", "host=a,b port=1 user=variable"),
            ("postgres://u@db/own", "host=db port=1 user=u dbname=own"),
            ("service=shop", "host=a,b port=1 user=service dbname=shop"),
            (
                "postgres://u@:2?service=shop",
                "host=a,b port=2 user=u dbname=shop",
            ),
            ("port=''", "host=a,b port=5432 user=variable"),
        ] {
            let expected = parse(&format!("{expected} sslmode=require password='it\\'s'")).unwrap();
            assert_eq!(
                parse_with(text, &variables).unwrap().config,
                expected.config,
                "{text}"
            );
        }
        assert!(matches!(
            parse_with("service=sho", &variables),
            Err(UrlError::Service { .. })
        ));
    }

    #[test]
    fn the_default_files_of_libpq_are_used() {
        let home = tempfile::tempdir().unwrap();
        let file = |name| home.path().join(".postgresql").join(name);
        std::fs::create_dir(file("")).unwrap();
        for name in ["root.crt", "postgresql.crt", "postgresql.key"] {
            std::fs::write(file(name), "").unwrap();
        }
        let parse = |text| parse_with(text, &[("HOME", home.path().to_str().unwrap())]).unwrap();
        let verified = parse("host=db sslmode=verify-ca");
        assert_eq!(verified.trust, Some(Trust::Issuer(Roots::File(file("root.crt")))));
        assert!(verified.client_certificate.is_some());
        assert_eq!(verified.passfile, Some(home.path().join(".pgpass")));
        assert_eq!(parse("host=db").trust, Some(Trust::IssuerAndName(Roots::System)));
        assert_eq!(parse("host=localhost").trust, None);
    }

    #[test]
    fn a_setting_of_libpq_is_honoured_or_refused_with_its_remedy() {
        parse("postgres://db?gssencmode=disable&client_encoding=utf8&sslsni=1&ssl=true").unwrap();
        let error = parse_with("host=db", &[("PGSSLCRL", "/list")])
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("sslcrl (or PGSSLCRL)") && error.contains("sslrootcert"),
            "{error}"
        );
        for (text, remedy) in [
            ("sslpassword=secret", "unencrypted key"),
            ("gssencmode=require", "verify-full"),
            ("password=a secret user=b", "name=value"),
            ("password='secret", "name=value"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(remedy) && !error.contains("secret"), "{error}");
        }
    }

    fn parsed(text: &str) -> (SslMode, Option<Trust>) {
        let parsed = parse(text).unwrap();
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
            let config = parse(&pairs).unwrap().config;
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
            let parsed = parse(text).unwrap();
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
        let ConnectionString { config, trust, .. } = parse(text).unwrap();
        let urls = urls(&config, trust.as_ref());
        for (url, (host, port)) in urls.iter().zip([("db1", 5433), ("db2", 5434)]) {
            let one = parse(url).unwrap();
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
        let socket = parse("host=/run/postgresql user=a").unwrap();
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
                .map(|text| parse(&text).unwrap().config);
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
            .map(|text| parse(&text).unwrap().config);
            assert_eq!(actual, expected, "{url}");
        }
    }

    #[test]
    fn libpq_names_of_settings_are_translated() {
        let config = |text: &str| parse(text).unwrap().config;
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
        let error = parse("postgres://a@db/shop?sslmode=full").unwrap_err();
        assert!(error.to_string().contains("sslmode in"), "{error}");
        for bad in ["postgres://a@db/shop?sslcolour=red", "host", "host=db port=many"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_url_with_another_scheme_is_not_quoted() {
        for scheme in ["jdbc:postgresql", "\"postgres", "mariadb"] {
            let url = format!("{scheme}://a:secret@db/shop?sslmode=require");
            let error = error_chain(&parse(&url).unwrap_err());
            assert!(!error.contains("secret"), "{error}");
        }
        let expected = parse("host=db port=1 user=a password=a://b").unwrap().config;
        for scheme in ["postgresql+asyncpg", " postgres"] {
            let url = format!("{scheme}://a:a://b@db:1\n");
            assert_eq!(parse(&url).unwrap().config, expected, "{scheme}");
        }
    }

    #[test]
    fn the_systems_issuers_need_verify_full() {
        for settings in [
            "sslmode=verify-ca",
            "sslmode=verify-ca sslrootcert=system",
            "sslmode=require sslrootcert=system",
            "sslmode=prefer sslrootcert=system",
        ] {
            let error = parse(&format!("host=db {settings}")).unwrap_err();
            assert!(matches!(error, UrlError::WeakSslMode { .. }), "{settings}");
        }
    }
}
