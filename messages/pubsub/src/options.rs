//! The options of a connection, and the names of topics and subscriptions.

use std::fmt;
use std::time::Duration;

use google_cloud_auth::credentials::Credentials;
use http::Uri;
use unanimo_messages::broker::{Failure, check_plain_text};

/// The client adds a timeout to the current time, which must not overflow.
const MAX_TIMEOUT: Duration = Duration::from_secs(600);

/// Connection, publisher and subscriber options for Pub/Sub.
#[derive(Clone)]
pub struct PubSubOptions {
    /// The id of the project that has the topics and subscriptions, unless their names begin with
    /// `projects/`.
    pub project: String,
    /// The address of Pub/Sub. Default `https://REGION-pubsub.googleapis.com`. That of an emulator is
    /// `http://HOST:PORT`.
    pub endpoint: String,
    /// The credentials. Default: Application Default Credentials, but none for an `http:` endpoint.
    pub credentials: Option<Credentials>,
    /// Whether the endpoint may be an `http:` URL of another machine. Default `false`.
    pub allow_plain_text: bool,
    /// Timeout of a publish, until Pub/Sub confirms that it has stored the message, and of any other request.
    /// Default 30 s.
    pub confirm_timeout: Duration,
    /// How often the settings of subscriptions are checked again. Each check counts towards the quota of
    /// administrator operations. Default 30 s.
    pub check_every: Duration,
    /// Maximum unacknowledged deliveries. Their total size is limited to 32 MiB. Default 256.
    pub prefetch: usize,
    /// The acknowledgement deadline, after which Pub/Sub redelivers the messages of a dead process: between
    /// ten seconds and ten minutes. Default 30 s.
    pub redeliver_after: Duration,
    /// Whether a subscriber creates its subscription on a topic that has others, and so may have had
    /// messages, which a new subscription does not receive. Default `false`.
    pub skip_earlier_messages: bool,
}

impl PubSubOptions {
    /// Options with the defaults. Pub/Sub orders the messages of a key only within a region, such as
    /// `europe-west3`, so all relays of an outbox need the same one.
    pub fn new(project: impl Into<String>, region: &str) -> Self {
        Self {
            project: project.into(),
            endpoint: format!("https://{region}-pubsub.googleapis.com"),
            credentials: None,
            allow_plain_text: false,
            confirm_timeout: Duration::from_secs(30),
            check_every: Duration::from_secs(30),
            prefetch: 256,
            redeliver_after: Duration::from_secs(30),
            skip_earlier_messages: false,
        }
    }

    /// Checks the project and the endpoint, and returns the endpoint. The errors quote neither, because a
    /// mistake may put a secret there.
    pub(crate) fn checked_endpoint(&self) -> Result<Uri, Failure> {
        if !is_project(&self.project) {
            let reason = "invalid Pub/Sub project: use the project's id, such as shop-project, and not its display name";
            return Err(Failure::Refused(reason.to_owned()));
        }
        let endpoint = self.endpoint.parse().ok().filter(is_endpoint).ok_or_else(|| {
            let reason = "invalid Pub/Sub endpoint: write https://REGION-pubsub.googleapis.com, with a region such as europe-west3, or \
                          http://HOST:PORT for an emulator";
            Failure::Refused(reason.to_owned())
        })?;
        if is_plain_text(&endpoint) {
            let host = endpoint.host().unwrap_or_default();
            check_plain_text(host, self.allow_plain_text, "Pub/Sub", "an https:// endpoint")?;
        }
        Ok(endpoint)
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.confirm_timeout.min(MAX_TIMEOUT)
    }

    /// The full name of a `topic` or a `subscription`, from its id or its full name.
    pub(crate) fn full_name(&self, kind: &str, name: &str) -> Result<String, Failure> {
        let collection = format!("/{kind}s/");
        let parts = name
            .strip_prefix("projects/")
            .and_then(|rest| rest.split_once(&collection));
        let (project, id) = parts.unwrap_or((&self.project, name));
        match is_project(project) && is_id(id) {
            true => Ok(format!("projects/{project}{collection}{id}")),
            false => Err(Failure::Refused(format!(
                "{name:?} is no valid name of a Pub/Sub {kind}: use 3 to 255 letters, digits and -_.~+, beginning with a letter and not \
                 with goog, or projects/PROJECT{collection} followed by such a name"
            ))),
        }
    }
}

impl fmt::Debug for PubSubOptions {
    /// Leaves out the credentials, and the endpoint, which may be a wrong URL with a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PubSubOptions")
            .field("project", &self.project)
            .finish_non_exhaustive()
    }
}

pub(crate) fn is_plain_text(endpoint: &Uri) -> bool {
    endpoint.scheme_str() == Some("http")
}

fn is_endpoint(url: &Uri) -> bool {
    let (Some("http" | "https"), Some(authority)) = (url.scheme_str(), url.authority()) else {
        return false;
    };
    let host = authority.host();
    // The comparison fails for a user name, and for a port that is no number.
    let address = authority
        .port_u16()
        .map_or(host.to_owned(), |port| format!("{host}:{port}"));
    authority.as_str() == address
        && !host.is_empty()
        && !host.starts_with('-')
        && url.path() == "/"
        && url.query().is_none()
}

/// The id of a project may begin with a domain: `example.com:shop`.
fn is_project(id: &str) -> bool {
    id.starts_with(|c: char| c.is_ascii_alphanumeric())
        && id
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "-.:".contains(c))
}

/// Pub/Sub also allows `%`, which its client does not escape in a URL.
fn is_id(id: &str) -> bool {
    (3..=255).contains(&id.len())
        && id.starts_with(|c: char| c.is_ascii_alphabetic())
        && !id.starts_with("goog")
        && id
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.~+".contains(c))
}
