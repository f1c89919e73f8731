//! Logins with a client certificate, at a server that accepts no other login of this role.

use std::fs;

use unanimo_core::error_chain;
use unanimo_harness::{PostgresServer, fresh_folder};
use unanimo_participant::ResourceManager as _;
use unanimo_postgres::PostgresOptions;
use unanimo_sql::postgres::connector::Connector;

use crate::driver::Postgres;
use crate::support::{World, commit, take_seat, transaction, yes};

/// The role is named like the subject of `client.crt`.
async fn start_server() -> (PostgresServer, World) {
    let mut server = PostgresServer::start(&fresh_folder(), &[]).unwrap();
    server.make_certificates().unwrap();
    let rules = "hostssl all client all cert\nhost all postgres all trust\n";
    fs::write(server.folder().join("data/pg_hba.conf"), rules).unwrap();
    server.set(&[
        ("max_prepared_transactions", "20"),
        ("ssl", "on"),
        ("ssl_cert_file", "../server.crt"),
        ("ssl_key_file", "../server.key"),
        ("ssl_ca_file", "../root.crt"),
    ]);
    server.restart().unwrap();
    let world = World::at(&server.url("postgres"), "mutual").await;
    let role = "create role client login replication; grant all on schema mutual to client; grant all on seats to client";
    world.run(role).await;
    (server, world)
}

fn with_files(server: &PostgresServer, world: &World, certificate: &str, key: &str) -> PostgresOptions {
    let mut options = world.options();
    options.url = options.url.replace("postgres@127.0.0.1", "client@localhost");
    for (setting, file) in [
        ("sslrootcert", "root.crt"),
        ("sslcert", certificate),
        ("sslkey", key),
    ] {
        if !file.is_empty() {
            options.url += &format!("&{setting}={}", server.folder().join(file).display());
        }
    }
    options
}

#[tokio::test]
async fn every_connection_presents_the_current_client_certificate() {
    let (server, world) = start_server().await;
    // One file has both, with a byte order mark and without a newline between them.
    let install = |name: &str| {
        let [certificate, key] = ["crt", "key"]
            .map(|kind| fs::read_to_string(server.folder().join(name).with_extension(kind)).unwrap());
        let content = format!("\u{feff}{}{key}", certificate.trim_end());
        fs::write(server.folder().join("own.pem"), content).unwrap();
    };
    install("client");
    let options = with_files(&server, &world, "own.pem", "");
    let connector = Connector::new(&options.url, None, "log").await.unwrap();
    let postgres = world.preparing_with(options).await;
    let redo = yes(&postgres, 1, take_seat(1)).await;

    // The server's own certificate has the same issuer, but another subject.
    install("server");
    let close = "select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = 'client'";
    world.run(close).await;
    let of_operation = postgres.prepare(transaction(2), take_seat(2)).await.unwrap_err();
    let of_replication = connector.replicate().await.err().unwrap();
    for error in [error_chain(&of_operation), error_chain(&of_replication)] {
        assert!(error.contains("certificate authentication failed"), "{error}");
    }

    install("client");
    commit(&postgres, 1, redo).await;
    let redo = yes(&postgres, 3, take_seat(3)).await;
    commit(&postgres, 3, redo).await;
    assert_eq!(world.taken().await, [1, 3]);
    connector.replicate().await.unwrap();
}

#[tokio::test]
async fn an_unusable_client_certificate_is_reported_with_its_cause() {
    let (server, world) = start_server().await;
    let key = fs::read_to_string(server.folder().join("client.key")).unwrap();
    let encrypted = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    fs::write(server.folder().join("encrypted.key"), encrypted).unwrap();
    fs::write(server.folder().join("one-line.key"), key.replace('\n', "")).unwrap();
    let certificate = fs::read_to_string(server.folder().join("client.crt")).unwrap();
    let old_format = key.replacen("-----\n", "-----\nProc-Type: 4,ENCRYPTED\n", 1);
    fs::write(server.folder().join("encrypted.pem"), certificate + &old_format).unwrap();
    let secret = key.lines().nth(1).unwrap();
    for (certificate, key, expected) in [
        (
            "none.crt",
            "client.key",
            "none.crt for the client certificate: No such file",
        ),
        (
            "client.key",
            "client.crt",
            "client.key for the client certificate: it has no certificate",
        ),
        (
            "client.crt",
            "",
            "client.crt for the client certificate: it has no private key",
        ),
        ("client.crt", "one-line.key", "it has no private key"),
        ("encrypted.pem", "", "remove the passphrase"),
        ("client.crt", "", "If the key has its own file"),
        ("client.crt", "encrypted.key", "remove the passphrase"),
        ("client.crt", "server.key", "does not belong to the key"),
        (
            "version1.crt",
            "server.key",
            "client certificate: it is an X.509 version 1",
        ),
        ("", "client.key", "no client certificate"),
        ("other.crt", "other.key", "refused the client certificate"),
    ] {
        let refused = Postgres::connect_with(with_files(&server, &world, certificate, key)).await;
        let error = error_chain(&refused.err().unwrap());
        assert!(
            error.contains(expected) && !error.contains(secret),
            "{certificate} {key}: {error}"
        );
    }
}
