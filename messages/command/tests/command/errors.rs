//! The error messages of the program.

use unanimo_harness::PortBlock;
use unanimo_messages::Dialect;
use unanimo_service_database::servers::url;

use crate::program::run;

#[tokio::test]
async fn errors_name_the_remedy_and_no_password() {
    // A reserved port without a server.
    let ports = PortBlock::claim().unwrap();
    let unreachable = format!("postgres://ann:hidden@{}/shop", ports.address(0));
    let empty = url(Dialect::Postgres, "postgres").await;
    for (database, arguments, code, expected) in [
        ("", "list", 1, "environment variable UNANIMO_DATABASE"),
        (
            "mongodb://ann:hidden@db/shop?a=b",
            "list",
            1,
            "neither postgres://",
        ),
        ("mariadb://ann:12?hidden@db/shop", "list", 1, "%3F for ?"),
        (&unreachable, "list", 1, "cannot connect to PostgreSQL"),
        (
            &unreachable,
            "relay --source shop --broker nats://localhost",
            1,
            "cannot connect to PostgreSQL",
        ),
        (
            &unreachable,
            "relay --source shop --broker mqtt://ann:hidden@db",
            1,
            "none of tls://",
        ),
        (
            &unreachable,
            "relay --source shop --broker kafka://ann:hidden@db:9092",
            1,
            "--broker-password-file",
        ),
        (
            &unreachable,
            "relay --source shop --broker nats://db --exchange a",
            1,
            "requires a RabbitMQ URL",
        ),
        (
            &unreachable,
            "relay --source shop --broker redis://localhost --domain a",
            1,
            "requires a NATS URL",
        ),
        (
            &unreachable,
            "relay --source shop --broker nats://ann:hidden@localhost:x",
            1,
            "write tls://",
        ),
        (
            "mariadb://ann:hidden@db/shop",
            "relay --source shop --broker nats://db --follow-log",
            1,
            "logical replication needs PostgreSQL",
        ),
        (&empty, "list", 1, "no tables of an outbox or a consumer"),
        (&unreachable, "show 7", 2, "such as inbox/7"),
        (&unreachable, "retry", 2, "required"),
        (&unreachable, "drop inbox/7", 2, "--reason"),
    ] {
        let words: Vec<&str> = arguments.split(' ').collect();
        let ended = run(database, &words).await;
        assert_eq!(
            (ended.code, ended.output.as_str()),
            (Some(code), ""),
            "{arguments}: {ended:?}"
        );
        assert!(ended.error.contains(expected), "{arguments}: {ended:?}");
        assert!(!ended.error.contains("hidden"), "{arguments}: {ended:?}");
    }
}

#[tokio::test]
async fn no_part_of_a_misspelled_url_is_shown() {
    let ports = PortBlock::claim().unwrap();
    let mut wrong = Vec::new();
    for (arguments, remedy) in [
        (
            "list --database mysql+pymysql://ann:hidden@HOST/shop",
            "Connection refused",
        ),
        (
            "list --database ann:hidden@tcp(HOST)/shop",
            "mysql://USER:PASSWORD@",
        ),
        (
            "list --database 'postgres://ann:hidden@HOST/shop'",
            "remove the quotes",
        ),
        ("list postgres://ann:hidden@HOST/shop", "unexpected argument"),
        ("postgres://ann:hidden@HOST/shop list", "unrecognized subcommand"),
        ("show postgres://ann:hidden@HOST/shop", "invalid value"),
        ("RELAY nats://ann:hidden@HOST", "unexpected argument"),
        ("RELAY --broker \"nats://ann:hidden@HOST\"", "remove the quotes"),
        // The clients would take a part of these secrets for the host, which the relay logs.
        ("RELAY --broker nats://hidden/a@HOST", "%2F"),
        ("RELAY --broker nats://HOST,nats://ann:a@hidden#b@HOST", "%23"),
        ("RELAY --broker rediss://:a@hidden?b@HOST", "%3F"),
        ("RELAY --broker amqps://ann:a@hidden/b@HOST", "%2F"),
    ] {
        let line = arguments.replace("RELAY", "relay --source shop");
        let line = line.replace("HOST", &ports.address(0));
        let database = format!("postgres://ann@{}/shop", ports.address(0));
        let error = run(&database, &line.split(' ').collect::<Vec<_>>()).await.error;
        if error.contains("hidden") || !error.contains(remedy) {
            wrong.push((arguments, error));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn a_relay_refuses_plain_text_beyond_loopback_at_its_start() {
    // Reserved ports without a server. `127.1` is this machine, but the check reads only the text and treats
    // it as another one.
    let ports = PortBlock::claim().unwrap();
    let database = format!("postgres://ann@{}/shop", ports.address(0));
    for scheme in ["amqp", "redis", "kafka"] {
        let broker = format!("{scheme}://{}", ports.address(1).replace("127.0.0.1", "127.1"));
        let relay = [
            "relay",
            "--source",
            "shop",
            "--broker",
            &broker,
            "--allow-plain-text",
        ];
        let refused = run(&database, &relay[..5]).await;
        assert!(refused.error.contains("--allow-plain-text"), "{refused:?}");
        let allowed = run(&database, &relay).await;
        assert!(
            allowed.error.contains("cannot connect to PostgreSQL"),
            "{allowed:?}"
        );
    }
}
