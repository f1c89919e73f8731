//! End-to-end tests of the shop, on real database servers.

#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use orders::checkout::{CustomerOrder, place, place_until};
use orders::demo::{Answers, Books, Process, Shop, audit, open};
use serde_json::{Value, json};
use sqlx::{Connection as _, PgConnection, query_scalar, raw_sql};
use tempfile::TempDir;
use unanimo_client::{AbortReason, Client, ClientOptions, Decision};
use unanimo_harness::{Flavor, MariaDbServer, make_certificates};
use unanimo_mariadb::Connector;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_transport::TcpConnector;

const PROGRAM: &str = env!("CARGO_BIN_EXE_orders");

/// Starts a shop, and waits until it takes orders. The folder has to outlive the shop.
async fn open_shop() -> (TempDir, Shop, Client) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_owned();
    let starting = tokio::task::spawn_blocking(move || Shop::start(Path::new(PROGRAM), &path));
    let mut shop = starting.await.unwrap().unwrap();
    let client = open(&mut shop).await.unwrap();
    (folder, shop, client)
}

fn lamp_order(number: i64, quantity: u32) -> CustomerOrder {
    CustomerOrder {
        number,
        customer: "ada".to_owned(),
        item: "lamp".to_owned(),
        quantity,
    }
}

#[test]
fn orders_and_stock_agree_despite_kills() {
    let output = Command::new(PROGRAM)
        .arg("--json")
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    for (field, expected) in [
        ("orders", json!(400)),
        ("unanswered", json!([])),
        ("killed", json!(["stock-service", "order-service"])),
        ("violations", json!([])),
    ] {
        assert_eq!(report[field], expected, "{field}: {report}{errors}");
    }
    // Orders are refused only if the stock is too small, so the remaining stock is below the largest order's
    // quantity.
    let left = |item: &str| report["left"][item].as_i64().unwrap();
    assert!(left("lamp") < 3 && left("chair") < 3, "{report}");
    let refused = report["refused"].as_object().unwrap();
    assert_eq!(refused.keys().collect::<Vec<_>>(), ["stock voted No: sold out"]);
    assert_eq!(
        report["placed"].as_i64().unwrap() + refused["stock voted No: sold out"].as_i64().unwrap(),
        400
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sold_out_item_leaves_no_order() {
    let (_folder, mut shop, client) = open_shop().await;
    let lamps = shop.books().await.unwrap().free["lamp"];
    let all = u32::try_from(lamps).unwrap();
    // A retry returns the first call's outcome.
    for _ in 0..2 {
        assert_eq!(
            place(&client, &lamp_order(1, all)).await.unwrap(),
            Decision::Commit
        );
    }
    let refused = place(&client, &lamp_order(2, 1)).await.unwrap();
    assert_eq!(refused.to_string(), "Abort(stock voted No: sold out)");
    let books = shop.books().await.unwrap();
    assert_eq!(books.orders.keys().collect::<Vec<_>>(), [&1]);
    assert_eq!(books.deliveries, books.orders);
    assert_eq!(books.free["lamp"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_is_never_reported_as_an_abort() {
    let (_folder, mut shop, client) = open_shop().await;
    let order = lamp_order(1, 1);
    // The first attempt aborts, because the stock service is down until after the voting deadline.
    let mut options = ClientOptions::new("shop".parse().unwrap(), shop.coordinators());
    options.voting_timeout = Some(Duration::from_millis(1));
    let short_timeout_client = Client::new(options, TcpConnector::shared().as_ref()).unwrap();
    shop.kill(Process::StockService).unwrap();
    place_until(&short_timeout_client, &order, Instant::now())
        .await
        .unwrap_err();
    shop.restart(Process::StockService).unwrap();
    assert_eq!(place(&client, &order).await.unwrap(), Decision::Commit);
    // This retry times out at the aborted attempt, before it reaches the committed one.
    let error = place_until(&client, &order, Instant::now()).await.unwrap_err();
    assert!(error.to_string().contains("outcome unknown"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_outlasts_a_promise_of_the_previous_process() {
    let (_folder, mut shop, client) = open_shop().await;
    // Waits for the tables.
    shop.books().await.unwrap();
    let mut sql = PgConnection::connect(&shop.orders_url()).await.unwrap();
    let undo = "drop index orders_of_a_customer; delete from migrations where name like '2%'";
    raw_sql(undo).execute(&mut sql).await.unwrap();
    // Without the stock service's vote the order stays prepared.
    shop.kill(Process::StockService).unwrap();
    let order = lamp_order(1, 1);
    let deploy = async {
        let is_prepared = async || {
            let find = query_scalar::<_, String>("select gid from pg_prepared_xacts");
            find.fetch_one(&mut sql).await.map_err(|error| error.to_string())
        };
        shop.wait_until(is_prepared).await.unwrap();
        shop.restart(Process::OrderService).unwrap();
        shop.restart(Process::StockService).unwrap();
    };
    let (placed, ()) = tokio::join!(place(&client, &order), deploy);
    assert_eq!(placed.unwrap(), Decision::Commit);
    // The new process takes orders once it has migrated.
    assert_eq!(place(&client, &lamp_order(2, 1)).await.unwrap(), Decision::Commit);
    let index = query_scalar::<_, bool>("select to_regclass('orders_of_a_customer') is not null");
    assert!(index.fetch_one(&mut sql).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stock_migrations_use_tls_and_ignore_the_defaults_of_the_server() {
    let folder = tempfile::tempdir().unwrap();
    make_certificates(folder.path()).unwrap();
    let file = |name: &str| folder.path().join(name).display().to_string();
    let settings = [
        ("autocommit", "0"),
        ("default-storage-engine", "MyISAM"),
        ("ssl-cert", &file("server.crt")),
        ("ssl-key", &file("server.key")),
        ("require-secure-transport", "on"),
    ];
    let server = MariaDbServer::start_as(Flavor::MariaDb, &folder.path().join("mariadb"), &settings).unwrap();
    let url = format!(
        "mariadb://root@localhost:{}/main?ssl_ca={}",
        server.port(),
        file("root.crt")
    );
    // The service ends after its migrations, because it cannot listen at this address.
    let ended = orders::stock_service::run(&url, "no port", Vec::new(), folder.path()).await;
    assert!(ended.is_err());
    let mut sql = Connector::new(&url, None, None).unwrap().connect().await.unwrap();
    let query = "select (select count(*) from stock), (select count(*) from migrations), \
                 (select count(*) from information_schema.tables where table_schema = 'main' and engine <> 'InnoDB')";
    let counts: Option<(u32, u32, u32)> = sql.query_first(query).await.unwrap();
    assert_eq!(counts, Some((4, 2, 0)));
}

#[test]
fn the_audit_finds_every_violation() {
    let lamps = |quantity| vec![("lamp".to_owned(), quantity)];
    let right = Books {
        orders: [(1, lamps(2)), (2, lamps(1))].into(),
        deliveries: [(1, lamps(2)), (2, lamps(1))].into(),
        free: [("lamp".to_owned(), 7)].into(),
        prepared: 0,
    };
    let stock = [("lamp".to_owned(), 10)].into();
    let refused = Some(Decision::Abort(AbortReason::Requested));
    let answers: Answers = [(1, Some(Decision::Commit)), (2, None), (3, refused.clone())].into();
    assert_eq!(audit(&stock, &answers, &right), Vec::<String>::new());
    type Change = fn(&mut Books);
    let cases: [(Change, &[&str]); 7] = [
        (|books| drop(books.orders.remove(&2)), &["half placed"]),
        (
            |books| drop(books.deliveries.remove(&2)),
            &["half placed", "wrong stock"],
        ),
        (
            |books| books.deliveries.get_mut(&1).unwrap().push(("lamp".to_owned(), 2)),
            &["half placed", "wrong stock"],
        ),
        (
            |books| {
                books.orders.remove(&1);
                books.deliveries.remove(&1);
                books.free.insert("lamp".to_owned(), 9);
            },
            &["lost"],
        ),
        (
            |books| {
                for orders in [&mut books.orders, &mut books.deliveries] {
                    let goods = orders.remove(&2).unwrap();
                    orders.insert(3, goods);
                }
            },
            &["unwanted"],
        ),
        (
            |books| {
                for orders in [&mut books.orders, &mut books.deliveries] {
                    let goods = orders.remove(&2).unwrap();
                    orders.insert(4, goods);
                }
            },
            &["unknown"],
        ),
        (|books| books.free.clear(), &["wrong stock"]),
    ];
    for (change, expected) in cases {
        let mut books = right.clone();
        change(&mut books);
        let found = audit(&stock, &answers, &books);
        let names: Vec<&str> = found.iter().filter_map(|text| text.split(':').next()).collect();
        assert_eq!(names, expected, "{found:?}");
    }
    let nothing = audit(&Default::default(), &Answers::new(), &Books::default());
    assert!(nothing[0].starts_with("nothing sold"), "{nothing:?}");
}
