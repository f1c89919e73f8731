//! End-to-end tests of the shop, on real database servers.

#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use orders::checkout::{CustomerOrder, purchase};
use orders::demo::{Answer, Answers, Books, ORDER_SERVICE, STOCK_SERVICE, Shop, audit, open};
use serde_json::{Value, json};
use sqlx::{Connection as _, PgConnection, query_scalar, raw_sql};
use tempfile::TempDir;
use unanimo::mariadb::Connector;
use unanimo::mariadb::mysql_async::prelude::Queryable as _;
use unanimo::{Client, Outcome, SubmitError};
use unanimo_harness::{Flavor, MariaDbServer, make_certificates};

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

/// Runs an order's transaction, and returns its outcome as text.
async fn place(client: &Client, order: &CustomerOrder) -> String {
    purchase(client, order).run().await.unwrap().to_string()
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
    assert_eq!(refused.keys().collect::<Vec<_>>(), ["stock refused: sold out"]);
    assert_eq!(
        report["placed"].as_i64().unwrap() + refused["stock refused: sold out"].as_i64().unwrap(),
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
        assert_eq!(place(&client, &lamp_order(1, all)).await, "committed");
    }
    assert_eq!(place(&client, &lamp_order(2, 1)).await, "stock refused: sold out");
    let books = shop.books().await.unwrap();
    assert_eq!(books.orders.keys().collect::<Vec<_>>(), [&1]);
    assert_eq!(books.deliveries, books.orders);
    assert_eq!(books.free["lamp"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_that_times_out_is_placed_by_a_later_call() {
    let (_folder, mut shop, client) = open_shop().await;
    let order = lamp_order(1, 1);
    shop.cluster.kill(STOCK_SERVICE).unwrap();
    let first = purchase(&client, &order)
        .timeout(Duration::from_secs(1))
        .run()
        .await;
    let is_open = matches!(
        first,
        Ok(Outcome::Failed(_)) | Err(SubmitError::KeyUnknown { .. })
    );
    assert!(is_open, "{first:?}");
    shop.cluster.restart(STOCK_SERVICE).unwrap();
    assert_eq!(place(&client, &order).await, "committed");
    assert_eq!(
        shop.books().await.unwrap().deliveries[&1],
        [("lamp".to_owned(), 1)]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_outlasts_a_promise_of_the_previous_process() {
    let (_folder, mut shop, client) = open_shop().await;
    // Waits for the tables.
    shop.books().await.unwrap();
    let mut sql = PgConnection::connect(&shop.orders_url).await.unwrap();
    let undo = "drop index orders_of_a_customer; delete from migrations where name like '2%'";
    raw_sql(undo).execute(&mut sql).await.unwrap();
    // Without the stock service's vote the order stays prepared.
    shop.cluster.kill(STOCK_SERVICE).unwrap();
    let order = lamp_order(1, 1);
    let deploy = async {
        let is_prepared = async || {
            let find = query_scalar::<_, String>("select gid from pg_prepared_xacts");
            find.fetch_one(&mut sql).await.map_err(|error| error.to_string())
        };
        shop.cluster.wait_until(is_prepared).await.unwrap();
        shop.cluster.restart(ORDER_SERVICE).unwrap();
        shop.cluster.restart(STOCK_SERVICE).unwrap();
    };
    let (placed, ()) = tokio::join!(place(&client, &order), deploy);
    assert_eq!(placed, "committed");
    // The new process takes orders once it has migrated.
    assert_eq!(place(&client, &lamp_order(2, 1)).await, "committed");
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
    orders::stock_service::migrate(&url).await.unwrap();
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
    let (unknown, refused) = (
        Answer::Unknown("timeout".into()),
        Answer::Refused("sold out".into()),
    );
    let answers: Answers = [(1, Answer::Placed), (2, unknown), (3, refused)].into();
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
