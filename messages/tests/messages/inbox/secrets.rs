//! A database that requires TLS, and whose password changes.

use std::fs;
use std::future::pending;
use std::path::{Path, PathBuf};

use unanimo_harness::wait_until;
use unanimo_messages::{
    BoxError, Connection as _, Consumer, Database as _, Dialect, Event, Inbox, MariaDbConnector, Message,
    Outbox, PostgresConnector, Relay, RelayError, RelayOptions, SendError,
};
use unanimo_service_database::servers::postgres_folder;
use unanimo_service_database::session::Service;
use unanimo_service_database::world::World;
use unanimo_values::error_chain;

use super::broker::Broker;
use super::consumers::quick;

/// How a service reaches its database.
struct Access {
    url: String,
    issuers: PathBuf,
    password_file: PathBuf,
}

impl Access {
    /// `issuers` is the file of trusted certificate authorities, in the folder of the PostgreSQL server.
    fn new(world: &World, issuers: &str, password_file: &Path) -> Self {
        let issuers = postgres_folder().join(issuers);
        let user = |superuser: &str| {
            let superuser = format!("{superuser}@127.0.0.1");
            world.url.replace(&superuser, "secure_user@localhost")
        };
        let url = match world.dialect {
            Dialect::Postgres => format!(
                "{}?sslmode=verify-full&sslrootcert={}",
                user("postgres"),
                issuers.display()
            ),
            Dialect::MariaDb => format!("{}?require_ssl=true", user("root")),
        };
        Self {
            url,
            issuers,
            password_file: password_file.to_owned(),
        }
    }

    async fn database(&self) -> Result<Service, BoxError> {
        let password_file = Some(self.password_file.clone());
        let database = match self.url.starts_with("postgres") {
            true => Service::Postgres(PostgresConnector::new(&self.url, password_file).await?),
            false => {
                let connector = MariaDbConnector::new(&self.url, Some(&self.issuers), password_file)?;
                Service::MariaDb(connector)
            }
        };
        database.connect().await?;
        Ok(database)
    }

    async fn relay(&self, broker: &Broker) -> Result<Relay, RelayError> {
        let mut options = RelayOptions::new(&self.url, "shop");
        options.issuers = Some(self.issuers.clone());
        options.password_file = Some(self.password_file.clone());
        Relay::start(options, broker.clone()).await
    }
}

/// Creates a user who may use all tables, and must connect with TLS and a password.
async fn require_tls_and_password(world: &World) {
    if world.dialect == Dialect::MariaDb {
        let create = "create user secure_user@'%' identified by 'first' require ssl; \
                      grant all on secrets.* to secure_user@'%'";
        return world.run(create).await;
    }
    let create = "create role secure_user login password 'first'; \
                  grant all on all tables in schema public to secure_user";
    world.run(create).await;
    let folder = postgres_folder();
    let file = folder.join("data/pg_hba.conf");
    let others = fs::read_to_string(&file).unwrap();
    let rules = "hostssl all secure_user all scram-sha-256\nhost all secure_user all reject";
    fs::write(&file, format!("{rules}\n{others}")).unwrap();
    for (name, value) in [("ssl_cert_file", "server.crt"), ("ssl_key_file", "server.key")] {
        let set = format!("alter system set {name} = '{}'", folder.join(value).display());
        world.run(&set).await;
    }
    world.run("alter system set ssl = on").await;
    world.run("select pg_reload_conf()").await;
    let plain = world.url.replace("postgres@", "secure_user@");
    wait_until("the new rules", async || {
        PostgresConnector::new(&plain, None).await.is_err()
    })
    .await;
}

/// Changes the password, and closes the connections that used the old one.
async fn change_password(world: &World, file: &Path) {
    let change = match world.dialect {
        Dialect::Postgres => "alter role secure_user password 'second'",
        Dialect::MariaDb => "alter user secure_user@'%' identified by 'second'",
    };
    world.run(change).await;
    fs::write(file, "second\n").unwrap();
    if world.dialect == Dialect::Postgres {
        let cut =
            "select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = 'secure_user'";
        return world.run(cut).await;
    }
    let mut admin = world.connect().await;
    let sessions = "select cast(id as signed) from information_schema.processlist where user = 'secure_user'";
    for session in admin.query(sessions, &[]).await.unwrap() {
        // The session may have ended meanwhile.
        let _ = admin.run(&format!("kill {}", session.integer(0))).await;
    }
}

async fn send(world: &World) -> Result<(), SendError> {
    let mut session = world.connect().await;
    let event = Event {
        key: "a",
        kind: "OrderPlaced",
        payload: b"",
    };
    // A single statement with autocommit.
    Outbox::new("orders").send(&mut session, event).await
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_and_consumer_verify_the_server_and_use_a_rotated_password() {
    let folder = tempfile::tempdir().unwrap();
    for world in World::both("secrets").await {
        Outbox::create_tables(&mut world.connect().await).await.unwrap();
        world.expect_keys(0..1).await;
        require_tls_and_password(&world).await;
        let file = folder.path().join("password");
        fs::write(&file, "first\n").unwrap();
        let broker = Broker::default();

        let untrusted = Access::new(&world, "untrusted/ca.crt", &file);
        let error = untrusted.database().await.err().unwrap();
        let error = error_chain(&*error);
        assert!(error.contains("invalid peer certificate"), "{error}");
        let error = untrusted.relay(&broker).await.unwrap_err().to_string();
        assert!(error.contains("invalid peer certificate"), "{error}");

        let access = Access::new(&world, "root.crt", &file);
        let (database, inbox) = (access.database().await.unwrap(), Inbox::new("billing"));
        let (sessions, marks) = (database.clone(), inbox.clone());
        let handler = async move |message: Message| -> Result<(), BoxError> {
            let mut session = sessions.connect().await?;
            session.begin().await?;
            if marks.once(&mut session, &message).await? {
                session.run("update effects set handled = handled + 1").await?;
            }
            session.commit().await
        };
        let consumer = Consumer::new(inbox, broker.subscribe(), database).options(quick());
        let running = tokio::spawn(consumer.run(handler, pending()));
        let relay = access.relay(&broker).await.unwrap();
        send(&world).await.unwrap();
        world.wait_for(1, "select handled from effects").await;
        change_password(&world, &file).await;
        send(&world).await.unwrap();
        world.wait_for(2, "select handled from effects").await;
        relay.stop().await;
        running.abort();
    }
}
