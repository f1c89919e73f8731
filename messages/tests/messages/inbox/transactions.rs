//! Messages that are handled by distributed transactions.

use std::future::pending;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use unanimo_client::{Client, Decision, ErrorReason, IdempotencyKey, Operation, ParticipantId, SubmitError};
use unanimo_harness::{InProcessCluster, wait_until};
use unanimo_messages::{BoxError, Consumer, Dialect, HANDLED, Inbox, Mark, Message};
use unanimo_participant::{Participant, ParticipantOptions};
use unanimo_postgres::{Postgres, PostgresOptions, Sql, Vote};
use unanimo_service_database::servers::TIMEOUT;
use unanimo_service_database::world::{World, dated_message, message};

use super::broker::Broker;
use super::consumers::{quick, until_empty};

/// The operation of the consumer's own service.
#[derive(Deserialize, Serialize)]
struct Shipment {
    order: String,
    mark: Mark,
}

async fn ship(sql: &mut Sql, ship: Shipment) -> Result<Vote, BoxError> {
    if !Inbox::new("shipping").once(sql, &ship.mark).await? {
        return Ok(Vote::no(HANDLED));
    }
    sql.execute("insert into shipped values ($1)", &[&ship.order])
        .await?;
    Ok(Vote::Yes)
}

async fn sell(sql: &mut Sql, item: String) -> Result<Vote, BoxError> {
    let sold = "update stock set number = number - 1 where item = $1 and number > 0";
    Ok(match sql.execute(sold, &[&item]).await? {
        1 => Vote::Yes,
        _ => Vote::no("sold out"),
    })
}

/// A coordinator and two services, each with its own database.
struct Deployment {
    coordinator: InProcessCluster,
    shipping: World,
    stock: World,
}

impl Deployment {
    /// Also returns a client that has pinned an earlier cluster at the same address.
    async fn start() -> (Self, Client) {
        let shop = Self {
            // A long timeout, because votes may wait for a stalled disk.
            coordinator: InProcessCluster::new("shop", 1, "limits.voting_timeout_ms = 60000"),
            shipping: World::new(Dialect::Postgres, "shipping").await,
            stock: World::new(Dialect::Postgres, "stock").await,
        };
        shop.shipping
            .run("create table shipped (number text not null)")
            .await;
        let stock = "create table stock (item text primary key, number bigint not null); insert into stock values ('lamp', 100), ('sofa', 0)";
        shop.stock.run(stock).await;
        let (survivor, lost) = (shop.client(), CancellationToken::new());
        let mut earlier = shop.coordinator.config(1);
        earlier.data = shop.coordinator.folder().join("lost");
        let running = tokio::spawn(unanimo_coordinator::run(earlier, lost.clone().cancelled_owned()));
        survivor
            .outcome(survivor.new_transaction(), TIMEOUT)
            .await
            .unwrap();
        lost.cancel();
        running.await.unwrap().unwrap();
        shop.coordinator.spawn(1);

        let options = shop.options("shipping", 0);
        let postgres = connect(&shop.shipping, &options).await;
        serve(options, postgres.operation(ship)).await;
        let options = shop.options("stock", 1);
        let postgres = connect(&shop.stock, &options).await;
        serve(options, postgres.operation(sell)).await;
        (shop, survivor)
    }

    fn options(&self, name: &str, index: u16) -> ParticipantOptions {
        let (cluster, data) = ("shop".parse().unwrap(), self.coordinator.folder().join(name));
        let (name, address) = (name.parse().unwrap(), self.coordinator.spare_address(index));
        let mut options = ParticipantOptions::new(cluster, name, address, [self.coordinator.address()], data);
        options.in_flight = 50;
        options
    }

    fn client(&self) -> Client {
        Client::connect("shop".parse().unwrap(), [self.coordinator.address()]).unwrap()
    }

    /// The number of shipped orders, and of distinct ones.
    async fn shipped(&self) -> Vec<i64> {
        let query = "select count(*), count(distinct number) from shipped";
        self.shipping.integers(query).await
    }
}

async fn connect(world: &World, options: &ParticipantOptions) -> Postgres {
    let mut options = PostgresOptions::new(&world.url, options);
    // A long timeout, because all sales change the same row, and each locks it until its transaction has
    // ended.
    options.lock_timeout = Duration::from_secs(5);
    Postgres::connect_with(options).await.unwrap()
}

pub(super) async fn serve(options: ParticipantOptions, postgres: Postgres) {
    let listener = TcpListener::bind(&options.address).await.unwrap();
    let participant = Participant::start(options, postgres).await.unwrap();
    let serving = participant.clone();
    tokio::spawn(async move { serving.serve(listener, pending()).await });
    wait_until("the registration", async || participant.statistics().registered).await;
}

/// The branches that handle a message.
fn branches(message: &Message, item: &str) -> Vec<(ParticipantId, Operation)> {
    let ship = Shipment {
        order: message.id.clone(),
        mark: message.into(),
    };
    let operation = |json: serde_json::Result<Vec<u8>>| Operation::new(json.unwrap());
    vec![
        ("shipping".parse().unwrap(), operation(serde_json::to_vec(&ship))),
        ("stock".parse().unwrap(), operation(serde_json::to_vec(item))),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_has_its_effects_in_all_services_once() {
    const MESSAGES: u64 = 30;
    let (shop, survivor) = Deployment::start().await;
    let broker = Broker::with_faults(100);
    let messages: Vec<Message> = (1..=MESSAGES)
        .map(|number| message(number, number % 10))
        .collect();
    broker.send(messages.clone());
    let inbox = Inbox::new("shipping");
    let (stop, mut processes) = (CancellationToken::new(), Vec::new());
    for _ in ["one process", "another"] {
        let (client, marks, database) = (shop.client(), inbox.clone(), shop.shipping.database.clone());
        let handler = async move |message: Message| -> Result<(), BoxError> {
            let branches = branches(&message, "lamp");
            match marks
                .submit(&client, &database, &message, branches, TIMEOUT)
                .await?
            {
                Decision::Commit => Ok(()),
                Decision::Abort(reason) => Err(reason.to_string().into()),
            }
        };
        let consumer = Consumer::new(inbox.clone(), broker.subscribe(), shop.shipping.database.clone());
        let running = consumer
            .options(quick())
            .run(handler, stop.clone().cancelled_owned());
        processes.push(tokio::spawn(running));
    }
    until_empty(&broker).await;
    assert!(broker.deliveries() > MESSAGES, "no message was redelivered");
    shop.shipping
        .wait_for(0, "select count(*) from unanimo_blocked_keys")
        .await;
    // A process may still handle a message that the other one has acknowledged.
    stop.cancel();
    for process in processes {
        process.await.unwrap();
    }
    // The test waits, because participants apply a commit after its outcome is reported.
    let nothing_prepared = "select count(*) from pg_prepared_xacts where gid like 'unanimo/shop/%'";
    shop.shipping.wait_for(0, nothing_prepared).await;
    assert_eq!(shop.shipped().await, [30, 30]);
    assert_eq!(
        shop.stock
            .integers("select number from stock where item = 'lamp'")
            .await,
        [70]
    );

    let client = shop.client();
    let submit = async |message: &Message, item| {
        let branches = branches(message, item);
        let submitted = inbox.submit(&client, &shop.shipping.database, message, branches, Duration::MAX);
        timeout(TIMEOUT, submitted).await.unwrap().unwrap()
    };
    // An earlier attempt was refused, and its idempotency key keeps that outcome.
    let order = message(31, 31);
    assert!(
        matches!(submit(&order, "sofa").await, Decision::Abort(reason) if reason.to_string().contains("sold out"))
    );
    shop.stock
        .run("update stock set number = 1 where item = 'sofa'")
        .await;
    assert_eq!(submit(&order, "sofa").await, Decision::Commit);
    assert_eq!(submit(&order, "sofa").await, Decision::Commit);
    // Simulates an upgraded service, which sends different operations for the same message.
    assert_eq!(submit(&order, "lamp").await, Decision::Commit);
    // The duplicate check increments the delivery count in the message's inbox mark and commits, to ensure
    // that the mark is durable.
    let tables =
        (0..40).map(|table| format!("select sum(deliveries) as number from unanimo_inbox_{table:02}"));
    let tables = tables.collect::<Vec<_>>().join(" union all ");
    let deliveries: &'static str = format!("select sum(number)::bigint from ({tables}) as marks").leak();
    let before = shop.shipping.integers(deliveries).await[0];
    assert_eq!(submit(&messages[0], "sofa").await, Decision::Commit);
    assert_eq!(shop.shipping.integers(deliveries).await, [before + 1]);
    // The count also rises if the branch finds a mark that a local transaction has stored.
    let (rejected, mut sql) = (message(32, 32), shop.shipping.connect().await);
    inbox.once(&mut sql, &rejected).await.unwrap();
    let before = shop.shipping.integers(deliveries).await[0];
    assert_eq!(submit(&rejected, "lamp").await, Decision::Commit);
    assert_eq!(shop.shipping.integers(deliveries).await, [before + 1]);
    // A mark that only the branch can see does not count.
    let branches = branches(&rejected, "lamp");
    let unmarked = inbox.submit(&client, &shop.stock.database, &rejected, branches, TIMEOUT);
    let error = unmarked.await.unwrap_err().to_string();
    assert!(error.contains("the database lacks it"), "{error}");
    shop.shipping.wait_for(0, nothing_prepared).await;
    assert_eq!(shop.shipped().await, [31, 31]);
    assert_eq!(
        shop.stock.integers("select sum(number)::bigint from stock").await,
        [70]
    );
    check_refused_keys(&shop, &survivor, &messages[0]).await;
    check_late_message(&shop, &client).await;
}

/// A cluster that was restored or formed anew refuses the keys of a client that knew its predecessor. The
/// marks alone deduplicate then.
async fn check_refused_keys(shop: &Deployment, survivor: &Client, handled: &Message) {
    // Replaces the connection to the lost cluster, on which a request would have an unknown outcome.
    survivor
        .outcome(survivor.new_transaction(), TIMEOUT)
        .await
        .unwrap();
    let (key, new) = (IdempotencyKey::new("any").unwrap(), message(33, 33));
    let refused = survivor
        .submit_with_key(&key, branches(&new, "lamp"), TIMEOUT)
        .await;
    assert!(
        matches!(
            refused,
            Err(SubmitError::Refused {
                reason: ErrorReason::WrongCluster,
                ..
            })
        ),
        "{refused:?}"
    );
    let (inbox, before) = (Inbox::new("shipping"), shop.shipped().await[0]);
    for message in [handled, &new, &new] {
        let submitted = inbox.submit(
            survivor,
            &shop.shipping.database,
            message,
            branches(message, "lamp"),
            TIMEOUT,
        );
        assert_eq!(submitted.await.unwrap(), Decision::Commit);
    }
    assert_eq!(shop.shipped().await, [before + 1; 2]);
}

/// Without a consumer, a message from before the window commits only if its mark is found.
async fn check_late_message(shop: &Deployment, client: &Client) {
    let (inbox, late) = (Inbox::new("shipping"), dated_message(34, 34, 10));
    let submit = async |inbox: &Inbox| {
        inbox
            .submit(
                client,
                &shop.shipping.database,
                &late,
                branches(&late, "lamp"),
                TIMEOUT,
            )
            .await
    };
    let error = submit(&inbox).await.unwrap_err().to_string();
    assert!(error.contains("older than the inbox's window"), "{error}");
    for inbox in [&inbox.clone().window(14), &inbox] {
        assert_eq!(submit(inbox).await.unwrap(), Decision::Commit);
    }
}
