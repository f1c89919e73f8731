//! Tokens for the SASL mechanism OAUTHBEARER.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
use rdkafka::client::OAuthToken;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use unanimo_messages::BoxError;
use unanimo_messages::broker::{Failure, error_chain, password};

use crate::client::REQUEST_TIMEOUT;

/// The lifetime of a token whose expiry is unknown.
const ASSUMED_LIFETIME: Duration = Duration::from_secs(60);

/// Minimum interval of renewals.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// A bearer token. Its `Debug` output omits the value.
#[derive(Clone)]
pub struct Token {
    value: String,
    expires_at: SystemTime,
}

impl Token {
    /// A token that is valid until `expires_at`. Without that time it counts as valid for a minute.
    pub fn new(value: impl Into<String>, expires_at: Option<SystemTime>) -> Self {
        Self {
            value: value.into(),
            expires_at: expires_at.unwrap_or_else(|| SystemTime::now() + ASSUMED_LIFETIME),
        }
    }

    /// Refuses a value that SASL cannot carry, because librdkafka's own error quotes it.
    fn check(self) -> Result<Self, BoxError> {
        let is_allowed = |c: char| c.is_ascii_graphic() || matches!(c, ' ' | '\t' | '\r' | '\n');
        match self.value.chars().all(is_allowed) {
            true => Ok(self),
            false => Err(
                "it has a character that is not printable ASCII: remove any byte order mark or color code"
                    .into(),
            ),
        }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("expires_at", &self.expires_at)
            .finish_non_exhaustive()
    }
}

/// Gets the tokens of a login, for example from an OIDC provider, or from the signer for IAM access to Amazon
/// MSK.
///
/// ```
/// use std::time::{Duration, SystemTime};
///
/// use unanimo_messages_kafka::{KafkaOptions, Token, TokenProvider};
///
/// # async fn request_token() -> std::io::Result<(String, Duration)> { unimplemented!() }
/// let mut options = KafkaOptions::new("broker.example:9098");
/// options.token_provider = Some(TokenProvider::new(|| async {
///     let (token, lifetime) = request_token().await?;
///     Ok(Token::new(token, Some(SystemTime::now() + lifetime)))
/// }));
/// ```
#[derive(Clone)]
pub struct TokenProvider(Arc<dyn Fn() -> BoxFuture<'static, Result<Token, BoxError>> + Send + Sync>);

impl TokenProvider {
    /// `get` is called for each new client, and again when half of a token's lifetime has passed. Its errors
    /// are logged.
    pub fn new<F>(get: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Token, BoxError>> + Send + 'static,
    {
        Self(Arc::new(move || Box::pin(get())))
    }

    pub(crate) fn from_file(file: PathBuf) -> Self {
        Self::new(move || {
            let file = file.clone();
            async move { Ok(Token::new(password(Some(&file)).await?.unwrap_or_default(), None)) }
        })
    }

    async fn get(&self) -> Result<Token, Failure> {
        let token = timeout(REQUEST_TIMEOUT, self.0()).await;
        let token = token.unwrap_or_else(|_| Err("timed out".into()));
        let token = token.and_then(Token::check);
        token.map_err(|error| {
            Failure::Unavailable(format!("cannot get a token for Kafka ({})", error_chain(&*error)))
        })
    }
}

impl fmt::Debug for TokenProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenProvider")
    }
}

/// The current token of a client. A task renews it in advance, because librdkafka asks in a callback that
/// cannot wait.
pub(crate) struct CurrentToken {
    token: watch::Receiver<Token>,
    _renewal: JoinSet<()>,
}

impl CurrentToken {
    pub(crate) async fn start(provider: TokenProvider) -> Result<Self, Failure> {
        let (sender, token) = watch::channel(provider.get().await?);
        let mut renewal = JoinSet::new();
        renewal.spawn(async move {
            loop {
                let remaining = sender.borrow().expires_at.duration_since(SystemTime::now());
                sleep((remaining.unwrap_or_default() / 2).max(MIN_INTERVAL)).await;
                // If the token expires, the client fails, and the next one reports the provider's error.
                match provider.get().await {
                    Ok(token) => drop(sender.send_replace(token)),
                    Err(error) => tracing::warn!(%error, "token not renewed"),
                }
            }
        });
        Ok(Self {
            token,
            _renewal: renewal,
        })
    }

    pub(crate) fn get(&self) -> OAuthToken {
        let token = self.token.borrow();
        let expires_at = token.expires_at.duration_since(SystemTime::UNIX_EPOCH);
        OAuthToken {
            token: token.value.clone(),
            // Only the client's own log shows it. The broker takes the principal from the token.
            principal_name: "unanimo".to_owned(),
            // librdkafka converts the time to microseconds.
            lifetime_ms: expires_at
                .unwrap_or_default()
                .as_millis()
                .min(i64::MAX as u128 / 1000) as i64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_with_a_stray_character_is_refused_and_not_quoted() {
        assert!(Token::new("hidden.a-b_c=", None).check().is_ok());
        for value in ["\u{feff}hidden", "\u{1b}[0mhidden", "hidden\0"] {
            let checked = Token::new(value, None).check();
            assert!(checked.is_err_and(|error| !error.to_string().contains("hidden")));
        }
    }
}
