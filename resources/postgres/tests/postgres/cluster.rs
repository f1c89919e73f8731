//! Two services on PostgreSQL, a real coordinator, and a client.

use std::time::Duration;

use futures::future::join_all;
use local_processes::{NodeConfig, PortBlock, Processes};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::net::TcpListener;
use unanimo_client::{Client, Decision, Operation};
use unanimo_coordinator::Config;
use unanimo_participant::{Participant, ParticipantOptions, ResourceManager};
use unanimo_postgres::{BoxError, Vote};

use crate::driver::{Connection, Postgres, insert_order, take_item};
use crate::support::{SLOTS, TIMEOUT, World};

#[derive(Deserialize, Serialize)]
pub(crate) struct ShopOrder {
    pub(crate) id: i64,
    pub(crate) item: String,
}

pub(crate) async fn take_order(sql: &mut Connection, order: ShopOrder) -> Result<Vote, BoxError> {
    insert_order(sql, order.id, &order.item).await?;
    Ok(Vote::Yes)
}

pub(crate) async fn sell(sql: &mut Connection, item: String) -> Result<Vote, BoxError> {
    match take_item(sql, &item).await? {
        true => Ok(Vote::Yes),
        false => Ok(Vote::no(format!("there is no {item}"))),
    }
}

/// A cluster of one coordinator.
pub(crate) struct Shop {
    folder: TempDir,
    ports: PortBlock,
}

impl Shop {
    pub(crate) async fn start() -> Self {
        let shop = Self {
            folder: tempfile::tempdir().unwrap(),
            ports: PortBlock::claim().unwrap(),
        };
        let (folder, address) = (shop.folder.path(), shop.ports.address(0));
        let processes = Processes::<&str>::new(folder);
        let config = NodeConfig {
            cluster: "shop",
            node: 1,
            listen: &address,
            data: &folder.join("coordinator"),
            peers: vec![(1, address.clone())],
            // Long timeouts, because votes may wait for many other steps of a test, or for the restart of a server with a stalled disk.
            settings: "limits = { voting_timeout_ms = 600000, longest_voting_timeout_ms = 600000 }"
                .parse()
                .unwrap(),
        };
        let config = Config::load(&processes.write_config("coordinator", config).unwrap()).unwrap();
        tokio::spawn(unanimo_coordinator::run(config, std::future::pending()));
        shop
    }

    pub(crate) fn options(&self, name: &str, port: u16) -> ParticipantOptions {
        let (cluster, data) = ("shop".parse().unwrap(), self.folder.path().join(name));
        let (name, address) = (name.parse().unwrap(), self.ports.address(port));
        let mut options = ParticipantOptions::new(cluster, name, address, [self.ports.address(0)], data);
        options.in_flight = SLOTS;
        // Marks are deleted after thirty times the maximum backoff.
        options.retry_pause_max = Duration::from_millis(10);
        options
    }

    /// Serves a participant. Returns when the cluster has confirmed it.
    pub(crate) async fn serve(
        &self,
        options: ParticipantOptions,
        postgres: impl ResourceManager,
    ) -> Participant {
        let listener = TcpListener::bind(&options.address).await.unwrap();
        let participant = Participant::start(options, postgres).await.unwrap();
        let serving = participant.clone();
        tokio::spawn(async move { serving.serve(listener, std::future::pending()).await });
        while !participant.statistics().registered {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        participant
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect("shop".parse().unwrap(), [self.ports.address(0)]).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_services_sell_out_without_overselling() {
    let world = World::new("shop").await;
    let tables = "create table orders (id bigint primary key, item text);
                  create table stock (item text primary key, number int check (number >= 0));
                  insert into stock values ('lamp', 20)";
    world.client.batch_execute(tables).await.unwrap();
    let shop = Shop::start().await;
    let orders = shop.options("orders", 1);
    let postgres = Postgres::connect(&world.url, &orders).await.unwrap();
    shop.serve(orders, postgres.operation(take_order)).await;
    let stock = shop.options("stock", 2);
    let postgres = Postgres::connect(&world.url, &stock).await.unwrap();
    shop.serve(stock, postgres.operation(sell)).await;

    let client = shop.client();
    let buy = async |id: i64, item: &str| {
        let order = ShopOrder {
            id,
            item: item.to_owned(),
        };
        let branches = vec![
            (
                "orders".parse().unwrap(),
                Operation::new(serde_json::to_vec(&order).unwrap()),
            ),
            (
                "stock".parse().unwrap(),
                Operation::new(serde_json::to_vec(item).unwrap()),
            ),
        ];
        client
            .submit(client.new_transaction(), branches, TIMEOUT)
            .await
            .unwrap()
    };
    let sold = async |id: i64| {
        loop {
            match buy(id, "lamp").await {
                Decision::Commit => return true,
                Decision::Abort(reason) if reason.may_succeed_later() => {}
                Decision::Abort(_) => return false,
            }
        }
    };
    let sold = join_all((0..30).map(sold)).await;
    assert_eq!(sold.iter().filter(|sold| **sold).count(), 20);
    assert!(matches!(buy(99, "sofa").await, Decision::Abort(_)));
    let left = "select (select count(*) from orders) = 20 and (select number from stock) = 0
                and (select count(*) from pg_prepared_xacts where gid like 'unanimo/shop/orders/%' or gid like 'unanimo/shop/stock/%') = 0
                and not exists (select from unanimo_marks)";
    // Waits, because the client learns the outcome before the services have committed, and marks are deleted later.
    world.wait_until(left).await;
}
