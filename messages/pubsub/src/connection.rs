//! Google's clients, the requests to them, and their errors.
//!
//! The clients connect on demand, and reconnect after an error. But they send no keepalives, and read their
//! credentials only once. So a [`Connection`] counts as closed after a request without an answer or without a
//! login, and its user opens a new one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use google_cloud_auth::credentials::{self, anonymous};
use google_cloud_gax::error::rpc::Code;
use google_cloud_gax::retry_policy::RetryPolicyExt as _;
use google_cloud_pubsub::Error;
use google_cloud_pubsub::client::{BasePublisher, Subscriber, SubscriptionAdmin, TopicAdmin};
use google_cloud_pubsub::error::PublishError;
use google_cloud_pubsub::model::{Message, Subscription};
use google_cloud_pubsub::retry_policy::RetryableErrors;
use tokio::time::timeout;
use unanimo_messages::broker::{Failure, Session, error_chain};

use crate::PubSubOptions;
use crate::options::is_plain_text;

/// Attempts of a request. Pub/Sub fails single requests in normal operation; the caller reports and retries
/// an outage.
const ATTEMPTS: u32 = 3;

/// The largest page of a topic's subscriptions.
const PAGE: i32 = 1000;

#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) subscriber: Subscriber,
    publisher: BasePublisher,
    topics: TopicAdmin,
    subscriptions: SubscriptionAdmin,
    timeout: Duration,
    is_open: Arc<AtomicBool>,
}

/// A request that has failed.
#[derive(Debug)]
pub(crate) struct RequestError {
    /// The status, if Pub/Sub has answered.
    pub(crate) code: Option<Code>,
    pub(crate) reason: String,
}

impl Connection {
    pub(crate) async fn open(options: &PubSubOptions) -> Result<Self, Failure> {
        let is_plain_text = is_plain_text(&options.checked_endpoint()?);
        // The clients use the process's default cryptographic provider, and panic without one. This call
        // fails harmlessly if there is one.
        #[allow(
            deprecated,
            reason = "ring has no post-quantum key exchange, and builds without cmake in seconds"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let credentials = match &options.credentials {
            Some(credentials) => credentials.clone(),
            None if is_plain_text => anonymous::Builder::new().build(),
            None => credentials::Builder::default().build().map_err(|error| {
                let cause = error_chain(&error);
                Failure::Unavailable(format!(
                    "cannot load the credentials for Pub/Sub: {cause}. Check GOOGLE_APPLICATION_CREDENTIALS"
                ))
            })?,
        };
        // The time limit also ends a publish in the client's own task, which outlives its caller.
        let retries = || {
            RetryableErrors
                .with_time_limit(options.timeout())
                .with_attempt_limit(ATTEMPTS)
        };
        // The builders have the same methods, but no common trait.
        macro_rules! build {
            ($builder:expr) => {{
                let builder = $builder.with_endpoint(options.endpoint.trim_end_matches('/'));
                let client = builder.with_credentials(credentials.clone()).build().await;
                client.map_err(|error| {
                    Failure::Unavailable(format!(
                        "cannot create a client for Pub/Sub: {}",
                        error_chain(&error)
                    ))
                })?
            }};
        }
        Ok(Self {
            subscriber: build!(Subscriber::builder()),
            publisher: build!(BasePublisher::builder().with_retry_policy(retries())),
            topics: build!(TopicAdmin::builder().with_retry_policy(retries())),
            subscriptions: build!(SubscriptionAdmin::builder().with_retry_policy(retries())),
            timeout: options.timeout(),
            is_open: Arc::new(AtomicBool::new(true)),
        })
    }

    pub(crate) async fn publish(&self, topic: &str, message: Message) -> Result<(), RequestError> {
        // Each message gets its own publisher, which is only a task on the shared channel. A lasting one
        // would keep a task for each ordering key that it has ever seen, and pause a key after a failure.
        // Batches would gain nothing: a request has only one key.
        let publisher = self
            .publisher
            .publisher(topic)
            .set_message_count_threshold(1)
            .build();
        match self.answer(publisher.publish(message)).await? {
            Ok(_) => Ok(()),
            Err(PublishError::Rpc(error)) => Err(self.failed(&error)),
            Err(error) => Err(RequestError {
                code: None,
                reason: error.to_string(),
            }),
        }
    }

    /// The names of the first thousand subscriptions of a topic.
    pub(crate) async fn subscriptions_of(&self, topic: &str) -> Result<Vec<String>, RequestError> {
        let list = self
            .topics
            .list_topic_subscriptions()
            .set_topic(topic)
            .set_page_size(PAGE);
        Ok(self.request(list.send()).await?.subscriptions)
    }

    pub(crate) async fn subscription(&self, name: &str) -> Result<Subscription, RequestError> {
        self.request(
            self.subscriptions
                .get_subscription()
                .set_subscription(name)
                .send(),
        )
        .await
    }

    pub(crate) async fn create(&self, subscription: Subscription) -> Result<Subscription, RequestError> {
        self.request(
            self.subscriptions
                .create_subscription()
                .with_request(subscription)
                .send(),
        )
        .await
    }

    /// Classifies an error of a client, and closes the connection if a new one may help.
    pub(crate) fn failed(&self, error: &Error) -> RequestError {
        let (code, reason) = match error.status() {
            Some(status) => (Some(status.code), format!("{} ({})", status.message, status.code)),
            None => (None, error_chain(error)),
        };
        if matches!(
            code,
            None | Some(Code::Unauthenticated | Code::DeadlineExceeded | Code::Cancelled)
        ) {
            self.is_open.store(false, Ordering::Relaxed);
        }
        RequestError { code, reason }
    }

    async fn request<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, RequestError> {
        self.answer(request).await?.map_err(|error| self.failed(&error))
    }

    async fn answer<T>(&self, request: impl Future<Output = T>) -> Result<T, RequestError> {
        timeout(self.timeout, request).await.map_err(|_| {
            self.is_open.store(false, Ordering::Relaxed);
            RequestError {
                code: None,
                reason: format!("no answer within {:?}", self.timeout),
            }
        })
    }
}

impl Session for Connection {
    fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }
}

impl RequestError {
    /// Describes the failure of an `action` on a topic or subscription, with the remedy. `role` is the IAM
    /// role that permits the action.
    pub(crate) fn failure(&self, action: &str, name: &str, role: &str) -> Failure {
        let problem = format!("cannot {action} {name}: {}", self.reason);
        match self.code {
            Some(Code::PermissionDenied) => {
                Failure::Refused(format!("{problem}. Grant the role roles/pubsub.{role} on it"))
            }
            Some(Code::NotFound) if name.contains("/topics/") => {
                Failure::Refused(format!("{problem}. Run `gcloud pubsub topics create {name}`"))
            }
            Some(Code::NotFound | Code::InvalidArgument | Code::FailedPrecondition) => {
                Failure::Refused(problem)
            }
            Some(Code::ResourceExhausted) => {
                Failure::Unavailable(format!("{problem}. Check the project's quotas"))
            }
            _ => Failure::Unavailable(format!(
                "{problem}. Check the network, the endpoint and the credentials for Pub/Sub"
            )),
        }
    }
}
