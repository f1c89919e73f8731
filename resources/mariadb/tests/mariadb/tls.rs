//! TLS, with a separate server that has a certificate.

use std::env::var;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::{Instant, interval};
use unanimo_harness::{make_certificates, rerun_test};
use unanimo_mariadb::{ConnectionError, Connector, MariaDb, MariaDbOptions};

use crate::dialect::open;
use crate::support::{TIMEOUT, World, by_flavor, connect_with_retry, start_server};

/// The variable that passes the server to a child process with its own system trust store.
const SERVER_URL: &str = "TLS_SERVER_URL";

async fn connect_after_trust_store_change(url: &str) {
    let connector = Connector::new(url, None, None).unwrap();
    assert!(connector.connect().await.is_err());
    let store = PathBuf::from(var("SSL_CERT_FILE").unwrap());
    std::fs::copy(store.with_file_name("root.crt"), &store).unwrap();
    let (mut retries, deadline) = (interval(Duration::from_millis(200)), Instant::now() + TIMEOUT);
    while let Err(error) = connector.connect().await {
        assert!(retries.tick().await < deadline, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_certificate_is_verified() {
    if let Ok(url) = var(SERVER_URL) {
        return connect_after_trust_store_change(&url).await;
    }
    let folder = tempfile::tempdir().unwrap();
    make_certificates(folder.path()).unwrap();
    let file = |name: &str| folder.path().join(name);
    let server = start_server(&[
        ("ssl-cert", file("server.crt").to_str().unwrap()),
        ("ssl-key", file("server.key").to_str().unwrap()),
        ("require-secure-transport", "on"),
    ]);
    let secure = format!("{}?require_ssl=true&verify_ca=false", server.url(""));
    let world = World::at(&secure, "tls").await;
    let options = |host: &str, settings: &str, issuers: &str| {
        let mut options = world.options();
        options.url = format!("{}{settings}", server.url("tls").replace("127.0.0.1", host));
        options.issuers = Some(file(issuers));
        options
    };
    let checked = "?require_ssl=true";
    let any_name = "?require_ssl=true&verify_identity=false";
    let root = std::fs::read_to_string(file("root.crt")).unwrap();
    std::fs::write(file("bom.crt"), format!("\u{feff}{root}")).unwrap();
    for (host, settings, issuers) in [
        ("localhost", checked, "root.crt"),
        ("localhost", checked, "bom.crt"),
        ("127.0.0.1", any_name, "root.crt"),
        ("localhost", "?ssl-mode=VERIFY_IDENTITY", "root.crt"),
        ("127.0.0.1", "?ssl-mode=VERIFY_CA", "root.crt"),
        (
            "127.0.0.1",
            "?require_ssl=true&verify_ca=false",
            "untrusted/ca.crt",
        ),
    ] {
        open(options(host, settings, issuers)).await;
    }
    for (host, settings, issuers, expected) in [
        ("127.0.0.1", checked, "root.crt", "not valid for name"),
        (
            "127.0.0.1",
            "?ssl-mode=VERIFY_IDENTITY",
            "root.crt",
            "not valid for name",
        ),
        (
            "localhost",
            "?ssl-mode=REQUIRED",
            "untrusted/ca.crt",
            "invalid peer certificate",
        ),
        (
            "localhost",
            checked,
            "untrusted/ca.crt",
            "invalid peer certificate",
        ),
        (
            "127.0.0.1",
            any_name,
            "untrusted/ca.crt",
            "invalid peer certificate",
        ),
        ("localhost", checked, "untrusted/ca.crt", "option `issuers`"),
        ("localhost", checked, "none.pem", "cannot read certificates"),
    ] {
        let refused = MariaDb::connect_with(options(host, settings, issuers)).await;
        let error = unanimo_core::error_chain(&refused.err().unwrap());
        assert!(error.contains(expected), "{host} {settings}: {error}");
    }
    let unverified = Connector::new(&format!("{}?ssl-mode=REQUIRED", server.url("tls")), None, None).unwrap();
    connect_with_retry(|| async { Ok(unverified.connect().await?) }).await;
    let plaintext = MariaDb::connect_with(options("localhost", "", "root.crt")).await;
    let error = unanimo_core::error_chain(&plaintext.err().unwrap());
    // The error message depends on the server's version.
    assert!(
        error.contains("Access denied") || error.contains("insecure transport"),
        "{error}"
    );

    // The URL's CA file enables TLS, even to a local server. The option replaces that file.
    let in_url = |name: &str, issuers: Option<&str>| MariaDbOptions {
        issuers: issuers.map(file),
        ..options("localhost", &format!("?ssl_ca={}", file(name).display()), name)
    };
    for (name, issuers) in [("root.crt", None), ("untrusted/ca.crt", Some("root.crt"))] {
        open(in_url(name, issuers)).await;
    }
    for (name, expected) in [
        ("untrusted/ca.crt", "invalid peer certificate"),
        ("none.pem", "none.pem (ssl_ca"),
    ] {
        let refused = MariaDb::connect_with(in_url(name, None)).await;
        let error = unanimo_core::error_chain(&refused.err().unwrap());
        assert!(error.contains(expected), "{name}: {error}");
    }

    // A changed CA file needs no restart.
    let changed = file("changed.crt");
    let replace = |with: &str| std::fs::copy(file(with), &changed).unwrap();
    replace("untrusted/ca.crt");
    let url = options("localhost", checked, "root.crt").url;
    let connector = Connector::new(&url, Some(&changed), None).unwrap();
    let error = connector.connect().await.err().unwrap();
    let error = unanimo_core::error_chain(&error);
    assert!(error.contains("invalid peer certificate"), "{error}");
    replace("root.crt");
    connect_with_retry(|| async { Ok(connector.connect().await?) }).await;

    // A changed system trust store needs no restart either.
    replace("untrusted/ca.crt");
    let variables = [("SSL_CERT_FILE", changed.to_str().unwrap()), (SERVER_URL, &url)];
    rerun_test("the_server_certificate_is_verified", &variables).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_tls_is_reported_with_the_remedies() {
    let server = start_server(&[by_flavor(("ssl", "off"), ("tls-version", ""))]);
    let url = format!("{}?require_ssl=true&verify_ca=false", server.url("main"));
    let connector = Connector::new(&url, None, None).unwrap();
    let error = connect_with_retry(|| async {
        match connector.connect().await.unwrap_err() {
            timeout @ ConnectionError::TimedOut => Err(timeout.into()),
            refusal => Ok(refusal.to_string()),
        }
    })
    .await;
    assert!(error.contains("require_ssl=false"), "{error}");
}
