//! The service under `kill -9`: a retried request has one effect.

use std::env;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::time::sleep;
use unanimo_harness::{PortBlock, exit_with_parent};
use unanimo_http::Dialect;
use unanimo_service_database::session::Service;
use unanimo_service_database::world::World;

use crate::client::Client;
use crate::shop::{Shop, long_timeouts};

/// Environment variable with the address and the database of a serving child process.
const SHOP_VARIABLE: &str = "UNANIMO_SHOP";

/// The delay between a request and the kill grows by this step with each kill.
const STEP: Duration = Duration::from_millis(1);

/// Serves the shop until the parent ends, if this process was started as a serving child. Otherwise returns
/// immediately.
pub(crate) async fn serve_as_child() {
    let Ok(value) = env::var(SHOP_VARIABLE) else {
        return;
    };
    exit_with_parent().unwrap();
    let (address, url) = value.split_once(' ').unwrap();
    let dialect = match url.starts_with("postgres") {
        true => Dialect::Postgres,
        false => Dialect::MariaDb,
    };
    let world = World {
        url: url.to_owned(),
        database: Service::new(url).await,
        dialect,
    };
    let listener = TcpListener::bind(address).await.unwrap();
    axum::serve(listener, Shop::of(world).start(long_timeouts()))
        .await
        .unwrap();
}

/// Kills the serving process `times` times, each time during a request, and retries that request at the next
/// process. Each process runs this program with `arguments`, and has to call [`serve_as_child`].
pub(crate) async fn kill_while_serving(shop: &Arc<Shop>, times: i64, arguments: &[&str]) {
    let ports = PortBlock::claim().unwrap();
    let value = format!("{} {}", ports.address(0), shop.world.url);
    let start = || -> Child {
        let mut command = Command::new(env::current_exe().unwrap());
        command
            .args(arguments)
            .env(SHOP_VARIABLE, &value)
            .kill_on_drop(true);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::null());
        command.spawn().unwrap()
    };
    let mut process = start();
    let mut interrupted = 0;
    for number in 1..=times {
        let path = format!("/orders/{number}/succeed");
        let mut client = Client::connect(&ports.address(0)).await;
        let request = client.post(&path, number);
        let delay = STEP * u32::try_from(number - 1).unwrap();
        let kill = async {
            sleep(delay).await;
            process.kill().await.unwrap();
        };
        let (first, ()) = tokio::join!(request, kill);
        process = start();
        let again = Client::connect(&ports.address(0))
            .await
            .post(&path, number)
            .await
            .unwrap();
        match first {
            Ok(first) => assert_eq!(first, again, "order {number}"),
            Err(_) => interrupted += 1,
        }
    }
    assert_eq!(shop.orders().await, [times, times]);
    assert!(interrupted > 0, "no kill interrupted a request in flight");
}
