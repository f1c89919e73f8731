//! The tickets of agents. `write/tickets.rs` lists their states.

use serde_json::Value;
use unanimo_client::Outcome;
use unanimo_harness::wait_until;

use super::answers::look_up;
use crate::facts::{Facts, Purchase};
use crate::servers::{Server, text};
use crate::service::broker::Broker;
use crate::service::participants::Cluster;
use crate::service::tickets::{AGENT, TOPIC, buy};

pub(super) async fn check(cluster: &Cluster, facts: &Facts) {
    let (client, mut sold) = (cluster.client(), facts.purchases.clone());
    let unvoted = sold.remove("ticket-unvoted").unwrap();
    let outcome = look_up(&client, &unvoted.key).await;
    assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");

    // The initiator of the unclaimed tickets has outlived the upgrade, and a service calls the routines.
    let (new, _) = buy(cluster, "ticket-new").await;
    for purchase in [&sold["ticket-unclaimed"], &new] {
        let answer = purchase.commit(&cluster.address(0), 0).await;
        assert_eq!(answer["outcome"], "committed", "{answer}");
    }
    sold.insert(new.key.clone(), new);

    for (key, purchase) in &sold {
        let outcome = look_up(&client, key).await;
        let Outcome::Committed(committed) = outcome else {
            panic!("{key}: {outcome:?}")
        };
        assert_eq!(committed.transaction.to_string(), purchase.transaction);
        assert_eq!(committed.value::<Value>().unwrap(), purchase.result());
    }
    let sold: Vec<_> = sold.into_values().collect();
    assert_eq!(sold.len(), 6);
    for server in cluster.servers() {
        wait_until("the end of the tickets", async || {
            server.prepared().await.is_empty()
        })
        .await;
        each_sale_has_one_effect_and_one_message(server, &sold).await;
    }
}

/// `sold` is sorted by key.
async fn each_sale_has_one_effect_and_one_message(server: &Server, sold: &[Purchase]) {
    let rows = server.query_as(AGENT, "select effect from effects").await;
    let mut effects: Vec<_> = rows.into_iter().flatten().map(text).collect();
    effects.sort();
    assert_eq!(effects, Vec::from_iter(sold.iter().map(|one| one.key.as_str())));

    let (broker, _) = Broker::new();
    let relay = broker.relay(&server.url_of(AGENT)).await;
    wait_until("the messages of the tickets", async || {
        broker.published(TOPIC).len() >= sold.len()
    })
    .await;
    relay.stop().await;
    let mut messages = broker.published(TOPIC);
    messages.sort_by(|one, other| one.key.cmp(&other.key));
    assert_eq!(messages.len(), sold.len());
    for (message, purchase) in messages.iter().zip(sold) {
        assert_eq!((&message.key, message.kind.as_str()), (&purchase.key, "Sold"));
        assert_eq!(message.transaction.as_ref(), Some(&purchase.transaction));
        assert_eq!(message.payload, b"\0\xff"[..]);
    }
}
