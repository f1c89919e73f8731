//! Thirty customers compete for twenty lamps. The adapters supply the services, in their drivers' style.

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use unanimo_client::Decision;

use super::cluster::{Shop, submit_bytes};
use super::support::World;

/// The operation of the participant `orders`, which inserts it into the table of that name.
#[derive(Deserialize, Serialize)]
pub(crate) struct Order {
    pub(crate) id: i64,
    pub(crate) item: String,
}

/// Buys from the participants `orders` and `stock`. The operation of `stock` is the name of an item.
pub(crate) async fn sell_out_lamps(world: &World, shop: &Shop) {
    world
        .run("create table orders (id bigint primary key, item text)")
        .await;
    let buy = async |id: i64, item: &str| {
        let take = serde_json::to_vec(item).unwrap();
        let item = item.to_owned();
        let order = serde_json::to_vec(&Order { id, item }).unwrap();
        let submitted = submit_bytes(shop, [("orders", order.into()), ("stock", take.into())]);
        submitted.await.unwrap().unwrap()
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
    assert!(matches!(buy(99, "chair").await, Decision::Abort(_)));
    let written = "select (select count(*) from orders) = 20 and free = 0 from stock where item = 'lamp'";
    world.wait_until(written).await;
}
