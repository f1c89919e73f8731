//! Keeps requests without TLS on this machine. The SDK resolves the endpoint for each request, so the check is an interceptor.

use aws_sdk_sqs::Client;
use aws_sdk_sqs::config::interceptors::BeforeTransmitInterceptorContextRef;
use aws_sdk_sqs::config::{ConfigBag, Intercept, RuntimeComponents};
use aws_sdk_sqs::error::BoxError;
use unanimo_messages::broker::check_plain_text;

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
        let uri: http::Uri = context.request().uri().parse()?;
        if uri.scheme() != Some(&http::uri::Scheme::HTTPS) {
            let host = uri.host().unwrap_or_default();
            check_plain_text(host, self.is_allowed, "SQS", "an https:// endpoint")?;
        }
        Ok(())
    }
}
