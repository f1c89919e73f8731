//! Translates the settings that other clients of MySQL take in a URL: `mysql` and MySQL Shell, sqlx,
//! Connector/J, Go's driver and Prisma.
//!
//! The driver knows none of them, and refuses a URL with an unknown setting. Most become one of the driver's
//! settings. Those that only configure another client's conversions or reconnects are dropped. A setting that
//! asks for something else than the library does is refused, with the library's form of it.

use std::time::Duration;

use percent_encoding::percent_decode_str;

/// A URL for the driver, and the settings that the driver lacks.
#[derive(Debug, Default, PartialEq)]
pub(super) struct DriverUrl {
    pub(super) url: String,
    /// The timeout of a login, unless the default applies.
    pub(super) connect_timeout: Option<Duration>,
    /// Statements that each new session runs first.
    pub(super) setup: Vec<String>,
}

/// A setting that asks for something that the library does not do.
#[derive(Debug)]
pub(super) struct RefusedSetting {
    pub(super) name: String,
    pub(super) remedy: &'static str,
}

const PLAIN: &[&str] = &["require_ssl=false"];
const ANY_CERTIFICATE: &[&str] = &["require_ssl=true", "verify_ca=false"];
const ANY_NAME: &[&str] = &["require_ssl=true", "verify_identity=false"];
const VERIFIED: &[&str] = &["require_ssl=true"];

/// The remedy for a setting that nothing here or in the driver knows.
pub(super) const KNOWN_SETTINGS: &str = "is unknown: remove it. The settings are ssl-mode, ssl-ca, ssl-cert, ssl-key, socket, \
     connect_timeout, charset, collation, timezone, and those of mysql_async";

/// Splits a URL at its settings. None if it has none. An @ in the first name shows that the question mark
/// belongs to a password, which the caller reports.
pub(super) fn split_query(url: &str) -> Option<(&str, &str)> {
    let is_query =
        |(_, query): &(&str, &str)| !query.split('=').next().is_some_and(|name| name.contains('@'));
    url.split_once('?').filter(is_query)
}

/// Translates a URL. `has_issuers` is whether a CA file is configured: then the certificate is checked even
/// with `ssl-mode=REQUIRED`.
pub(super) fn translate(url: &str, has_issuers: bool) -> Result<DriverUrl, RefusedSetting> {
    let Some((base, query)) = split_query(url) else {
        let url = url.to_owned();
        return Ok(DriverUrl {
            url,
            ..DriverUrl::default()
        });
    };
    let (mut translated, mut settings) = (DriverUrl::default(), Vec::<String>::new());
    for setting in query.split('&').filter(|setting| !setting.is_empty()) {
        let (name, encoded) = setting.split_once('=').unwrap_or((setting, ""));
        let value = percent_decode_str(encoded).decode_utf8_lossy();
        let refuse = |remedy| RefusedSetting {
            name: name.to_owned(),
            remedy,
        };
        let plain_value = || match value
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_+-:/".contains(c))
        {
            true => Ok(&value),
            false => Err(refuse("may have only letters, digits and _+-:/")),
        };
        match (normalize(name).as_str(), normalize(&value).as_str()) {
            ("sslmode" | "ssl" | "usessl" | "requiressl" | "tls" | "sslaccept", mode)
                if name != "require_ssl" =>
            {
                let remedy = "has an unknown value: write ssl-mode=DISABLED, PREFERRED, REQUIRED, VERIFY_CA or VERIFY_IDENTITY";
                let mode = match (name, mode) {
                    // For Connector/J this means only that TLS is optional.
                    ("requireSSL", "false") => "preferred",
                    (_, mode) => mode,
                };
                let mode = tls_settings(mode, has_issuers).ok_or_else(|| refuse(remedy))?;
                settings.extend(mode.iter().map(|setting| (*setting).to_owned()));
            }
            ("verifyservercertificate", is_on) => settings.push(format!("verify_ca={is_on}")),
            (
                "charset" | "characterencoding" | "defaultcharacterset" | "encoding",
                "utf8mb4" | "utf8mb3" | "utf8",
            ) => {}
            ("charset" | "characterencoding" | "defaultcharacterset" | "encoding", _) => {
                return Err(refuse(
                    "has to be utf8mb4, the character set of every session: the server converts text for tables with another one",
                ));
            }
            ("collation", collation) if collation.starts_with("utf8mb4") => {
                translated
                    .setup
                    .push(format!("set collation_connection = '{}'", plain_value()?));
            }
            ("collation", _) => {
                return Err(refuse(
                    "has to be a collation of utf8mb4, the character set of every session",
                ));
            }
            ("timezone", _) => translated
                .setup
                .push(format!("set time_zone = '{}'", plain_value()?)),
            ("connecttimeout", _) => {
                let number: u32 = value
                    .parse()
                    .map_err(|_| refuse("has to be a whole number: write connect_timeout=SECONDS"))?;
                let unit = match name {
                    // Connector/J's spelling.
                    "connectTimeout" => Duration::from_millis(1),
                    _ => Duration::from_secs(1),
                };
                translated.connect_timeout = (number > 0).then(|| unit * number);
            }
            ("unixsocket", _) => settings.push(format!("socket={encoded}")),
            ("statementcachecapacity", _) => settings.push(format!("stmt_cache_size={encoded}")),
            // The driver always fetches the server's public key if it needs it, and the pools always
            // reconnect.
            ("getserverpublickey" | "allowpublickeyretrieval" | "reconnect" | "autoreconnect", _) => {}
            ("useunicode" | "parsetime" | "loc" | "servertimezone", _) => {}
            _ => settings.push(setting.to_owned()),
        }
    }
    let has = |wanted: &str| settings.iter().any(|setting| setting == wanted);
    if has("require_ssl=true") && has("require_ssl=false") {
        let (name, remedy) = (
            "ssl-mode".to_owned(),
            "or a setting like it is given twice, for and against TLS: keep one",
        );
        return Err(RefusedSetting { name, remedy });
    }
    translated.url = format!("{base}?{}", settings.join("&"));
    Ok(translated)
}

/// The driver's settings for a mode of TLS. None if the mode is unknown.
fn tls_settings(mode: &str, has_issuers: bool) -> Option<&'static [&'static str]> {
    Some(match mode {
        "disabled" | "disable" | "false" | "0" => PLAIN,
        // The library's default, which never falls back to plain text beyond loopback.
        "preferred" | "prefer" => &[],
        "required" | "require" if has_issuers => ANY_NAME,
        "required" | "require" | "skipverify" | "acceptinvalidcerts" => ANY_CERTIFICATE,
        "verifyca" => ANY_NAME,
        "verifyidentity" | "verifyfull" | "strict" | "true" | "1" => VERIFIED,
        _ => return None,
    })
}

/// Clients differ in case and separators: `ssl-mode`, `ssl_mode`, `sslMode`.
fn normalize(text: &str) -> String {
    text.replace(['_', '-'], "").to_ascii_lowercase()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::mariadb::connection_string::parse;

    #[test]
    fn the_settings_of_other_clients_become_those_of_the_driver() {
        for (query, has_issuers, expected) in [
            ("ssl-mode=DISABLED", false, "require_ssl=false"),
            ("sslmode=preferred&charset=utf8", false, ""),
            ("ssl-mode=REQUIRED", false, "require_ssl=true&verify_ca=false"),
            (
                "ssl-mode=REQUIRED",
                true,
                "require_ssl=true&verify_identity=false",
            ),
            (
                "ssl_mode=VERIFY_CA",
                true,
                "require_ssl=true&verify_identity=false",
            ),
            (
                "sslMode=VERIFY_IDENTITY&characterEncoding=UTF-8",
                true,
                "require_ssl=true",
            ),
            ("useSSL=true&requireSSL=false", false, "require_ssl=true"),
            (
                "tls=skip-verify&parseTime=true",
                false,
                "require_ssl=true&verify_ca=false",
            ),
            (
                "unix_socket=%2Frun%2Fs&require_ssl=false",
                false,
                "socket=%2Frun%2Fs&require_ssl=false",
            ),
        ] {
            let translated = translate(&format!("mysql://u@db/shop?{query}"), has_issuers).unwrap();
            assert_eq!(translated.url, format!("mysql://u@db/shop?{expected}"), "{query}");
        }
        for (query, expected) in [
            ("connect_timeout=7", Some(7000)),
            ("connectTimeout=250", Some(250)),
            ("connect-timeout=0", None),
        ] {
            let translated = translate(&format!("mysql://u@db/shop?{query}"), false).unwrap();
            assert_eq!(
                translated.connect_timeout,
                expected.map(Duration::from_millis),
                "{query}"
            );
        }
    }

    #[test]
    fn a_refused_setting_is_named_with_its_remedy_but_not_its_value() {
        for (query, remedy) in [
            ("charset=latin1", "has to be utf8mb4"),
            ("collation=latin1_bin", "a collation of utf8mb4"),
            ("ssl-mode=latin1", "VERIFY_IDENTITY"),
            ("timezone=latin1'", "only letters"),
            ("connect_timeout=latin1", "connect_timeout=SECONDS"),
            ("ssl-mode=REQUIRED&require_ssl=false", "keep one"),
        ] {
            let error = parse(&format!("mysql://u@localhost/shop?{query}"), None, None)
                .err()
                .unwrap()
                .to_string();
            let name = query.split_once('=').unwrap().0;
            assert!(
                error.contains(name) && error.contains(remedy) && !error.contains("latin1"),
                "{error}"
            );
        }
    }
}
