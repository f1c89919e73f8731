//! TLS: the client checks the server's certificate, and presents its own.

use unanimo_broker_suite::support::message;
use unanimo_messages::Publisher as _;
use unanimo_messages_rabbitmq::{RabbitMqOptions, RabbitMqPublisher};

use crate::server::{Admin, SERVER};

#[tokio::test]
async fn the_server_certificate_is_verified() {
    let server = SERVER.read().await;
    Admin::connect(&server).await.declare("tls", &[]).await;
    let publish = async |host: &str, root: &str| {
        let port = server.tls_port();
        let root = server.folder().join(root);
        let (root, folder) = (root.display(), server.folder().display());
        let client = format!("certfile={folder}/client.crt&keyfile={folder}/client.key");
        let url = format!("amqps://guest:guest@{host}:{port}?cacertfile={root}&{client}");
        let publisher = RabbitMqPublisher::new(RabbitMqOptions::new(url)).unwrap();
        let published = publisher.publish(&message("tls", "a", 1)).await;
        published.map_err(|error| error.to_string())
    };
    publish("localhost", "root.crt").await.unwrap();
    for (host, root, expected) in [
        ("127.0.0.1", "root.crt", "not valid for name"),
        ("localhost", "other.crt", "invalid peer certificate"),
        (
            "localhost",
            "none.crt",
            "cannot read certificates from cacertfile=",
        ),
        ("localhost", "server.key", "it has no certificate"),
    ] {
        let error = publish(host, root).await.unwrap_err();
        assert!(error.contains(expected), "{host} {root}: {error}");
    }
}

#[tokio::test]
async fn a_missing_or_unusable_client_certificate_is_named() {
    let server = SERVER.read().await;
    let (port, folder) = (server.tls_port(), server.folder().display());
    let publisher = |client: &str| {
        let url = format!(
            "amqps://guest:guest@localhost:{port}?connection_timeout=60000&cacertfile={folder}/root.crt&{client}"
        );
        RabbitMqPublisher::new(RabbitMqOptions::new(url)).unwrap()
    };
    let error = publisher("").publish(&message("tls", "a", 1)).await.unwrap_err();
    assert!(error.to_string().contains("(certfile, keyfile)"), "{error}");
    for (client, expected) in [
        (format!("certfile={folder}/client.crt"), "no private key"),
        (format!("keyfile={folder}/client.key"), "no certfile"),
        (
            format!("certfile={folder}/none.crt&keyfile={folder}/client.key"),
            "none.crt",
        ),
    ] {
        let error = publisher(&client).check().unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
