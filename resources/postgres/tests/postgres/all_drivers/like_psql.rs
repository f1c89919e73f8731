//! Logins that work with `psql`: by its environment variables and files, with channel binding, and to a
//! server with an old certificate.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use unanimo_harness::{PostgresServer, fresh_folder, rerun_test};
use unanimo_participant::{ParticipantOptions, ResourceManager as _};
use unanimo_postgres::PostgresOptions;
use unanimo_sql::postgres::connector::Connector;

use crate::driver::Postgres;
use crate::support::{Scripts, TIMEOUT, World, commit, plan, yes};

/// Tells a child process what to expect: `login`, or a part of the error.
const EXPECTED: &str = "EXPECTED_LOGIN";

/// A server with TLS, on which the role `shop` has the password `se:cret`.
async fn start(certificate: &str, protocol: &str) -> (PostgresServer, World) {
    let mut server = PostgresServer::start(&fresh_folder(), &[]).unwrap();
    let world = World::at(&server.url("postgres"), "shop").await;
    let role = "set password_encryption = 'scram-sha-256'; create role shop login replication password 'se:cret'; \
                grant all on schema shop to shop; grant all on seats to shop";
    world.run(role).await;
    let rules: String = world.client.query_one("show hba_file", &[]).await.unwrap().get(0);
    let others = fs::read_to_string(&rules).unwrap();
    fs::write(
        rules,
        format!("host all shop 127.0.0.1/32 scram-sha-256\n{others}"),
    )
    .unwrap();
    server.make_certificates().unwrap();
    let [certificate, key] =
        [certificate, "server.key"].map(|name| server.folder().join(name).display().to_string());
    server.set(&[
        ("ssl", "on"),
        ("ssl_cert_file", &certificate),
        ("ssl_key_file", &key),
        ("ssl_max_protocol_version", protocol),
    ]);
    server.restart().unwrap();
    (server, world)
}

/// Logs in with an empty connection string.
async fn log_in_by_environment(expected: &str) {
    let (cluster, name) = ("test".parse().unwrap(), "shop".parse().unwrap());
    let participant = ParticipantOptions::new(cluster, name, "127.0.0.1:9", ["127.0.0.1:9"], "/nowhere");
    let mut options = PostgresOptions::new("", &participant);
    options.operation_timeout = TIMEOUT;
    let service = match Postgres::connect_with(options).await {
        Ok(postgres) => postgres.reservation(Scripts),
        Err(error) => {
            return assert!(
                error.to_string().contains(expected) && expected != "login",
                "{error}"
            );
        }
    };
    assert_eq!(expected, "login");
    service.prepared().await.unwrap();
    let is_encrypted = "select 1 / count(*), 1 / (select count(*) + 1 from seats) from pg_stat_ssl where ssl and pid = pg_backend_pid()";
    let number = std::process::id().into();
    let redo = yes(&service, number, plan([&[is_encrypted], &[], &[]])).await;
    commit(&service, number, redo).await;
    Connector::new("", None, "log")
        .await
        .unwrap()
        .replicate()
        .await
        .unwrap();
}

#[tokio::test]
async fn the_environment_and_the_password_file_complete_a_connection_string() {
    if let Ok(expected) = std::env::var(EXPECTED) {
        return log_in_by_environment(&expected).await;
    }
    let (server, _) = start("server.crt", "TLSv1.3").await;
    let (port, home) = (server.port().to_string(), tempfile::tempdir().unwrap());
    let run = |own: &[(&str, &str)]| {
        let common = [
            ("HOME", home.path().to_str().unwrap()),
            ("PGHOST", "127.0.0.1"),
            ("PGPORT", &port),
            ("PGUSER", "shop"),
            ("PGDATABASE", "postgres"),
            ("PGSSLMODE", "require"),
            ("PGCONNECT_TIMEOUT", "60"),
            ("PGOPTIONS", "-c search_path=shop"),
        ];
        rerun_test(
            "the_environment_and_the_password_file_complete",
            &[&common, own].concat(),
        )
        .unwrap();
    };
    run(&[(EXPECTED, "login"), ("PGPASSWORD", "se:cret")]);
    // The default mode encrypts as well, so only a failed verification shows that the variable counts.
    run(&[
        (EXPECTED, "certificate"),
        ("PGPASSWORD", "se:cret"),
        ("PGSSLMODE", "verify-full"),
    ]);
    let passfile = home.path().join(".pgpass");
    fs::write(
        &passfile,
        format!("127.0.0.1:1:*:shop:wrong\n127.0.0.1:{port}:*:shop:se\\:cret\n"),
    )
    .unwrap();
    for (mode, expected) in [(0o644, "password missing"), (0o600, "login")] {
        fs::set_permissions(&passfile, Permissions::from_mode(mode)).unwrap();
        run(&[(EXPECTED, expected)]);
    }
}

#[tokio::test]
async fn replication_binds_its_channel_also_to_a_version_1_certificate() {
    for (certificate, protocol) in [
        ("server.crt", "TLSv1.3"),
        ("version1.crt", "TLSv1.3"),
        ("version1.crt", "TLSv1.2"),
    ] {
        let (_server, world) = start(certificate, protocol).await;
        let url = world.url.replace("postgres@", "shop:se%3Acret@");
        let url = format!("{url}&sslmode=require&channel_binding=require");
        let mut log = Connector::new(&url, None, "log")
            .await
            .unwrap()
            .replicate()
            .await
            .unwrap();
        let version = "select version from pg_stat_ssl where pid = pg_backend_pid()";
        assert_eq!(log.run(version).await.unwrap(), protocol);
    }
}
