//! The service of `docs/guides/postgres.md` at a real server.

use serde::Deserialize;
use unanimo_client::Decision;
use unanimo_participant::{Participant, ParticipantOptions};
use unanimo_postgres::{Postgres, Sql, Vote};

use crate::cluster::Shop;
use crate::processes::submit_bytes;
use crate::support::{World, connect, server_url};

const PAGE: &str = include_str!("../../../../docs/guides/postgres.md");

/// The order that the page shows.
const LAMP: &str = r#"{"id": 7, "item": "lamp"}"#;

/// The environment that the page's program expects in its container.
struct Environment {
    coordinators: Vec<String>,
    address: String,
    url: String,
}

#[derive(Deserialize)]
struct Order {
    id: i64,
    item: String,
}

async fn program(environment: Environment) -> Result<(), Box<dyn std::error::Error>> {
    let coordinators = environment.coordinators;
    let address = environment.address.clone();
    let options =
        ParticipantOptions::without_folder("shop".parse()?, "orders".parse()?, address, coordinators);

    let url = environment.url;
    let orders = Postgres::connect(url, &options)
        .await?
        .operation(async |sql: &mut Sql, order: Order| {
            sql.execute("insert into orders values ($1, $2)", &[&order.id, &order.item])
                .await?;
            Ok(Vote::Yes)
        });

    let participant = Participant::start(options, orders).await?;
    let listener = tokio::net::TcpListener::bind(environment.address).await?;
    Ok(participant.serve(listener, std::future::pending::<()>()).await?)
}

#[test]
fn the_documented_program_is_the_tested_one() {
    let (_, program) = PAGE.split_once("#[derive(Deserialize)]").unwrap();
    let mut program = program.split("```").next().unwrap().to_owned();
    for (there, here) in [
        ("#[tokio::main]", ""),
        ("main()", "program(environment: Environment)"),
        (
            r#"["10.0.0.1:7101", "10.0.0.2:7101", "10.0.0.3:7101"]"#,
            "environment.coordinators",
        ),
        (
            r#"format!("{}:7200", std::env::var("POD_IP")?)"#,
            "environment.address.clone()",
        ),
        (
            r#"let options = options.with_credentials(Credentials::open("certificates/orders")?);"#,
            "",
        ),
        (r#""demo""#, r#""shop""#),
        (r#""postgres://orders:secret@db.example/shop""#, "environment.url"),
        (r#""0.0.0.0:7200""#, "environment.address"),
    ] {
        assert!(program.contains(there), "{there}");
        program = program.replace(there, here);
    }
    // Ignores differences in line breaks.
    let words = |text: &str| text.replace([' ', '\n', ','], "");
    let tested = words(include_str!("documented.rs"));
    assert!(tested.contains(&words(&program)), "{program}");
    assert!(PAGE.contains(LAMP));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_documented_service_takes_an_order() {
    // A separate database, because another test also has a participant named `orders`.
    let server = server_url().await;
    let create = "create database documented template template0";
    connect(&server).await.batch_execute(create).await.unwrap();
    let server = format!("{}documented", server.trim_end_matches("postgres"));
    let (world, shop) = (World::at(&server, "documented").await, Shop::start().await);
    let orders = "create table orders (id bigint primary key, item text)";
    world.client.batch_execute(orders).await.unwrap();
    let options = shop.options("orders", 1);
    let environment = Environment {
        coordinators: options.coordinators,
        address: options.address,
        url: world.url.clone(),
    };
    let ordering = async {
        for is_registered in [
            "select to_regclass('unanimo_participants') is not null",
            "select exists (select from unanimo_participants where is_confirmed)",
        ] {
            world.wait_until(is_registered).await;
        }
        let submitted = submit_bytes(&shop, [("orders", LAMP.into())]);
        assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
        let taken = "select exists (select from orders where id = 7 and item = 'lamp')";
        world.wait_until(taken).await;
    };
    tokio::select! {
        () = ordering => {}
        ended = program(environment) => panic!("the service has ended: {ended:?}"),
    }
}
