//! The options of a sender's webhooks.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The sender of the webhooks, and the limits for its requests.
#[derive(Clone)]
pub struct WebhookOptions {
    /// The sender's name, which becomes the source and the topic of the messages.
    pub source: String,
    /// The secrets with which the sender signs, such as `whsec_…`. All of them are valid, so that a secret can be rotated.
    pub secrets: Vec<String>,
    /// A file with further secrets, one per line. It is read for each request whose signature matches none of `secrets`, so that a change
    /// to the file needs no restart. Default none.
    pub secret_file: Option<PathBuf>,
    /// Maximum bytes of a message. Default 1 MiB.
    pub max_bytes: usize,
    /// Timeout of a request, after which the sender has to retry. Default 15 s.
    pub answer_within: Duration,
    /// Maximum number of messages queued for the consumer. Further requests are refused, and the sender has to retry. Default 256.
    pub waiting: usize,
}

impl WebhookOptions {
    /// Options with the defaults.
    pub fn new<S: Into<String>>(source: impl Into<String>, secrets: impl IntoIterator<Item = S>) -> Self {
        Self {
            source: source.into(),
            secrets: secrets.into_iter().map(Into::into).collect(),
            secret_file: None,
            max_bytes: 1024 * 1024,
            answer_within: Duration::from_secs(15),
            waiting: 256,
        }
    }
}

impl fmt::Debug for WebhookOptions {
    /// The secrets are left out.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebhookOptions")
            .field("source", &self.source)
            .field("secret_file", &self.secret_file)
            .field("max_bytes", &self.max_bytes)
            .field("answer_within", &self.answer_within)
            .field("waiting", &self.waiting)
            .finish_non_exhaustive()
    }
}
