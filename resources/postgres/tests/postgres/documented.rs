//! A service in the manual's short forms, `operation`, `start` and `serve`, at a real server. The package
//! `tutorial` runs one in the long forms.

use serde::Deserialize;
use unanimo_client::Decision;
use unanimo_participant::{Participant, ParticipantOptions};
use unanimo_postgres::{Postgres, Sql, Vote};

use crate::cluster::Shop;
use crate::dialect::server_url;
use crate::processes::submit_bytes;
use crate::support::{World, connect};

const LAMP: &str = r#"{"id": 7, "item": "lamp"}"#;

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

#[tokio::test(flavor = "multi_thread")]
async fn the_documented_service_takes_an_order() {
    // A separate database, because another test also has a participant named `orders`.
    let server = server_url().await;
    let create = "create database documented template template0";
    connect(&server).await.batch_execute(create).await.unwrap();
    let server = format!("{}documented", server.trim_end_matches("postgres"));
    let (world, shop) = (World::at(&server, "documented").await, Shop::start().await);
    let orders = "create table orders (id bigint primary key, item text)";
    world.run(orders).await;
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
