//! Access keys in a file. The test server accepts every key, so the tests read the key in the signature of
//! each request.

use std::fs;
use std::sync::{Arc, Mutex};

use aws_sdk_sqs::Client;
use aws_sdk_sqs::config::interceptors::BeforeTransmitInterceptorContextRef;
use aws_sdk_sqs::config::{ConfigBag, Intercept, RuntimeComponents};
use unanimo_broker_suite::outcomes::{publish, wait_for_delivery, wait_for_error};
use unanimo_broker_suite::support::message;
use unanimo_messages::{BoxError, PublishError, Publisher as _};
use unanimo_messages_sqs::{SqsOptions, SqsPublisher, SqsSubscriber};

use crate::server::{SERVER, client, create_queue, options};

/// The signature and the session token of the last request.
#[derive(Clone, Debug, Default)]
struct LastSignature(Arc<Mutex<(String, Option<String>)>>);

impl Intercept for LastSignature {
    fn name(&self) -> &'static str {
        "last signature"
    }

    fn read_before_transmit(
        &self,
        context: &BeforeTransmitInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        let header = |name| context.request().headers().get(name).map(str::to_owned);
        *self.0.lock().unwrap() = (header("authorization").unwrap(), header("x-amz-security-token"));
        Ok(())
    }
}

#[tokio::test]
async fn a_changed_access_key_needs_no_restart() {
    let (topic, last) = ("keys", LastSignature::default());
    create_queue(topic, &[]).await;
    let config = client(&SERVER.address()).config().to_builder();
    let client = Client::from_conf(config.interceptor(last.clone()).build());
    let file = SERVER.folder().join("access-key");
    let publisher = SqsPublisher::new(SqsOptions::new(client).key_file(&file));
    for (number, (text, expected)) in (0..).zip([
        ("FIRST:hidden\n", Some(("FIRST", None))),
        ("hidden", None),
        ("FIRST:hidden\nSECOND:hidden", None),
        (
            "\u{feff}SECOND : hidden : to/ken=\r\n",
            Some(("SECOND", Some("to/ken="))),
        ),
    ]) {
        fs::write(&file, text).unwrap();
        match (publisher.publish(&message(topic, "a", number)).await, expected) {
            (Ok(()), Some((id, token))) => {
                let (signature, sent_token) = last.0.lock().unwrap().clone();
                assert!(signature.contains(&format!("Credential={id}/")), "{signature}");
                assert_eq!(sent_token.as_deref(), token);
            }
            (Err(PublishError::Unavailable { reason }), None) => {
                let has_remedy = reason.contains("write ACCESS_KEY_ID:SECRET_ACCESS_KEY");
                assert!(has_remedy && !reason.contains("hidden"), "{reason}");
            }
            (published, _) => panic!("{text}: {published:?}"),
        }
    }
}

#[tokio::test]
async fn a_subscriber_reads_a_changed_access_key() {
    let (topic, options) = ("subscribers-keys", options(&SERVER.address()));
    create_queue(topic, &[]).await;
    let publisher = SqsPublisher::new(options.clone());
    let file = SERVER.folder().join("subscribers-key");
    fs::write(&file, "hidden").unwrap();
    let mut subscriber = SqsSubscriber::new(options.key_file(&file), topic);
    for key in ["FIRST", "SECOND"] {
        wait_for_error(&mut subscriber, "has no access key").await;
        fs::write(&file, format!("{key}:hidden")).unwrap();
        publish(&publisher, &message(topic, key, 1)).await;
        wait_for_delivery(&mut subscriber).await;
        fs::write(&file, "hidden").unwrap();
        // Ends a long poll that has begun with the valid key.
        publish(&publisher, &message(topic, key, 2)).await;
    }
}
