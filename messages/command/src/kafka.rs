//! Kafka's options from a URL.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use unanimo_core::Address;
use unanimo_messages::BoxError;
use unanimo_messages_kafka::{KafkaOptions, SaslMechanism};

/// Reads `kafkas://USER@HOST:PORT,HOST:PORT`, or `kafka` for plain text. Errors do not quote the URL, which may contain a
/// password.
pub(crate) fn options(url: &str, password_file: Option<PathBuf>) -> Result<KafkaOptions, BoxError> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let (rest, settings) = rest.split_once('?').unwrap_or((rest, ""));
    let (user, servers) = match rest.rsplit_once('@') {
        Some((user, servers)) => (Some(user), servers),
        None => (None, rest),
    };
    let servers = servers
        .split(',')
        .map(|server| server.parse().map(|address: Address| address.to_string()));
    // The parser's own error may quote a password.
    let Ok(servers) = servers.collect::<Result<Vec<_>, _>>() else {
        return Err("invalid Kafka URL: write kafkas://USER@HOST:PORT,HOST:PORT".into());
    };
    let problem = match (user, &password_file) {
        (Some(user), _) if user.contains(':') => Some("contains a password"),
        (Some(_), None) => Some("has a user, but no password file is given"),
        (None, Some(_)) => Some("lacks a user"),
        (Some(_), Some(_)) | (None, None) => None,
    };
    if let Some(problem) = problem {
        let remedy =
            "write kafkas://USER@HOST:PORT, and name the password's file with --broker-password-file";
        return Err(format!("the Kafka URL {problem}: {remedy}").into());
    }
    let mechanism = match settings {
        "" | "sasl.mechanism=SCRAM-SHA-512" => SaslMechanism::ScramSha512,
        "sasl.mechanism=SCRAM-SHA-256" => SaslMechanism::ScramSha256,
        "sasl.mechanism=PLAIN" => SaslMechanism::Plain,
        _ => {
            return Err(
                "the Kafka URL has an unknown setting: after the question mark write sasl.mechanism=PLAIN, \
                 SCRAM-SHA-256 or SCRAM-SHA-512"
                    .into(),
            );
        }
    };
    Ok(KafkaOptions {
        tls: scheme == "kafkas",
        user: user.map(|user| percent_decode_str(user).decode_utf8_lossy().into_owned()),
        password_file,
        mechanism,
        ..KafkaOptions::new(servers.join(","))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_brokers_user_and_mechanism() {
        let file = || Some(PathBuf::from("password"));
        for (url, password_file, servers, tls, user, mechanism) in [
            (
                "kafka://localhost:9092",
                None,
                "localhost:9092",
                false,
                None,
                SaslMechanism::ScramSha512,
            ),
            (
                "kafkas://a.example:9093,[::1]:9094/",
                None,
                "a.example:9093,[::1]:9094",
                true,
                None,
                SaslMechanism::ScramSha512,
            ),
            (
                "kafkas://ann%40shop@a.example:9093?sasl.mechanism=PLAIN",
                file(),
                "a.example:9093",
                true,
                Some("ann@shop"),
                SaslMechanism::Plain,
            ),
        ] {
            let options = options(url, password_file.clone()).unwrap();
            assert_eq!(options.servers, servers);
            assert_eq!((options.tls, options.user.as_deref()), (tls, user), "{url}");
            assert_eq!(
                (options.mechanism, options.password_file),
                (mechanism, password_file)
            );
        }
    }

    #[test]
    fn an_unusable_url_is_refused_and_not_quoted() {
        let file = || Some(PathBuf::from("password"));
        for (url, password_file, remedy) in [
            ("kafka://", None, "HOST:PORT"),
            ("kafka://db", None, "HOST:PORT"),
            ("kafka://db:0", None, "HOST:PORT"),
            ("kafka://db:9092,hidden host:9092", None, "HOST:PORT"),
            ("kafka://db:9092,,", None, "HOST:PORT"),
            ("kafka://db:9092/hidden", None, "HOST:PORT"),
            ("kafka://ann@db:9092", None, "--broker-password-file"),
            ("kafka://db:9092", file(), "--broker-password-file"),
            ("kafka://ann:hidden@db:9092", file(), "--broker-password-file"),
            ("kafka://ann:12?hidden@db:9092", None, "sasl.mechanism"),
            ("kafka://db:9092?hidden", None, "sasl.mechanism"),
        ] {
            let error = options(url, password_file).unwrap_err().to_string();
            assert!(
                error.contains(remedy) && !error.contains("hidden"),
                "{url}: {error}"
            );
        }
    }
}
