//! Webhooks over HTTP, through axum.

#![allow(clippy::unwrap_used, missing_docs)]

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt as _;
use hmac::{Hmac, Mac as _};
use sha2::Sha256;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use unanimo_messages::{Message, Subscriber as _};
use unanimo_messages_webhooks::{SecretError, WebhookOptions, WebhookSubscriber, webhooks};

#[path = "../../tests/brokers/log.rs"]
mod log;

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
    log::start();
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
    assert_eq!(log::lines(&["cannot read webhook secrets", path]), 1);
    fs::write(&file, "whsec_%").unwrap();
    assert_eq!(
        send(address, &request).await.0,
        503,
        "a file without a valid secret must yield 503"
    );
    assert_eq!(log::lines(&["cannot read webhook secrets", path]), 2);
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
