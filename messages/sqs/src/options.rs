//! The options of a connection.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use aws_sdk_sqs::Client;
use aws_sdk_sqs::config::IdentityCache;

use crate::key_file::KeyFile;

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
