//! Logins with a client certificate, for an account that requires one.

use std::fs;

use unanimo_core::error_chain;
use unanimo_harness::make_certificates;
use unanimo_mariadb::{ConnectionError, Connector};

use crate::support::{World, commit, connect_with_retry, start_server, take_lamp, yes};

/// The error of a login. Retries after a timeout.
async fn refusal(connector: &Connector) -> String {
    connect_with_retry(|| async {
        match connector.connect().await.unwrap_err() {
            timeout @ ConnectionError::TimedOut => Err(timeout.into()),
            refusal => Ok(error_chain(&refusal)),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_connection_presents_the_current_client_certificate() {
    let folder = tempfile::tempdir().unwrap();
    make_certificates(folder.path()).unwrap();
    let file = |name: &str| folder.path().join(name).display().to_string();
    let server = start_server(&[
        ("ssl-cert", &file("server.crt")),
        ("ssl-key", &file("server.key")),
        ("ssl-ca", &file("root.crt")),
    ]);
    let world = World::at(&server.url(""), "mutual").await;
    let account = "create user client@'%' require subject '/CN=client'; grant all on *.* to client@'%'";
    world.run(account).await;
    let install = |certificate: &str, key: &str| {
        for (from, to) in [(certificate, "own.crt"), (key, "own.key")] {
            let pem = fs::read_to_string(file(from)).unwrap();
            fs::write(file(to), format!("\u{feff}{pem}")).unwrap();
        }
    };
    let mut options = world.options();
    let url = options.url.replace("root@127.0.0.1", "client@localhost");
    options.url = format!("{url}&ssl_cert={}&ssl_key={}", file("own.crt"), file("own.key"));
    options.issuers = Some(file("root.crt").into());
    let new_connector = || Connector::new(&options.url, options.issuers.as_deref(), None);
    let error = error_chain(&new_connector().err().unwrap());
    assert!(
        error.contains("own.crt for the client certificate: No such file"),
        "{error}"
    );

    install("client.crt", "client.key");
    let connector = new_connector().unwrap();
    let manager = world.preparing_with(options.clone()).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    commit(&manager, 1, redo).await;
    assert_eq!(world.lamps().await, (19, 0));

    for (certificate, key, expected) in [
        ("server.crt", "server.key", "Access denied"),
        ("other.crt", "other.key", "refused the client certificate"),
        ("client.crt", "other.key", "does not belong to the key"),
    ] {
        install(certificate, key);
        let error = refusal(&connector).await;
        assert!(error.contains(expected), "{certificate} {key}: {error}");
    }
    install("client.crt", "client.key");
    connect_with_retry(|| async { Ok(connector.connect().await?) }).await;
}
