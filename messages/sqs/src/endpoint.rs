//! Checks the client's endpoint, and keeps requests without TLS on this machine. The SDK resolves the
//! endpoint for each request and shows it only to interceptors, so both checks are interceptors.

use std::sync::{Arc, OnceLock};

use aws_sdk_sqs::Client;
use aws_sdk_sqs::config::interceptors::BeforeTransmitInterceptorContextRef;
use aws_sdk_sqs::config::retry::RetryConfig;
use aws_sdk_sqs::config::timeout::TimeoutConfig;
use aws_sdk_sqs::config::{ConfigBag, Credentials, IdentityCache, Intercept, RuntimeComponents};
use aws_sdk_sqs::error::BoxError;
use futures::FutureExt as _;
use unanimo_messages::broker::{Failure, check_plain_text};

use crate::SqsOptions;

impl SqsOptions {
    /// These options, with a client that enforces `allow_plain_text`.
    pub(crate) fn guarded(self) -> Self {
        let guard = PlainTextGuard {
            is_allowed: self.allow_plain_text,
        };
        let client = Client::from_conf(self.client.config().to_builder().interceptor(guard).build());
        Self { client, ..self }
    }

    /// Checks the endpoint with a request that stops before it is signed. It has dummy credentials, because
    /// loading the real ones may need the network.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let probe = Probe::default();
        let config = self.client.config().to_builder();
        let config = config
            .credentials_provider(Credentials::new("unused", "unused", None, None, "probe"))
            .identity_cache(IdentityCache::no_cache())
            .retry_config(RetryConfig::disabled())
            .timeout_config(TimeoutConfig::disabled())
            .interceptor(probe.clone());
        let request = Client::from_conf(config.build())
            .get_queue_url()
            .queue_name("probe");
        match request.send().now_or_never() {
            Some(_) => check_endpoint(probe.0.get().map_or("", String::as_str), self.allow_plain_text),
            // The application's own resolver has to wait, so only the guard sees its result.
            None => Ok(()),
        }
    }
}

/// The error does not quote the URL, which may contain a password.
fn check_endpoint(url: &str, allow_plain_text: bool) -> Result<(), Failure> {
    let url = url.parse::<http::Uri>().unwrap_or_default();
    match (url.scheme_str(), url.host()) {
        (Some("https"), Some(_)) => Ok(()),
        (Some("http"), Some(host)) => check_plain_text(host, allow_plain_text, "SQS", "an https:// endpoint"),
        _ => Err(Failure::Refused(
            "the SQS client has no valid endpoint: set its region, such as eu-central-1, and write an endpoint of your own as \
             https://HOST:PORT".to_owned(),
        )),
    }
}

#[derive(Debug)]
struct PlainTextGuard {
    is_allowed: bool,
}

impl Intercept for PlainTextGuard {
    fn name(&self) -> &'static str {
        "PlainTextGuard"
    }

    fn read_before_transmit(
        &self,
        context: &BeforeTransmitInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        Ok(check_endpoint(context.request().uri(), self.is_allowed)?)
    }
}

/// Records the URL of a request, and stops the request.
#[derive(Clone, Debug, Default)]
struct Probe(Arc<OnceLock<String>>);

impl Intercept for Probe {
    fn name(&self) -> &'static str {
        "Probe"
    }

    fn read_before_signing(
        &self,
        context: &BeforeTransmitInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        self.0.get_or_init(|| context.request().uri().to_owned());
        Err("a probe is not sent".into())
    }
}
