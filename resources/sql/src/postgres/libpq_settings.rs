//! Collects the settings of a connection as libpq does: from the connection string, then from the service
//! that it names, then from the `PG…` environment variables. The first source that has a setting wins.
//!
//! A setting that this library cannot honour is refused, whatever its source, because most of them concern
//! security.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;
use unanimo_values::{UnfitSetting, check_setting};

use super::connection_string::UrlError;
use crate::spelling::{has_password, recognize};
use crate::sql::Dialect;

/// Reads an environment variable.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The settings that have an environment variable.
const VARIABLES: [(&str, &str); 28] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("passfile", "PGPASSFILE"),
    ("options", "PGOPTIONS"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("load_balance_hosts", "PGLOADBALANCEHOSTS"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("sslmode", "PGSSLMODE"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslsni", "PGSSLSNI"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
    ("requiressl", "PGREQUIRESSL"),
    ("requirepeer", "PGREQUIREPEER"),
    ("require_auth", "PGREQUIREAUTH"),
    ("gssencmode", "PGGSSENCMODE"),
    ("min_protocol_version", "PGMINPROTOCOLVERSION"),
];

/// The other known settings.
const WITHOUT_VARIABLE: [&str; 19] = [
    "service",
    "application_name",
    "fallback_application_name",
    "client_encoding",
    "tcp_user_timeout",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "keepalives_retries",
    "sslcompression",
    "sslpassword",
    "max_protocol_version",
    "krbsrvname",
    "gsslib",
    "gssdelegation",
    // Those of Prisma, JDBC and pgx, which are refused with a remedy.
    "schema",
    "currentSchema",
    "search_path",
];

/// The variables that name the service and its files.
const SERVICE_VARIABLES: [&str; 3] = ["PGSERVICE", "PGSERVICEFILE", "PGSYSCONFDIR"];

/// The settings of a connection, under libpq's names. Values are bytes, because a password need not be text.
#[derive(Default)]
pub(super) struct LibpqSettings(BTreeMap<String, Vec<u8>>);

impl LibpqSettings {
    pub(super) fn collect(text: &str, environment: Environment<'_>) -> Result<Self, UrlError> {
        let (Dialect::Postgres, text) = recognize(text)? else {
            return Err(UrlError::Scheme);
        };
        let mut settings = match text.strip_prefix("postgres://") {
            Some(rest) => Self::of_url(rest)?,
            None => Self::of_pairs(&text)?,
        };
        settings.check_separators()?;
        for name in SERVICE_VARIABLES {
            check_variable(name, &environment(name).unwrap_or_default())?;
        }
        if let Some(service) = settings.take("service").or_else(|| environment("PGSERVICE")) {
            for ((name, value), number) in read_service(&service, environment)?.into_iter().zip(1..) {
                check_known(name.trim(), number, "the service's section")?;
                settings.0.entry(name.trim().to_owned()).or_insert(value.into());
            }
        }
        for (name, variable) in VARIABLES {
            if let Some(value) = environment(variable).filter(|_| !settings.0.contains_key(name)) {
                check_variable(variable, &value)?;
                settings.0.insert(name.to_owned(), value.into());
            }
        }
        settings.check_separators()?;
        // An empty value hides the later sources, and stands for the default.
        settings.0.retain(|_, value| !value.is_empty());
        settings.remove_foreign()?;
        Ok(settings)
    }

    /// Refuses a value that has swallowed the password or a part of it, because the errors of resolvers and
    /// servers quote hosts, users and databases.
    fn check_separators(&self) -> Result<(), UrlError> {
        let is_host = |host: &str| {
            host.starts_with('/') || host.chars().all(|c| c.is_alphanumeric() || "-_.:%".contains(c))
        };
        let is_intact = |(name, value): (&String, &Vec<u8>)| match (&**name, String::from_utf8_lossy(value)) {
            ("password" | "sslpassword", _) => true,
            (_, value) if has_password(&value) => false,
            ("host", hosts) => hosts.split(',').all(is_host),
            ("user" | "dbname" | "service", value) => !value.contains("://"),
            _ => true,
        };
        match self.0.iter().all(is_intact) {
            true => Ok(()),
            false => Err(UrlError::Separator),
        }
    }

    /// Removes a setting, and returns its value.
    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        Some(String::from_utf8_lossy(&self.take_bytes(name)?).into_owned())
    }

    pub(super) fn take_bytes(&mut self, name: &str) -> Option<Vec<u8>> {
        self.0.remove(name)
    }

    /// The remaining settings, in the syntax and with the names of `tokio-postgres`.
    pub(super) fn into_pairs(self) -> String {
        let pair = |(name, value): (String, Vec<u8>)| match (&*name, &*String::from_utf8_lossy(&value)) {
            ("target_session_attrs", "primary") => "target_session_attrs=read-write ".to_owned(),
            (name, value) => {
                let name = name.replace("keepalives_count", "keepalives_retries");
                format!("{name}='{}' ", value.replace('\\', "\\\\").replace('\'', "\\'"))
            }
        };
        self.0.into_iter().map(pair).collect()
    }

    /// Removes the settings of libpq that `tokio-postgres` lacks. Fails unless the connection behaves as they
    /// demand.
    fn remove_foreign(&mut self) -> Result<(), UrlError> {
        for (name, value) in std::mem::take(&mut self.0) {
            let remedy = match (&*name, &*String::from_utf8_lossy(&value)) {
                // The drivers always exchange UTF-8, which the server converts.
                ("client_encoding", _)
                | ("fallback_application_name" | "sslcompression" | "max_protocol_version", _)
                | ("krbsrvname" | "gsslib" | "gssdelegation", _)
                | ("gssencmode", "disable" | "prefer")
                | ("sslcertmode", "allow")
                | ("sslsni", "1")
                | ("requiressl", "0")
                | ("min_protocol_version", "3.0")
                | ("ssl_min_protocol_version", "TLSv1" | "TLSv1.1" | "TLSv1.2")
                | ("ssl_max_protocol_version", "TLSv1.3") => continue,
                ("gssencmode" | "requiressl", _) => "encrypt with sslmode=verify-full",
                ("sslpassword", _) => "name an unencrypted key in sslkey, as `openssl pkey` writes it",
                ("sslcertmode", _) => {
                    "a client certificate is sent if there is one, and the server asks for it"
                }
                ("sslcrl" | "sslcrldir", _) => "to exclude a certificate, replace its issuer in sslrootcert",
                ("ssl_min_protocol_version" | "ssl_max_protocol_version", _) => {
                    "connections use TLS 1.2 or 1.3; the server's setting of the same name restricts that"
                }
                ("require_auth", _) => "channel_binding=require demands SCRAM",
                ("schema" | "currentSchema" | "search_path", _) => {
                    "the default schema is public; for another one write options=-csearch_path%3DSCHEMA, or set the \
                     role's search_path"
                }
                ("requirepeer", _) => "protect the socket's folder by its permissions",
                ("sslsni" | "min_protocol_version", _) => "only its default is available",
                ("target_session_attrs", "standby" | "prefer-standby") => {
                    "the library writes, so it needs target_session_attrs=read-write"
                }
                _ => {
                    self.0.insert(name, value);
                    continue;
                }
            };
            let variable = VARIABLES.iter().find(|(setting, _)| *setting == name);
            let setting = variable.map_or(name.clone(), |(_, variable)| format!("{name} (or {variable})"));
            return Err(UrlError::Unsupported { setting, remedy });
        }
        Ok(())
    }

    /// Parses `user:password@host:port,host:port/database?name=value&…`, in which every part is optional.
    fn of_url(url: &str) -> Result<Self, UrlError> {
        let decode = |text: &str| percent_decode_str(text).collect::<Vec<u8>>();
        let (credentials, rest) = match url.split_once('@') {
            Some((before, rest)) if !has_query(before) => (before, rest),
            _ => ("", url),
        };
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        if rest.contains('@') {
            return Err(UrlError::Separator);
        }
        let (addresses, database) = rest.split_once('/').unwrap_or((rest, ""));
        let split_port = |address| match str::rsplit_once(address, ':') {
            Some((host, port)) if !address.ends_with(']') => (host.trim_matches(['[', ']']), port),
            _ => (address.trim_matches(['[', ']']), ""),
        };
        let (hosts, ports): (Vec<&str>, Vec<&str>) = addresses.split(',').map(split_port).unzip();
        let (hosts, ports) = (hosts.join(","), ports.join(","));
        let parts = [
            ("user", user),
            ("password", password),
            ("host", &hosts),
            ("port", &ports),
            ("dbname", database),
        ];
        let mut settings = Self::default();
        for (pair, number) in query.split('&').filter(|pair| !pair.is_empty()).zip(1..) {
            match pair.split_once('=').ok_or(UrlError::MissingValue)? {
                // JDBC's form, which libpq accepts.
                ("ssl", "true") => settings.set("sslmode", "require".into()),
                (name, value) => {
                    check_known(name, number, "the connection string")?;
                    settings.set(name, decode(value));
                }
            }
        }
        for (name, value) in parts.into_iter().filter(|(_, value)| !value.is_empty()) {
            settings.0.entry(name.to_owned()).or_insert(decode(value));
        }
        Ok(settings)
    }

    /// Parses a list such as `host=a password='b c'`.
    fn of_pairs(text: &str) -> Result<Self, UrlError> {
        let (mut settings, mut rest) = (Self::default(), text.trim_start());
        let mut number = 0;
        while !rest.is_empty() {
            number += 1;
            let (name, after) = rest.split_once('=').ok_or(UrlError::MissingValue)?;
            if name.trim().contains(char::is_whitespace) {
                return Err(UrlError::MissingValue);
            }
            let (value, after) = read_value(after.trim_start()).ok_or(UrlError::MissingValue)?;
            // ADO's form, as in `server=db;uid=ann`.
            if value.contains(';') && !is_known(name.trim()) {
                return Err(UrlError::Separator);
            }
            check_known(name.trim(), number, "the connection string")?;
            settings.set(name.trim(), value.into());
            rest = after.trim_start();
        }
        Ok(settings)
    }

    /// A repeated host or port extends the list, as in `tokio-postgres`. Any other setting keeps its last
    /// value.
    fn set(&mut self, name: &str, value: Vec<u8>) {
        match self.0.get_mut(name) {
            Some(list) if ["host", "hostaddr", "port"].contains(&name) => {
                list.extend(b",".iter().copied().chain(value))
            }
            _ => _ = self.0.insert(name.to_owned(), value),
        }
    }
}

fn is_known(name: &str) -> bool {
    VARIABLES.iter().any(|(known, _)| *known == name) || WITHOUT_VARIABLE.contains(&name)
}

/// Refuses an unknown setting here, because `tokio-postgres` would quote it.
fn check_known(name: &str, number: usize, place: &'static str) -> Result<(), UrlError> {
    match is_known(name) {
        true => Ok(()),
        false => Err(UrlError::UnknownSetting { number, place }),
    }
}

fn check_variable(name: &'static str, value: &str) -> Result<(), UrlError> {
    match check_setting(value) {
        // A password may begin with a quote.
        Err(UnfitSetting::Quoted) if name == "PGPASSWORD" => Ok(()),
        checked => checked.map_err(|problem| UrlError::Variable { name, problem }),
    }
}

/// Whether the text before a URL's first `@` has reached the query, as in `db/shop?user=me@corp`. A password
/// may contain `/` and `?`.
fn has_query(before: &str) -> bool {
    let query = before.split_once('/').and_then(|(_, path)| path.split_once('?'));
    query.is_some_and(|(_, query)| query.contains('='))
}

/// The value at the beginning of the text, and the rest. None if a quote is not closed.
fn read_value(text: &str) -> Option<(String, &str)> {
    let is_quoted = text.starts_with('\'');
    let (mut value, mut is_escaped) = (String::new(), false);
    for (at, c) in text.char_indices().skip(usize::from(is_quoted)) {
        match c {
            _ if is_escaped => {
                value.push(c);
                is_escaped = false;
            }
            '\\' => is_escaped = true,
            '\'' if is_quoted => return Some((value, &text[at + 1..])),
            c if !is_quoted && c.is_whitespace() => return Some((value, &text[at..])),
            c => value.push(c),
        }
    }
    (!is_quoted).then_some((value, ""))
}

/// A file in the user's home folder.
pub(super) fn in_home(environment: Environment<'_>, name: &str) -> Option<PathBuf> {
    Some(Path::new(&environment("HOME")?).join(name))
}

/// The settings in the section `[service]` of the user's service file, or else of the system's.
fn read_service(service: &str, environment: Environment<'_>) -> Result<Vec<(String, String)>, UrlError> {
    let own = environment("PGSERVICEFILE").map(PathBuf::from);
    let own = own.or_else(|| in_home(environment, ".pg_service.conf"));
    let system = environment("PGSYSCONFDIR").unwrap_or("/etc/postgresql-common".to_owned());
    let header = format!("[{service}]");
    for file in own
        .into_iter()
        .chain([Path::new(&system).join("pg_service.conf")])
    {
        let content = std::fs::read_to_string(file).unwrap_or_default();
        let mut lines = content
            .lines()
            .map(str::trim)
            .filter(|line| !line.starts_with('#'));
        if lines.any(|line| line == header) {
            let section = lines.take_while(|line| !line.starts_with('['));
            let pairs = section.filter_map(|line| line.split_once('='));
            return Ok(pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect());
        }
    }
    Err(UrlError::Service {
        name: service.to_owned(),
    })
}
