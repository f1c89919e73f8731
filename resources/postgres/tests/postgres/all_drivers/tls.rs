//! TLS connections. The test installs a certificate on the common server.

use std::env::var;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::{Instant, interval};
use unanimo_harness::{PostgresServer, fresh_folder, rerun_test};
use unanimo_participant::ResourceManager as _;
use unanimo_postgres::{Driver as _, Roots, Trust};
use unanimo_sql::postgres::connector::Connector;

use crate::dialect::SERVER;
use crate::driver::{ACCEPTS_OTHER_NAMES, Driver, Postgres};
use crate::support::{TIMEOUT, World, connect_reserving, plan, yes};

/// The variable that passes the server to a child process with its own system trust store.
const SERVER_URL: &str = "TLS_SERVER_URL";

async fn connect_after_trust_store_change(url: &str) {
    let driver = Driver::new(Some(&Trust::IssuerAndName(Roots::System))).unwrap();
    let config = url.parse().unwrap();
    assert!(driver.connect(&config, false).await.is_err());
    let store = PathBuf::from(var("SSL_CERT_FILE").unwrap());
    std::fs::copy(store.with_file_name("root.crt"), &store).unwrap();
    let (mut retries, deadline) = (interval(Duration::from_millis(200)), Instant::now() + TIMEOUT);
    while let Err(error) = driver.connect(&config, false).await {
        assert!(retries.tick().await < deadline, "{error}");
    }
}

#[tokio::test]
async fn server_certificates_are_verified() {
    if let Ok(url) = var(SERVER_URL) {
        return connect_after_trust_store_change(&url).await;
    }
    let world = World::new("tls").await;
    SERVER.lock().unwrap().make_certificates().unwrap();
    let folder = SERVER.lock().unwrap().folder().to_owned();
    for (name, value) in [("ssl_cert_file", "server.crt"), ("ssl_key_file", "server.key")] {
        let set = format!("alter system set {name} = '{}'", folder.join(value).display());
        world.run(&set).await;
    }
    world.run("alter system set ssl = on").await;
    world.run("select pg_reload_conf()").await;
    world.wait_until("select current_setting('ssl') = 'on'").await;

    let connect = async |host: &str, mode: &str, root: Option<&str>| {
        let mut options = world.options();
        options.url = format!("{}&sslmode={mode}", options.url.replace("127.0.0.1", host));
        if let Some(root) = root {
            options.url += &format!("&sslrootcert={}", folder.join(root).display());
        }
        let connected = Postgres::connect_with(options).await;
        connected
            .map(drop)
            .map_err(|error| unanimo_core::error_chain(&error))
    };
    let (root, other) = (Some("root.crt"), Some("untrusted/ca.crt"));
    connect("localhost", "verify-full", root).await.unwrap();
    for mode in ["verify-ca", "require"] {
        connect("localhost", mode, root).await.unwrap();
        let connected = connect("127.0.0.1", mode, root).await;
        assert_eq!(connected.is_ok(), ACCEPTS_OTHER_NAMES, "{connected:?}");
        if let Err(error) = connected {
            assert!(error.contains("also checks the host name"), "{error}");
        }
    }
    for mode in ["verify-full", "verify-ca"] {
        let connected = connect("localhost", &format!("{mode}&hostaddr=127.0.0.1"), root).await;
        // Only sqlx 0.8 checks the certificate against the address instead of the host name.
        let is_refused = env!("CARGO_PKG_NAME") == "unanimo-postgres-sqlx08";
        assert_eq!(connected.is_err(), is_refused, "{connected:?}");
        if let Err(error) = connected {
            assert!(error.contains("remove hostaddr"), "{error}");
        }
    }
    connect("127.0.0.1", "require", None).await.unwrap();
    for (host, mode, root, expected) in [
        ("127.0.0.1", "verify-full", root, "not valid for name"),
        ("localhost", "verify-full", other, "invalid peer certificate"),
        ("localhost", "verify-full", other, "sslrootcert=/path/root.pem"),
        ("127.0.0.1", "verify-ca", other, "invalid peer certificate"),
        ("localhost", "verify-full", None, "certificate"),
        (
            "localhost",
            "verify-full",
            Some("none.pem"),
            "cannot read certificates",
        ),
    ] {
        let error = connect(host, mode, root).await.unwrap_err();
        assert!(error.contains(expected), "{host} {mode}: {error}");
    }

    let url = world.url.replace("127.0.0.1", "localhost");
    let root = folder.join("root.crt");
    let url = format!("{url}&sslmode=verify-full&sslrootcert={}", root.display());
    let connector = Connector::new(&url, None, "log").await.unwrap();
    let mut log = connector.replicate().await.unwrap();
    let is_encrypted = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";
    assert_eq!(log.run(is_encrypted).await.unwrap(), "t");

    // Some editors add a byte order mark.
    let pem = std::fs::read_to_string(&root).unwrap();
    std::fs::write(folder.join("bom.crt"), format!("\u{feff}{pem}")).unwrap();
    let url = url.replace("root.crt", "bom.crt");
    let connector = Connector::new(&url, None, "log").await.unwrap();
    connector.replicate().await.unwrap();

    // Connects directly with the driver that runs operations, because that driver may have its own rules for
    // certificates.
    let connect = async |host: &str, trust: Trust| {
        let url = format!("{}&sslmode=require", world.url.replace("127.0.0.1", host));
        // Fails on a system without CA certificates, because no server is trusted there.
        let Ok(driver) = Driver::new(Some(&trust)) else {
            return false;
        };
        driver.connect(&url.parse().unwrap(), false).await.is_ok()
    };
    let file = |name| Roots::File(folder.join(name));
    for (host, trust, is_trusted) in [
        ("localhost", Trust::IssuerAndName(file("root.crt")), true),
        ("localhost", Trust::IssuerAndName(file("bom.crt")), true),
        ("localhost", Trust::Issuer(file("root.crt")), true),
        ("127.0.0.1", Trust::Anyone, true),
        ("127.0.0.1", Trust::IssuerAndName(file("root.crt")), false),
        ("localhost", Trust::IssuerAndName(file("untrusted/ca.crt")), false),
        ("127.0.0.1", Trust::Issuer(file("untrusted/ca.crt")), false),
        ("localhost", Trust::IssuerAndName(Roots::System), false),
    ] {
        assert_eq!(connect(host, trust.clone()).await, is_trusted, "{host} {trust:?}");
    }

    // No driver may ignore `channel_binding=require`. This server asks for no password, so it cannot bind the
    // channel.
    let bound = format!("{}&sslmode=require&channel_binding=require", world.url);
    let driver = Driver::new(Some(&Trust::Anyone)).unwrap();
    let error = driver
        .connect(&bound.parse().unwrap(), false)
        .await
        .err()
        .unwrap();
    assert!(
        unanimo_core::error_chain(&*error).contains("channel binding"),
        "{error}"
    );

    // A changed CA file needs no restart.
    let changed = folder.join("changed.crt");
    let replace = |with: &str| std::fs::copy(folder.join(with), &changed).unwrap();
    replace("untrusted/ca.crt");
    let trust = Trust::IssuerAndName(Roots::File(changed.clone()));
    let driver = Driver::new(Some(&trust)).unwrap();
    let url = format!("{}&sslmode=require", world.url.replace("127.0.0.1", "localhost"));
    let config = url.parse().unwrap();
    assert!(driver.connect(&config, false).await.is_err());
    replace("root.crt");
    driver.connect(&config, false).await.unwrap();

    // A changed system trust store needs no restart either.
    replace("untrusted/ca.crt");
    let variables = [("SSL_CERT_FILE", changed.to_str().unwrap()), (SERVER_URL, &url)];
    rerun_test("server_certificates_are_verified", &variables).unwrap();
}

#[tokio::test]
async fn a_certificate_that_only_libpq_accepts_names_the_remedy() {
    let server = PostgresServer::start(&fresh_folder(), &[]).unwrap();
    server.make_certificates().unwrap();
    let world = World::at(&server.url("postgres"), "old_certificate").await;
    let file = |name| server.folder().join(name).display().to_string();
    let own_root = format!("verify-full&sslrootcert={}", file("authority.crt"));
    let own_version1 = format!("verify-full&sslrootcert={}", file("version1.crt"));
    // sqlx has its own TLS, which reads the certificate even if it checks nothing.
    let refusing = match env!("CARGO_PKG_NAME") {
        "unanimo-postgres" => &own_version1,
        _ => "require",
    };
    for (certificate, mode, kind) in [
        ("version1.crt", refusing, "an X.509 version 1 certificate"),
        ("authority.crt", &own_root, "a CA certificate"),
    ] {
        let certificate = file(certificate);
        for (name, value) in [
            ("ssl_cert_file", certificate.as_str()),
            ("ssl_key_file", &file("server.key")),
            ("ssl", "on"),
        ] {
            let set = format!("alter system set {name} = '{value}'");
            world.run(&set).await;
        }
        world.run("select pg_reload_conf()").await;
        world
            .wait_until(&format!(
                "select current_setting('ssl_cert_file') = '{certificate}'"
            ))
            .await;
        let mut options = world.options();
        options.url = format!("{}&sslmode={mode}", options.url.replace("127.0.0.1", "localhost"));
        let error = Postgres::connect_with(options).await.err().unwrap().to_string();
        assert!(error.contains(kind) && error.contains("version 3"), "{error}");
    }
}

#[tokio::test]
async fn a_unix_socket_among_other_hosts_needs_no_tls() {
    let folder = fresh_folder();
    let sockets = folder.to_str().unwrap();
    let server = PostgresServer::start(&folder, &[("unix_socket_directories", sockets)]).unwrap();
    let world = World::at(&server.url("postgres"), "socket").await;
    let user: String = world
        .client
        .query_one("select session_user::text", &[])
        .await
        .unwrap()
        .get(0);
    let mut options = world.options();
    // The server has no certificate, so only its socket is usable.
    options.url = format!(
        "host=127.0.0.1,{sockets} port={} user={user} dbname=postgres sslmode=require connect_timeout=60",
        server.port()
    );
    let connector = Connector::new(&options.url, None, "log").await.unwrap();
    connector.replicate().await.unwrap();
    let service = connect_reserving(options).await;
    service.prepared().await.unwrap();
    yes(&service, 1, plan([&[], &[], &[]])).await;
}
