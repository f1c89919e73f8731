//! Webhooks over HTTP, through axum.

#![allow(clippy::unwrap_used, missing_docs)]

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt as _;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use unanimo_harness::Log;
use unanimo_messages::{Message, Subscriber as _};
use unanimo_messages_webhooks::{SecretError, WebhookOptions, WebhookSubscriber, webhooks};

/// Long enough for a machine that stalls.
const TIMEOUT: Duration = Duration::from_secs(60);

const KEY: &[u8] = b"a key of a payment provider";
const PAYLOAD: &[u8] = br#"{"type": "payment.settled", "data": {"amount": 7}}"#;

fn secret(key: &[u8]) -> String {
    format!("whsec_{}", STANDARD.encode(key))
}

/// Serves webhooks on a free port.
async fn serve(options: WebhookOptions) -> (SocketAddr, WebhookSubscriber) {
    let (service, subscriber) = webhooks(options).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router = axum::Router::new().route_service("/payments", service);
    tokio::spawn(async move { axum::serve(listener, router).await });
    (address, subscriber)
}

/// A request, signed with `key` at a time that is this many seconds from now.
fn request(id: &str, key: &[u8], seconds: i64, payload: &[u8]) -> Vec<u8> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let timestamp = now.as_secs().checked_add_signed(seconds).unwrap();
    let mut mac = Hmac::<Sha256>::new_from_slice(key).unwrap();
    mac.update(format!("{id}.{timestamp}.").as_bytes());
    mac.update(payload);
    let signature = STANDARD.encode(mac.finalize().into_bytes());
    let length = payload.len();
    let head = format!(
        "POST /payments HTTP/1.1\r\nhost: shop\r\nconnection: close\r\ncontent-length: {length}\r\nwebhook-id: {id}\r\n\
         webhook-timestamp: {timestamp}\r\nwebhook-signature: v1,AAAA v1,{signature}\r\n\r\n"
    );
    [head.as_bytes(), payload].concat()
}

/// Returns the status and the whole response.
async fn send(address: SocketAddr, request: &[u8]) -> (u16, String) {
    let mut connection = TcpStream::connect(address).await.unwrap();
    connection.write_all(request).await.unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    let status = response.split(' ').nth(1).unwrap().parse().unwrap();
    (status, response)
}

/// As [`send`], but retries if the content has arrived too late because of a stall of the machine.
async fn send_whole(address: SocketAddr, request: &[u8]) -> (u16, String) {
    for _ in 0..9 {
        let response = send(address, request).await;
        if response.0 != 408 {
            return response;
        }
    }
    panic!("every attempt timed out with status 408");
}

/// Receives a message, and answers its request with success.
async fn settle(subscriber: &mut WebhookSubscriber) -> Message {
    let delivery = timeout(TIMEOUT, subscriber.receive()).await.unwrap().unwrap();
    subscriber.acknowledge(vec![delivery.receipt]).await.unwrap();
    delivery.message.unwrap()
}

#[tokio::test]
async fn success_means_that_the_message_is_acknowledged() {
    let mut options = WebhookOptions::new("payments", [secret(KEY)]);
    options.answer_within = Duration::MAX;
    let (address, mut subscriber) = serve(options).await;
    // The sender signs each attempt with a new timestamp.
    let [request, renewed] = [-200, 0].map(|seconds| request("msg_1", KEY, seconds, PAYLOAD));
    let mut response = Box::pin(send(address, &request));
    let delivery = tokio::select! {
        delivery = subscriber.receive() => delivery.unwrap(),
        response = &mut response => panic!("{response:?}"),
    };
    let message = delivery.message.unwrap();
    assert_eq!((&*message.id, &*message.key), ("msg_1", "msg_1"));
    assert_eq!((&*message.source, &*message.topic), ("payments", "payments"));
    assert_eq!((&*message.kind, &*message.payload), ("payment.settled", PAYLOAD));

    assert!(
        response.as_mut().now_or_never().is_none(),
        "webhook answered before its acknowledgement"
    );
    subscriber.acknowledge(vec![delivery.receipt]).await.unwrap();
    assert_eq!(response.await.0, 204);

    // Dropping the receipt makes the sender retry the request.
    let (response, ()) = tokio::join!(send(address, &request), async {
        drop(subscriber.receive().await.unwrap());
    });
    assert_eq!(response.0, 503);
    assert!(response.1.contains("retry-after: 5"), "{}", response.1);
    let (response, again) = tokio::join!(send(address, &renewed), settle(&mut subscriber));
    assert_eq!(
        (response.0, again),
        (204, message),
        "a retried webhook must yield the same message, for deduplication"
    );
}

#[tokio::test]
async fn requests_without_a_valid_current_signature_are_refused() {
    let mut options = WebhookOptions::new("payments", [secret(b"old"), secret(KEY)]);
    options.max_bytes = 1000;
    let (address, mut subscriber) = serve(options).await;
    let good = String::from_utf8(request("msg_1", KEY, 0, PAYLOAD)).unwrap();
    let long = "x".repeat(256);
    for (request, status, reason) in [
        (request("msg_1", b"other", 0, PAYLOAD), 401, "no signature"),
        (good.replace("settled", "refused").into(), 401, "no signature"),
        (good.replace("msg_1", "msg_2").into(), 401, "no signature"),
        (request("msg_1", KEY, -400, PAYLOAD), 400, "check both clocks"),
        (request("msg_1", KEY, 400, PAYLOAD), 400, "check both clocks"),
        (good.replace("webhook-id", "x-id").into(), 400, "webhook-id"),
        (
            good.replace("webhook-timestamp: ", "webhook-timestamp: -").into(),
            400,
            "webhook-timestamp",
        ),
        (request(&long, KEY, 0, PAYLOAD), 400, "at most 255"),
        (request("msg_1", KEY, 0, &[b'x'; 1001]), 413, "too large"),
        (good.replace("POST", "PUT").into(), 405, "POST"),
    ] {
        let response = send(address, &request).await;
        assert!(
            response.0 == status && response.1.contains(reason),
            "{reason}: {response:?}"
        );
    }
    for request in [
        request("msg_3", b"old", 200, PAYLOAD),
        request("msg_4", KEY, 0, &[0xff; 1000]),
    ] {
        let (response, _) = tokio::join!(send(address, &request), settle(&mut subscriber));
        assert_eq!(response.0, 204);
    }
    assert!(
        subscriber.receive().now_or_never().is_none(),
        "a rejected webhook was delivered"
    );
    let error = webhooks(WebhookOptions::new::<String>("payments", [])).err();
    assert!(matches!(error, Some(SecretError::Missing)));
}

#[tokio::test]
async fn a_secret_needs_no_padding() {
    let padded = secret(b"a key");
    let unpadded = padded.strip_suffix('=').unwrap();
    let mut options = WebhookOptions::new("payments", [unpadded]);
    options.answer_within = Duration::MAX;
    let (address, mut subscriber) = serve(options).await;
    let request = request("msg_1", b"a key", 0, PAYLOAD);
    let (response, _) = tokio::join!(send(address, &request), settle(&mut subscriber));
    assert_eq!(response.0, 204);
}

#[tokio::test]
async fn the_header_names_of_svix_are_accepted() {
    let mut options = WebhookOptions::new("payments", [secret(KEY)]);
    options.answer_within = Duration::MAX;
    let (address, mut subscriber) = serve(options).await;
    let request = String::from_utf8(request("msg_1", KEY, 0, PAYLOAD)).unwrap();
    let request = request.replace("webhook-", "svix-");
    tokio::select! {
        delivery = subscriber.receive() => assert_eq!(delivery.unwrap().message.unwrap().id, "msg_1"),
        response = send(address, request.as_bytes()) => panic!("{response:?}"),
    }
}

/// The secret, the challenge and its response are the example of Standard Webhooks' endpoint verification.
#[tokio::test]
async fn a_challenge_is_answered_with_the_signing_key_and_not_delivered() {
    let key = STANDARD.decode("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").unwrap();
    let options = WebhookOptions::new("payments", [secret(b"old"), secret(&key)]);
    let (address, mut subscriber) = serve(options).await;
    let challenge = "webhook-challenge: 0njH7N3kV5eXPB+/eh+eoA2Ahvz2JgNp0iC/BLOl6yM=";
    let header = "webhook-challenge-response: v1,2WoO4Z1kjgoudcvk4PX/8LDD6FNJDEUHMtYqZpNx/FA=\r\n";
    for (key, expected) in [(key.as_slice(), (204, true)), (KEY, (401, false))] {
        let request = String::from_utf8(request("msg_1", key, 0, PAYLOAD)).unwrap();
        let request = request.replace("host: shop", &format!("host: shop\r\n{challenge}"));
        let (status, response) = tokio::select! {
            response = send_whole(address, request.as_bytes()) => response,
            _ = subscriber.receive() => panic!("a challenge was delivered"),
        };
        assert_eq!((status, response.contains(header)), expected, "{response}");
    }
    assert!(subscriber.receive().now_or_never().is_none());
}

/// A request with these headers, each of which ends with a line break.
fn post(headers: &str, payload: &str) -> Vec<u8> {
    let length = payload.len();
    format!("POST /payments HTTP/1.1\r\nhost: shop\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n{payload}").into()
}

/// Sends a request that has to succeed, and returns its message.
async fn deliver(address: SocketAddr, subscriber: &mut WebhookSubscriber, request: &[u8]) -> Message {
    let accepted = async {
        let response = send(address, request).await;
        assert_eq!(response.0, 204, "{response:?}");
    };
    tokio::join!(accepted, settle(subscriber)).1
}

async fn assert_refused(address: SocketAddr, request: &[u8], status: u16, reason: &str) {
    let response = timeout(TIMEOUT, send(address, request)).await.unwrap();
    assert!(
        response.0 == status && response.1.contains(reason),
        "{reason}: {response:?}"
    );
}

#[tokio::test]
async fn an_unsigned_challenge_is_answered_with_the_first_secret() {
    let secrets = ["whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "whsec_AAAA"];
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("secrets");
    fs::write(&file, secrets.join("\n")).unwrap();
    let mut from_file = WebhookOptions::new::<String>("payments", []);
    from_file.secret_file = Some(file);
    let request = post(
        "webhook-challenge: 0njH7N3kV5eXPB+/eh+eoA2Ahvz2JgNp0iC/BLOl6yM=\r\n",
        "",
    );
    let header = "webhook-challenge-response: v1,2WoO4Z1kjgoudcvk4PX/8LDD6FNJDEUHMtYqZpNx/FA=\r\n";
    for options in [WebhookOptions::new("payments", secrets), from_file] {
        let (address, mut subscriber) = serve(options).await;
        let (status, response) = send(address, &request).await;
        assert!(status == 204 && response.contains(header), "{response}");
        assert!(subscriber.receive().now_or_never().is_none());
    }
    let (address, _subscriber) = serve(WebhookOptions::stripe("payments", secrets)).await;
    assert_refused(address, &request, 400, "Stripe-Signature").await;
}

#[tokio::test]
async fn secrets_are_accepted_as_senders_issue_them() {
    let mut options = WebhookOptions::new("payments", [&format!("v1,{}", secret(KEY)), "polar_whs_a1B2"]);
    options.answer_within = Duration::MAX;
    let (address, mut subscriber) = serve(options).await;
    for key in [KEY, b"polar_whs_a1B2"] {
        deliver(address, &mut subscriber, &request("msg_1", key, 0, PAYLOAD)).await;
    }
}

/// A request as Stripe signs it, at a time that is this many seconds ago.
fn from_stripe(secret: &str, age: u64, payload: &str) -> String {
    let time = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() - age;
    let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).unwrap();
    let signature = hex::encode(
        mac.chain_update(format!("{time}.{payload}"))
            .finalize()
            .into_bytes(),
    );
    let headers = format!(
        "Content-Type: application/json; charset=utf-8\r\ntracestate: a=1\r\nStripe-Signature: t={time},v1=00,v1={signature},v0=00\r\n"
    );
    String::from_utf8(post(&headers, payload)).unwrap()
}

#[tokio::test]
async fn stripe_events_are_verified_and_identified_by_their_id() {
    const SECRET: &str = "whsec_test_secret";
    const EVENT: &str = r#"{"data": {"object": {"id": "ch_1"}}, "id": "evt_1", "type": "charge.succeeded"}"#;
    let mut options = WebhookOptions::stripe("payments", ["whsec_old", SECRET]);
    options.answer_within = Duration::MAX;
    let (address, mut subscriber) = serve(options).await;
    let good = from_stripe(SECRET, 0, EVENT);
    let message = deliver(address, &mut subscriber, good.as_bytes()).await;
    assert_eq!((&*message.id, &*message.kind), ("evt_1", "charge.succeeded"));
    assert_eq!(message.payload, EVENT);
    assert_eq!(
        message.content_type.as_deref(),
        Some("application/json; charset=utf-8")
    );
    assert_eq!(message.headers["tracestate"], "a=1");
    let retry = from_stripe("whsec_old", 100, EVENT);
    assert_eq!(deliver(address, &mut subscriber, retry.as_bytes()).await, message);

    for (request, status, reason) in [
        (from_stripe("whsec_other", 0, EVENT), 401, "no signature"),
        (good.replace("evt_1", "evt_2"), 401, "no signature"),
        (good.replace("v1=", "v0="), 401, "no signature"),
        (good.replace(": t=", ": x="), 400, "Stripe-Signature"),
        (from_stripe(SECRET, 400, EVENT), 400, "check both clocks"),
        (from_stripe(SECRET, 0, "{}"), 400, "with an id"),
        (
            good.replace("Stripe-Signature", "X-Hub-Signature-256"),
            400,
            "WebhookOptions::github",
        ),
    ] {
        assert_refused(address, request.as_bytes(), status, reason).await;
    }
    assert!(subscriber.receive().now_or_never().is_none());
    let (address, _subscriber) = serve(WebhookOptions::new("payments", [secret(KEY)])).await;
    assert_refused(address, good.as_bytes(), 400, "WebhookOptions::stripe").await;
}

/// The secret, the payload and the signature are the test values of GitHub's page "Validating webhook
/// deliveries".
#[tokio::test]
async fn github_deliveries_are_verified_and_identified_by_their_headers() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("secrets");
    fs::write(&file, "It's a Secret to Everybody\n").unwrap();
    let mut options = WebhookOptions::github("repositories", ["an old secret"]);
    options.secret_file = Some(file);
    options.answer_within = Duration::MAX;
    let (address, mut subscriber) = serve(options).await;
    let good = "X-GitHub-Delivery: 72d3162e\r\nX-GitHub-Event: push\r\nContent-Type: text/plain\r\n\
         X-Hub-Signature-256: sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17\r\n";
    let payload = "Hello, World!";
    let message = deliver(address, &mut subscriber, &post(good, payload)).await;
    assert_eq!((&*message.id, &*message.kind), ("72d3162e", "push"));
    assert_eq!(message.content_type.as_deref(), Some("text/plain"));
    assert_eq!(message.payload, payload);

    for (request, status, reason) in [
        (post(good, "Hello, World?"), 401, "no signature"),
        (post(&good.replace("043e17", ""), payload), 401, "no signature"),
        (
            post(&good.replace("-256", ""), payload),
            400,
            "X-Hub-Signature-256",
        ),
        (
            post(&good.replace("-Delivery", ""), payload),
            400,
            "X-GitHub-Delivery",
        ),
    ] {
        assert_refused(address, &request, status, reason).await;
    }
    assert!(subscriber.receive().now_or_never().is_none());
    let error = webhooks(WebhookOptions::github("repositories", [" "])).err();
    assert!(matches!(error, Some(SecretError::Unreadable)));
}

#[tokio::test]
async fn a_request_is_refused_before_its_content_arrives() {
    let mut options = WebhookOptions::new("payments", [secret(KEY)]);
    options.answer_within = Duration::MAX;
    let (address, _subscriber) = serve(options).await;
    let old = request("msg_1", KEY, -400, PAYLOAD);
    let unsigned = String::from_utf8(request("msg_1", KEY, 0, PAYLOAD)).unwrap();
    let unsigned = unsigned.replace("webhook-signature", "x-signature").into_bytes();
    for request in [old, unsigned] {
        let head = &request[..request.len() - PAYLOAD.len()];
        let response = timeout(TIMEOUT, send(address, head)).await;
        assert_eq!(response.unwrap().0, 400);
    }
}

#[tokio::test]
async fn requests_of_slow_senders_and_to_slow_consumers_time_out() {
    let mut options = WebhookOptions::new("payments", [secret(KEY)]);
    options.answer_within = Duration::from_millis(300);
    options.waiting = 1;
    let (address, mut subscriber) = serve(options).await;
    let first = request("msg_1", KEY, 0, PAYLOAD);
    let half = send(address, &first[..first.len() - 1]).await;
    assert_eq!(half.0, 408);
    let late = send_whole(address, &first).await;
    assert!(late.0 == 503 && late.1.contains("not processed yet"), "{late:?}");
    let busy = send_whole(address, &request("msg_2", KEY, 0, PAYLOAD)).await;
    assert!(busy.0 == 503 && busy.1.contains("too many"), "{busy:?}");
    assert_eq!(
        settle(&mut subscriber).await.id,
        "msg_1",
        "a timed-out webhook must still be delivered"
    );
}

#[tokio::test]
async fn a_refusal_names_a_stopped_consumer() {
    let (address, subscriber) = serve(WebhookOptions::new("payments", [secret(KEY)])).await;
    drop(subscriber);
    let response = send_whole(address, &request("msg_1", KEY, 0, PAYLOAD)).await;
    assert!(
        response.0 == 503 && response.1.contains("has stopped"),
        "{response:?}"
    );
}

#[tokio::test]
async fn a_changed_secret_needs_no_restart() {
    Log::of_process();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("secrets");
    let mut options = WebhookOptions::new::<String>("payments", []);
    options.secret_file = Some(file.clone());
    let (address, mut subscriber) = serve(options).await;
    let request = request("msg_1", KEY, 0, PAYLOAD);
    for _ in ["first", "repeated"] {
        assert_eq!(
            send(address, &request).await.0,
            503,
            "a missing secret file must yield 503"
        );
    }
    let path = file.to_str().unwrap();
    assert_eq!(Log::of_process().count(&["cannot read webhook secrets", path]), 1);
    fs::write(&file, "whsec_%").unwrap();
    assert_eq!(
        send(address, &request).await.0,
        503,
        "a file without a valid secret must yield 503"
    );
    assert_eq!(Log::of_process().count(&["cannot read webhook secrets", path]), 2);
    fs::write(&file, secret(b"old")).unwrap();
    assert_eq!(send(address, &request).await.0, 401);
    fs::write(
        &file,
        format!("\u{feff}{}\r\n{}\r\n", secret(b"old"), secret(KEY)),
    )
    .unwrap();
    let (response, _) = tokio::join!(send(address, &request), settle(&mut subscriber));
    assert_eq!(response.0, 204);
}
