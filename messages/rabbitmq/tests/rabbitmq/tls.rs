//! TLS: the client checks the server's certificate.

use unanimo_messages::Publisher as _;
use unanimo_messages_rabbitmq::{RabbitMqOptions, RabbitMqPublisher};

use crate::server::{Admin, SERVER};
use crate::support::message;

#[tokio::test]
async fn the_server_certificate_is_verified() {
    let server = SERVER.read().await;
    Admin::connect(&server).await.declare("tls", &[]).await;
    let publish = async |host: &str, root: &str| {
        let port = server.tls_port();
        let root = server.folder().join(root);
        let url = format!("amqps://guest:guest@{host}:{port}?cacertfile={}", root.display());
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
