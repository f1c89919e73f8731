//! The options of a connection.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{ProvideCredentials, future};
use aws_sdk_sqs::Client;
use aws_sdk_sqs::config::{Credentials, IdentityCache};
use unanimo_messages::broker::trim_secret;
use unanimo_messages::secret_file;

/// SQS's maximum visibility timeout.
const MAX_SECONDS: u64 = 12 * 60 * 60;

/// Connection, publisher and subscriber options for SQS.
#[derive(Clone)]
pub struct SqsOptions {
    /// The application's SQS client, which determines the region of the queues and renews its own
    /// credentials.
    pub client: Client,
    /// Whether the client's endpoint may be an `http:` URL of another machine. Default `false`.
    pub allow_plain_text: bool,
    /// Timeout of a publish, until SQS confirms that it has stored the message. Default 30 s.
    pub confirm_timeout: Duration,
    /// Maximum unacknowledged deliveries. Their total size is limited to 32 MiB. Default 256.
    pub prefetch: usize,
    /// The visibility timeout, after which SQS redelivers the unacknowledged messages of a dead process:
    /// whole seconds, up to twelve hours. Default 30 s.
    pub redeliver_after: Duration,
}

impl SqsOptions {
    /// Options with the defaults.
    pub fn new(client: Client) -> Self {
        Self {
            client,
            allow_plain_text: false,
            confirm_timeout: Duration::from_secs(30),
            prefetch: 256,
            redeliver_after: Duration::from_secs(30),
        }
    }

    /// Replaces the client's credentials by the access key in a file: `ACCESS_KEY_ID:SECRET_ACCESS_KEY`, and
    /// `:SESSION_TOKEN` for a temporary one. The file is read for each request, so that a changed key needs
    /// no restart.
    #[must_use]
    pub fn key_file(self, file: impl Into<PathBuf>) -> Self {
        let config = self.client.config().to_builder();
        let config = config
            .credentials_provider(KeyFile(file.into()))
            .identity_cache(IdentityCache::no_cache());
        let client = Client::from_conf(config.build());
        Self { client, ..self }
    }

    /// The visibility timeout of a delivered message, in seconds.
    pub(crate) fn visibility_timeout(&self) -> i32 {
        self.redeliver_after.as_secs().clamp(1, MAX_SECONDS) as i32
    }
}

impl fmt::Debug for SqsOptions {
    /// The client is left out, because its settings are very long.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqsOptions")
            .field("allow_plain_text", &self.allow_plain_text)
            .field("confirm_timeout", &self.confirm_timeout)
            .field("prefetch", &self.prefetch)
            .field("redeliver_after", &self.redeliver_after)
            .finish_non_exhaustive()
    }
}

/// Access keys in a file, which is read for each request, so that changed keys need no restart. The SDK reads
/// its own files only once.
#[derive(Debug)]
struct KeyFile(PathBuf);

impl KeyFile {
    /// The errors do not quote the file's content, which is a secret.
    async fn read(&self) -> Result<Credentials, String> {
        let file = || secret_file(&self.0);
        let text = tokio::fs::read_to_string(&self.0).await;
        let text = text.map_err(|error| format!("cannot read the access key from {}: {error}", file()))?;
        parse_key(&text).ok_or_else(|| {
            format!("{} has no access key: write ACCESS_KEY_ID:SECRET_ACCESS_KEY, and :SESSION_TOKEN for a temporary one", file())
        })
    }
}

impl ProvideCredentials for KeyFile {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(async { self.read().await.map_err(CredentialsError::provider_error) })
    }
}

fn parse_key(text: &str) -> Option<Credentials> {
    let mut parts = trim_secret(text).split(':').map(str::trim);
    let (id, secret, token) = (parts.next()?, parts.next()?, parts.next());
    let is_value = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_graphic());
    let is_valid = is_value(id) && is_value(secret) && token.is_none_or(is_value) && parts.next().is_none();
    is_valid.then(|| Credentials::new(id, secret, token.map(str::to_owned), None, "key file"))
}
