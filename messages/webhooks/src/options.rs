//! The options of a sender's webhooks.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use crate::scheme::Scheme;

/// The sender of the webhooks, and the limits for its requests.
#[derive(Clone)]
pub struct WebhookOptions {
    /// The sender's name, which becomes the source and the topic of the messages.
    pub source: String,
    /// How the sender signs. Default Standard Webhooks.
    pub scheme: Scheme,
    /// The secrets with which the sender signs, as it has issued them, such as `whsec_…`. All of them are
    /// valid, so that a secret can be rotated. The first one answers unsigned challenges.
    pub secrets: Vec<String>,
    /// A file with further secrets, one per line. It is read for each request whose signature matches none of
    /// `secrets`, so that a change to the file needs no restart. Default none.
    pub secret_file: Option<PathBuf>,
    /// Maximum bytes of a message. Default 1 MiB.
    pub max_bytes: usize,
    /// Timeout of a request, after which the sender has to retry. Default 15 s.
    pub answer_within: Duration,
    /// Maximum number of messages queued for the consumer. Further requests are refused, and the sender has
    /// to retry. Default 256.
    pub waiting: usize,
}

impl WebhookOptions {
    /// The defaults, for a sender of Standard Webhooks.
    pub fn new<S: Into<String>>(source: impl Into<String>, secrets: impl IntoIterator<Item = S>) -> Self {
        Self {
            source: source.into(),
            scheme: Scheme::Standard,
            secrets: secrets.into_iter().map(Into::into).collect(),
            secret_file: None,
            max_bytes: 1024 * 1024,
            answer_within: Duration::from_secs(15),
            waiting: 256,
        }
    }

    /// The defaults, for Stripe.
    pub fn stripe<S: Into<String>>(source: impl Into<String>, secrets: impl IntoIterator<Item = S>) -> Self {
        Self {
            scheme: Scheme::Stripe,
            ..Self::new(source, secrets)
        }
    }

    /// The defaults, for GitHub. It waits ten seconds for a response, so `answer_within` is 9 s.
    pub fn github<S: Into<String>>(source: impl Into<String>, secrets: impl IntoIterator<Item = S>) -> Self {
        Self {
            scheme: Scheme::GitHub,
            answer_within: Duration::from_secs(9),
            ..Self::new(source, secrets)
        }
    }
}

impl fmt::Debug for WebhookOptions {
    /// The secrets are left out.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebhookOptions")
            .field("source", &self.source)
            .field("scheme", &self.scheme)
            .field("secret_file", &self.secret_file)
            .field("max_bytes", &self.max_bytes)
            .field("answer_within", &self.answer_within)
            .field("waiting", &self.waiting)
            .finish_non_exhaustive()
    }
}
