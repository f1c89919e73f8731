//! Checks of the server, its settings, privileges and passwords.

use std::fmt::Debug;
use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tracing::field::Field;
use tracing::instrument::WithSubscriber as _;
use tracing::{Event, Level, Metadata, Subscriber, span};
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{Conn, Opts};
use unanimo_mariadb::{ConnectError, ConnectionError, MariaDb, MariaDbOptions, ServerError};
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager as _};

use crate::bindings::assert_binds;
use crate::dialect::{connect_escrow, open};
use crate::per_database::reserving_processes::ReservingProcess;
use crate::suite::batches::Caller;
use crate::suite::escrow::{TABLES, accounts, debit};
use crate::suite::holds::id;
use crate::support::{
    Script, Scripts, TIMEOUT, World, by_flavor, commit, connect_with_retry, no, start_mariadb, start_server,
    take_lamp, transaction, yes,
};

async fn expect_connect_error(options: MariaDbOptions) -> ConnectError {
    MariaDb::connect_with(options)
        .await
        .err()
        .expect("expected a connect error")
}

#[tokio::test]
async fn a_stalled_start_check_times_out() {
    let world = World::new("stalled_check").await;
    // The first start creates the table.
    open(world.options()).await;
    let mut blocker = world.connect().await;
    blocker
        .query_drop("lock tables unanimo_branches write")
        .await
        .unwrap();
    let start = connect_with_retry(|| async {
        match MariaDb::connect_with(world.options()).await {
            Ok(_) => panic!("expected a connect error"),
            Err(ConnectError::Server(error)) => Ok(error.to_string()),
            Err(error) => Err(error),
        }
    });
    let mut start = Box::pin(start);
    let is_blocked = "select count(*) from information_schema.processlist \
                      where db = database() and state = 'Waiting for table metadata lock'";
    tokio::select! {
        error = &mut start => panic!("{error}"),
        () = world.wait_until(is_blocked) => {}
    }
    tokio::time::pause();
    let error = tokio::time::timeout(10 * TIMEOUT, start).await.unwrap();
    assert!(error.contains("did not answer within 60s"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_settings_are_reported_with_their_remedies() {
    let server = start_server(&[
        ("log-bin", "log"),
        ("sync-binlog", "0"),
        ("binlog-format", "statement"),
        ("innodb-flush-log-at-trx-commit", "2"),
        ("max-connections", "20"),
    ]);
    let world = World::at(&server.url(""), "wrong_settings").await;
    world.run("set global read_only = 1").await;
    let error = expect_connect_error(world.options()).await;
    let ConnectError::Server(ServerError::Settings(wrong)) = &error else {
        panic!("{error}");
    };
    let names: Vec<_> = wrong.iter().map(|wrong| wrong.name).collect();
    assert_eq!(
        names,
        [
            "innodb_flush_log_at_trx_commit",
            "sync_binlog",
            "binlog_format",
            "read_only",
            "max_connections"
        ]
    );
    let error = error.to_string();
    assert!(error.contains("`set global sync_binlog = 1`"), "{error}");
    world
        .run(
            "set global innodb_flush_log_at_trx_commit = 1; set global sync_binlog = 1; \
             set global binlog_format = mixed; set global read_only = 0; set global max_connections = 48",
        )
        .await;
    // XA works with a binary log, too.
    let manager = world.preparing().await;
    let redo = yes(&manager, 1, take_lamp()).await;
    commit(&manager, 1, redo).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_has_become_unsafe_gets_no_new_connection() {
    let server = start_server(&[]);
    let world = World::at(&server.url(""), "became_unsafe").await;
    let manager = world.preparing().await;
    world.run("set global innodb_flush_log_at_trx_commit = 2").await;
    // Each branch keeps its connection, so the pool has to log in again.
    for number in 1.. {
        let operation = Script::new(&["insert into sold values ('lamp')"]).bytes();
        match manager.prepare(transaction(number), operation).await {
            Ok(_) => assert!(number < 10, "the server's settings are not checked"),
            Err(error) => return assert!(error.to_string().contains("innodb_flush_log"), "{error}"),
        }
    }
}

/// MySQL would also close its port.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_grant_tables_serves() {
    let server = start_mariadb(&[("skip-grant-tables", "on")]);
    let world = World::at(&server.url(""), "no_grants").await;
    let manager = world.reserving().await;
    let redo = yes(&manager, 1, take_lamp()).await;
    commit(&manager, 1, redo).await;
}

/// Only MariaDB can pretend another version.
#[tokio::test(flavor = "multi_thread")]
async fn an_old_server_is_refused() {
    let mut server = start_mariadb(&[]);
    let world = World::at(&server.url(""), "old").await;
    for version in ["8.0.36", "10.5.9-MariaDB"] {
        server.set(&[("version", version)]);
        server.restart().unwrap();
        let error = expect_connect_error(world.options()).await.to_string();
        assert!(
            error.contains(version) && error.contains("MySQL 8.4 or later"),
            "{error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_rolls_back_a_branch_that_stays_idle() {
    let world = World::new("idle_branch").await;
    let mut options = world.options();
    options.idle_timeout = Duration::from_secs(1);
    let manager = world.preparing_with(options).await;
    // A stall between two statements of the operation exceeds the idle timeout, too.
    let mut number = 1;
    loop {
        match manager.prepare(transaction(number), take_lamp()).await {
            Ok(Preparation::Yes { .. }) => break,
            other => assert!(number < 30, "{other:?}"),
        }
        number += 1;
    }
    world
        .run("set innodb_lock_wait_timeout = 600; update stock set free = 7")
        .await;
    let voted = manager.vote(transaction(number), Bytes::new()).await;
    assert!(
        matches!(voted, Err(ResourceError::Unavailable { .. })),
        "{voted:?}"
    );
}

#[tokio::test]
async fn galera_supports_reservations_but_not_xa() {
    let ports = unanimo_harness::PortBlock::claim().unwrap();
    let cluster = format!("gmcast.listen_addr=tcp://{}", ports.address(0));
    let server = start_mariadb(&[
        ("wsrep-on", "on"),
        ("wsrep-provider", "/usr/lib/galera/libgalera_smm.so"),
        ("wsrep-provider-options", &cluster),
        ("wsrep-cluster-address", "gcomm://"),
        ("wsrep-node-address", "127.0.0.1"),
        ("binlog-format", "row"),
    ]);
    // The server accepts connections before its Galera cluster is formed.
    let mut connection = Conn::from_url(server.url("")).await.unwrap();
    while connection.query_drop("select 1 from mysql.user").await.is_err() {}
    let world = World::at(&server.url(""), "galera").await;
    world.run(TABLES).await;
    let escrow = Caller::start(connect_escrow(world.options(), accounts()).await.unwrap(), "").await;
    escrow.votes(10, [debit("ann", 1), debit("bob", 1)]).await;
    assert_eq!(escrow.commit_all(10..12).await, [true; 2]);
    let server = open(world.options()).await;
    let error = server.xa().await.err().unwrap();
    assert!(
        matches!(error, ConnectError::Server(ServerError::Galera)),
        "{error}"
    );
    assert!(error.to_string().contains("use MariaDb::reservation"), "{error}");
    let manager = world.reserving().await;
    let redo = yes(&manager, 1, take_lamp()).await;
    yes(&manager, 2, take_lamp()).await;
    commit(&manager, 1, redo).await;
    manager.abort(transaction(2), None).await.unwrap();
    assert_eq!(world.lamps().await, (19, 1));
    // Reservations also work in several processes without a data folder.
    let first = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let second = ReservingProcess::start(&world, "127.0.0.1:2").await;
    for number in [3, 4] {
        first.promise(number).await;
    }
    second.commit(3).await;
    let aborted = second.manager.abort(transaction(4), Some(Bytes::new()));
    aborted.await.unwrap();
    assert_eq!(world.lamps().await, (18, 2));
}

/// Changes the generation as a process on another node does, which does not see this process's lock.
#[tokio::test]
async fn a_process_reports_another_that_keeps_ending_its_generation() {
    let log = unanimo_harness::Log::of_process();
    let world = World::new("two_nodes").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    for _ in 0..3 {
        world
            .run("update unanimo_participants set generation = generation + 1")
            .await;
        process.send_heartbeat("127.0.0.1:1").await;
    }
    assert_eq!(log.count(&["connect all processes to the same node"]), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operation_beyond_the_packet_limit_gets_a_final_no() {
    let server = start_server(&[("max-allowed-packet", "65536")]);
    let large = Script::new(&[&format!("do '{}'", "x".repeat(70_000))]).bytes();
    // Fits as a statement, but not in the row of its reservation.
    let unstorable = Script::new(&[&format!("do '{}'", "x".repeat(50_000))]).bytes();
    let xa = World::at(&server.url(""), "packet_xa").await.preparing().await;
    let world = World::at(&server.url(""), "packet_reservations").await;
    let manager = world.reserving().await;
    for reason in [
        no(&xa, 1, large.clone()).await,
        no(&manager, 1, large).await,
        no(&manager, 2, unstorable).await,
    ] {
        assert!(
            reason.starts_with("a value is too large for the server's max_allowed_packet"),
            "{reason}"
        );
    }
    commit(&manager, 3, yes(&manager, 3, take_lamp()).await).await;
}

#[tokio::test]
async fn missing_privileges_are_reported_with_the_grant() {
    let world = World::new("no_rights").await;
    world
        .run("create user no_rights@'%'; grant select, insert, update on no_rights.stock to no_rights@'%'")
        .await;
    let mut options = world.options();
    options.url = options.url.replace("root@", "no_rights@");
    // One error has the SQL for all tables, including those that are created on first use.
    for shares_journal in [true, false] {
        options.shares_journal = shares_journal;
        let error = expect_connect_error(options.clone()).await;
        let ConnectError::Server(ServerError::Table { sql, .. }) = &error else {
            panic!("{error}");
        };
        world.run(sql).await;
        open(options.clone()).await;
        if shares_journal {
            // Fails if the first error lacked this table, and makes the second error need it.
            world.run("revoke all on unanimo_holds from no_rights@'%'").await;
        }
    }
    let manager = world.reserving_with(options.clone()).await;
    manager.holds().await.unwrap();
    manager.binding_table().unwrap().open().await.unwrap();
    options.url = options.url.replace("/no_rights?", "/?");
    let error = expect_connect_error(options).await.to_string();
    assert!(error.contains("names no database"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unusual_session_defaults_of_the_server_do_no_harm() {
    let server = start_server(&[]);
    let world = World::at(&server.url(""), "unusual").await;
    let mut observer = world.connect().await;
    let unusual = "set global completion_type = chain, global sql_safe_updates = 1, global sql_select_limit = 1, \
                   global sql_mode = ansi";
    observer.query_drop(unusual).await.unwrap();
    let mut shared = world.options();
    shared.shares_journal = true;
    open(shared.clone()).await;
    let earlier = world.reserving().await;
    let promises = [
        yes(&earlier, 1, take_lamp()).await,
        yes(&earlier, 2, take_lamp()).await,
    ];
    let manager = world.reserving().await;
    assert_eq!(manager.prepared().await.unwrap().len(), 2);
    for (number, redo) in (1..).zip(promises) {
        commit(&manager, number, redo).await;
    }
    manager.forget(&[1, 2].map(transaction)).await.unwrap();
    let marks = observer
        .query_first("select count(*) from unanimo_branches")
        .await;
    assert_eq!(marks.unwrap(), Some(0));
    assert_binds(&manager).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_kinds_of_promise_work_in_oracle_mode() {
    let server = start_mariadb(&[("sql-mode", "oracle,empty_string_is_null,strict_trans_tables")]);
    let world = World::at(&server.url(""), "oracle_xa").await;
    let xa = world.preparing().await;
    commit(&xa, 1, yes(&xa, 1, take_lamp()).await).await;
    assert_eq!(world.lamps().await.0, 19);
    assert_binds(&xa).await;

    let world = World::at(&server.url(""), "oracle_reservations").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    process.promise(1).await;
    commit(&process.manager, 1, Bytes::new()).await;
    process.journal.sync().await.unwrap();
    process.journal.close_below(transaction(2)).await.unwrap();
    let marks = "select count(*) from unanimo_promises where length(transaction) > 0";
    assert_eq!(world.rows::<u64>(marks).await, [0]);
    let holds = process.manager.holds().await.unwrap();
    assert!(holds.release(&id("absent")).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn text_stays_intact_if_the_server_ignores_the_character_set_of_the_login() {
    let server = start_mariadb(&[
        ("character-set-server", "latin1"),
        ("character-set-client-handshake", "off"),
    ]);
    let world = World::at(&server.url(""), "latin").await;
    world
        .run("alter table sold convert to character set utf8mb4")
        .await;
    let insert = Script::new(&["insert into sold values ('ü€😀')"]);
    yes(&world.reserving().await, 1, insert.bytes()).await;
    let stored = world.rows::<String>("select hex(item) from sold").await;
    assert_eq!(stored, ["C3BCE282ACF09F9880"]);
}

#[tokio::test]
async fn a_changed_password_needs_no_restart() {
    let world = World::new("password").await;
    let set = async |password: &str| {
        world
            .run(&format!(
                "alter user password_user@'%' identified by '{password}'"
            ))
            .await;
    };
    world
        .run("create user password_user@'%'; grant all on password.* to password_user@'%'")
        .await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password");
    let mut options = world.options();
    options.url = options.url.replace("root@", "password_user@");
    options.password_file = Some(file.clone());
    let error = expect_connect_error(options.clone()).await.to_string();
    assert!(error.contains("cannot read the password"), "{error}");
    set("first").await;
    fs::write(&file, "first\n").unwrap();
    let manager = world.reserving_with(options).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    set("second").await;
    world.kill_sessions("user = 'password_user'").await;
    // Only the second attempt's error is checked, because the first may come from a closed connection.
    manager.prepare(transaction(2), take_lamp()).await.unwrap_err();
    let error = manager.prepare(transaction(2), take_lamp()).await.unwrap_err();
    assert!(error.to_string().contains("Access denied"), "{error}");
    fs::write(&file, "\u{feff}second\r\n").unwrap();
    commit(&manager, 1, redo).await;
    assert_eq!(world.lamps().await, (19, 1));
}

/// Forwards connections to the server. It withholds each statement that contains `text`, and notifies
/// `withheld`.
async fn withhold(listener: TcpListener, server: (String, u16), text: &'static str, withheld: Arc<Notify>) {
    loop {
        let (mut from_client, mut to_client) = listener.accept().await.unwrap().0.into_split();
        let (mut from_server, mut to_server) = TcpStream::connect(server.clone()).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
        let withheld = Arc::clone(&withheld);
        tokio::spawn(async move {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
                if String::from_utf8_lossy(&buffer[..length]).contains(text) {
                    withheld.notify_one();
                } else if to_server.write_all(&buffer[..length]).await.is_err() {
                    break;
                }
            }
        });
    }
}

#[tokio::test]
async fn an_unanswered_search_for_earlier_connections_times_out() {
    let world = World::new("unanswered_search").await;
    let opts = Opts::from_url(&world.url).unwrap();
    let (host, port) = (opts.ip_or_hostname().to_owned(), opts.tcp_port());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = listener.local_addr().unwrap().to_string();
    let url = world.url.replace(&format!("{host}:{port}"), &proxy);
    let (search, withheld) = ("select distinct is_used_lock", Arc::new(Notify::new()));
    tokio::spawn(withhold(listener, (host, port), search, Arc::clone(&withheld)));
    let options = MariaDbOptions::new(&url, &world.participant());
    let server = open(options.clone()).await;
    let manager = server.reservation(Scripts);
    let mut recovery = Box::pin(manager.prepared());
    tokio::select! {
        prepared = &mut recovery => panic!("{prepared:?}"),
        () = withheld.notified() => {}
    }
    tokio::time::pause();
    let recovered = tokio::time::timeout(10 * TIMEOUT, recovery).await.unwrap();
    let error = unanimo_core::error_chain(&recovered.unwrap_err());
    assert!(error.contains("did not answer within 30s"), "{error}");
}

/// Collects the text of warnings.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<String>>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, value: &dyn Debug| {
            self.0.lock().unwrap().push_str(&format!("{value:?}\n"));
        });
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

/// Connects, and returns the warnings of the start check.
pub(crate) async fn start_warnings(options: MariaDbOptions) -> String {
    let warnings = Warnings::default();
    let connecting = open(options.clone());
    connecting.with_subscriber(warnings.clone()).await;
    warnings.0.lock().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writable_replica_starts_with_a_warning() {
    let server = start_server(&[]);
    let world = World::at(&server.url(""), "writable_replica").await;
    assert_eq!(start_warnings(world.options()).await, "");
    // Starts only the replica's SQL thread, which never connects to the primary.
    let port = server.port();
    let replicate = by_flavor(
        format!("change master to master_host = '127.0.0.1', master_port = {port}; start slave sql_thread"),
        format!(
            "change replication source to source_host = '127.0.0.1', source_port = {port}; start replica sql_thread"
        ),
    );
    world.run(&replicate).await;
    let warnings = start_warnings(world.options()).await;
    assert!(warnings.contains("`set global read_only = 1`"), "{warnings}");
}

#[tokio::test]
async fn tables_that_keep_aborted_rows_are_refused() {
    let world = World::new("other_engines").await;
    world.run("create table plain (a int) engine = MyISAM").await;
    world
        .run("create table versioned (a int) engine = MyISAM /*M! with system versioning */")
        .await;
    let error = expect_connect_error(world.options()).await.to_string();
    for (table, is_listed) in [("plain", true), ("versioned", true), ("stock", false)] {
        assert_eq!(error.contains(table), is_listed, "{table}: {error}");
    }
}

#[tokio::test]
async fn heartbeats_and_holds_count_towards_connection_limits() {
    let world = World::new("hold_limit").await;
    world
        .run("create user hold_limit@'%' with max_user_connections 24; grant all on hold_limit.* to hold_limit@'%'")
        .await;
    let mut options = world.options();
    options.url = options.url.replace("root@", "hold_limit@");
    assert_eq!(start_warnings(options.clone()).await, "");
    let mut shared = options.clone();
    shared.shares_journal = true;
    let warnings = start_warnings(shared).await;
    assert!(warnings.contains("Raise max_user_connections"), "{warnings}");

    // The server's limit suffices without the pool for holds.
    let mut many = world.options();
    many.connections = 600;
    for (options, setting) in [(options, "max_user_connections"), (many, "max_connections")] {
        let (manager, warnings) = (world.reserving_with(options).await, Warnings::default());
        manager.holds().with_subscriber(warnings.clone()).await.unwrap();
        let warnings = warnings.0.lock().unwrap();
        assert!(warnings.contains(&format!("Raise {setting}")), "{warnings}");
    }
}

#[tokio::test]
async fn the_url_may_have_an_ipv6_address() {
    let world = World::new("ipv6").await;
    let opts = Opts::from_url(&world.url).unwrap();
    let (host, port) = (opts.ip_or_hostname().to_owned(), opts.tcp_port());
    let listener = TcpListener::bind("[::1]:0").await.unwrap();
    let proxy = listener.local_addr().unwrap().to_string();
    let url = world.url.replace(&format!("{host}:{port}"), &proxy);
    tokio::spawn(withhold(
        listener,
        (host, port),
        "no such statement",
        Arc::default(),
    ));
    let options = MariaDbOptions::new(&url, &world.participant());
    open(options.clone()).await;
}

/// Sends the handshake, and requests a switch to the `ed25519` authentication plugin, as a server does for an
/// account that uses it.
async fn ask_for_ed25519(mut client: TcpStream) -> std::io::Result<()> {
    let greeting = b"\x0a5.5.5-10.11.19-MariaDB\0\x01\0\0\0aaaaaaaa\0\xfe\xf7\x2d\x02\0\xff\x81\x15\
                     \0\0\0\0\0\0\0\0\0\0bbbbbbbbbbbb\0mysql_native_password\0";
    let switch = [b"\xfeclient_ed25519\0".as_slice(), &[b'n'; 32]].concat();
    for (sequence, packet) in [(0, greeting.as_slice()), (2, switch.as_slice())] {
        let header = [u8::try_from(packet.len()).unwrap(), 0, 0, sequence];
        client.write_all(&[header.as_slice(), packet].concat()).await?;
        let length = client.read_u32_le().await? & 0x00ff_ffff;
        client.read_exact(&mut vec![0; length as usize]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_missing_authentication_plugin_is_reported_with_the_remedy() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let world = World {
        name: "plugin".to_owned(),
        url: format!("mysql://shop:secret@{}/shop", listener.local_addr().unwrap()),
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(ask_for_ed25519(client));
        }
    });
    let error = connect_with_retry(|| async {
        match expect_connect_error(world.options()).await {
            error @ ConnectError::Connection(ConnectionError::TimedOut) => Err(error),
            error => Ok(error.to_string()),
        }
    })
    .await;
    assert!(error.contains("`ed25519` authentication plugin"), "{error}");
    assert!(error.contains("use mysql_native_password"), "{error}");
}

#[tokio::test]
async fn the_url_of_another_client_works() {
    let world = World::new("other_clients").await;
    let mut options = world.options();
    options.url += "&charset=utf8mb4&collation=utf8mb4_bin&timezone=%2B03:00&ssl-mode=DISABLED";
    let manager = world.reserving_with(options).await;
    let record = Script::new(&["insert into sold values (concat(@@collation_connection, @@time_zone))"]);
    for number in [1, 2] {
        yes(&manager, number, record.bytes()).await;
    }
    assert_eq!(
        world.rows::<String>("select item from sold").await,
        ["utf8mb4_bin+03:00"; 2]
    );
}

#[tokio::test(start_paused = true)]
async fn a_login_may_take_the_connect_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!(
        "mysql://shop@{}/shop?connect_timeout=40",
        silent.local_addr().unwrap()
    );
    let begun = tokio::time::Instant::now();
    let error = unanimo_mariadb::Connector::new(&url, None, None)
        .unwrap()
        .connect()
        .await
        .unwrap_err();
    assert!(matches!(error, ConnectionError::TimedOut), "{error}");
    assert_eq!(begun.elapsed().as_secs(), 40);
}
