//! Kafka's options from a URL, and tokens from a command.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use percent_encoding::percent_decode_str;
use serde::Deserialize;
use tokio::process::Command;
use unanimo_messages::BoxError;
use unanimo_messages_kafka::{KafkaOptions, SaslMechanism, Token, TokenProvider};
use unanimo_values::Address;

/// Reads `kafkas://USER@HOST:PORT,HOST:PORT`, or `kafka` for plain text. Errors do not quote the URL, which
/// may contain a password.
pub(crate) fn options(
    url: &str,
    password_file: Option<PathBuf>,
    token_command: Option<String>,
) -> Result<KafkaOptions, BoxError> {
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
    let mechanism = match settings {
        "" | "sasl.mechanism=SCRAM-SHA-512" => SaslMechanism::ScramSha512,
        "sasl.mechanism=SCRAM-SHA-256" => SaslMechanism::ScramSha256,
        "sasl.mechanism=PLAIN" => SaslMechanism::Plain,
        "sasl.mechanism=OAUTHBEARER" => SaslMechanism::OAuthBearer,
        _ => {
            return Err(
                "the Kafka URL has an unknown setting: after the question mark write sasl.mechanism=PLAIN, \
                 SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER"
                    .into(),
            );
        }
    };
    let is_bearer = mechanism == SaslMechanism::OAuthBearer || token_command.is_some();
    let problem = match (user, &password_file) {
        (Some(user), _) if user.contains(':') => Some("contains a password"),
        _ if is_bearer => None,
        (Some(_), None) => Some("has a user, but no password file is given"),
        (None, Some(_)) => Some("lacks a user"),
        (Some(_), Some(_)) | (None, None) => None,
    };
    if let Some(problem) = problem {
        let remedy =
            "write kafkas://USER@HOST:PORT, and name the password's file with --broker-password-file";
        return Err(format!("the Kafka URL {problem}: {remedy}").into());
    }
    if is_bearer && password_file.is_none() && token_command.is_none() {
        return Err(
            "OAUTHBEARER needs a token: give --broker-token-command, or its file with --broker-password-file"
                .into(),
        );
    }
    Ok(KafkaOptions {
        tls: scheme == "kafkas",
        user: user.map(|user| percent_decode_str(user).decode_utf8_lossy().into_owned()),
        password_file,
        mechanism,
        token_provider: token_command.map(provider),
        ..KafkaOptions::new(servers.join(","))
    })
}

fn provider(command: String) -> TokenProvider {
    TokenProvider::new(move || {
        let (command, begun) = (command.clone(), SystemTime::now());
        async move {
            let answer = run(&command).await?;
            let expires_at = answer
                .expires_in
                .and_then(|seconds| begun.checked_add(Duration::from_secs(seconds)));
            Ok(Token::new(answer.access_token, expires_at))
        }
    })
}

/// The answer of an OAuth server's token endpoint.
#[derive(Deserialize)]
struct TokenAnswer {
    access_token: String,
    expires_in: Option<u64>,
}

/// Runs the command, whose own errors go to the log. No error quotes the command or its output, which may
/// contain secrets.
async fn run(command: &str) -> Result<TokenAnswer, BoxError> {
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(Stdio::piped());
    let output = shell.kill_on_drop(true).spawn()?.wait_with_output().await?;
    if !output.status.success() {
        return Err(format!("--broker-token-command has failed with {}", output.status).into());
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let answer = match text.trim() {
        json if json.starts_with('{') => serde_json::from_str(json).ok(),
        "" => None,
        bare => Some(TokenAnswer {
            access_token: bare.to_owned(),
            expires_in: None,
        }),
    };
    Ok(answer.ok_or("--broker-token-command has printed neither a token nor JSON with access_token")?)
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
            let options = options(url, password_file.clone(), None).unwrap();
            assert_eq!(options.servers, servers);
            assert_eq!((options.tls, options.user.as_deref()), (tls, user), "{url}");
            assert_eq!(
                (options.mechanism, options.password_file),
                (mechanism, password_file)
            );
        }
    }

    #[tokio::test]
    async fn a_command_prints_a_token_or_the_answer_of_an_oauth_server() {
        let options = options("kafkas://db:9098", None, Some("true".to_owned())).unwrap();
        assert!(options.token_provider.is_some() && options.check().is_ok());
        for (command, expected) in [
            ("echo hidden", Ok(None)),
            (
                r#"echo '{"access_token":"hidden","expires_in":300,"token_type":"Bearer"}'"#,
                Ok(Some(300)),
            ),
            (r#"echo '{"error":"hidden"}'"#, Err("neither a token nor JSON")),
            ("echo hidden; exit 3", Err("exit status: 3")),
        ] {
            match (run(command).await, expected) {
                (Ok(answer), Ok(seconds)) => {
                    assert_eq!((&*answer.access_token, answer.expires_in), ("hidden", seconds))
                }
                (Err(error), Err(text)) => {
                    assert!(error.to_string().contains(text) && !error.to_string().contains("hidden"))
                }
                _ => panic!("{command}"),
            }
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
            (
                "kafka://db:9092?sasl.mechanism=OAUTHBEARER",
                None,
                "--broker-token-command",
            ),
        ] {
            let error = options(url, password_file, None).unwrap_err().to_string();
            assert!(
                error.contains(remedy) && !error.contains("hidden"),
                "{url}: {error}"
            );
        }
    }
}
