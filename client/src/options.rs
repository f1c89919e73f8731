//! Options of a client.

use std::time::Duration;

use unanimo_core::ClusterId;
use unanimo_core::coordinator::AnswerWhen;

/// Options of a client. Start from [`ClientOptions::new`] and change fields.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The name of the cluster. Coordinators of other clusters refuse every call (R11).
    pub cluster: ClusterId,
    /// The coordinator nodes as `host:port`. One reachable node is enough.
    pub coordinators: Vec<String>,
    /// Timeout of one attempt, after which the client retries at another node with the same id. A retry does
    /// not disturb a running transaction: both attempts get its outcome. The default of 3 s is longer than an
    /// election, so that slow answers rarely cause retries.
    pub attempt_timeout: Duration,
    /// Initial backoff after a failed attempt, at least 1 ms. It doubles with each further failure.
    pub first_pause: Duration,
    /// Maximum backoff. Short, because a new leader is elected within about a second.
    pub longest_pause: Duration,
    /// Timeout of the voting phase, rounded up to milliseconds. None or zero selects the cluster's default
    /// (`limits.voting_timeout_ms`). The cluster caps the value at `limits.longest_voting_timeout_ms`; the
    /// client logs a warning the first time that happens.
    pub voting_timeout: Option<Duration>,
    /// When a submit or a commit returns. By default that is once the members have applied the commit, so
    /// that it can be read. An application that does not read what it has just committed saves that wait with
    /// [`AnswerWhen::Decided`].
    pub answer_when: AnswerWhen,
}

impl ClientOptions {
    /// Default options.
    pub fn new(cluster: ClusterId, coordinators: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            cluster,
            coordinators: coordinators.into_iter().map(Into::into).collect(),
            attempt_timeout: Duration::from_secs(3),
            first_pause: Duration::from_millis(10),
            longest_pause: Duration::from_millis(250),
            voting_timeout: None,
            answer_when: AnswerWhen::Applied,
        }
    }
}
