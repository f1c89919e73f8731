//! The rules of the protocol for services in batches and for escrow, under duplicates, crashes and restarts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use futures::future::join_all;
use tokio::sync::{Barrier, Notify};
use unanimo_client::Decision;
use unanimo_participant::database::reservations::escrow::Escrow;
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{Bytes, Durable, Preparation, ResourceError, ResourceManager, TransactionId};
use unanimo_testkit::{OpenError, Operations, Service, Storage};

use crate::dialect::{Manager, Options, connect_batching, connect_escrow};
use crate::suite::batches::{BatchedSteps, steps};
use crate::suite::cluster::{Shop, submit_bytes};
use crate::suite::escrow::{TABLES, accounts, debit};
use crate::suite::support::{TIMEOUT, World};

/// An account with 100 cents. Each run of the testkit has its own, and its own participant.
struct Account {
    name: String,
    world: Arc<World>,
}

impl Account {
    async fn options(&self) -> Result<Options, OpenError> {
        let (name, mut options) = (&self.name, self.world.options());
        options.participant = name.parse()?;
        let exists = format!("select count(*) from accounts where name = '{name}'");
        if self.world.number(&exists).await == 0 {
            self.world
                .run(&format!(
                    "insert into accounts (name, cents) values ('{name}', 100)"
                ))
                .await;
        }
        Ok(options)
    }

    async fn balance(&self) -> String {
        let query = format!("select cents from accounts where name = '{}'", self.name);
        format!("{} cents", self.world.number(&query).await)
    }
}

fn test<S: Service>(name: &str, service: fn(Account) -> S) {
    let (number, runtime) = (AtomicU32::new(0), tokio::runtime::Runtime::new().unwrap());
    let world = Arc::new(runtime.block_on(World::new(name)));
    runtime.block_on(world.run(TABLES));
    let account = || Account {
        name: format!("{name}-{}", number.fetch_add(1, Ordering::Relaxed)),
        world: Arc::clone(&world),
    };
    unanimo_testkit::test(|| service(account())).assert_all_passed();
}

struct EscrowService(Account);

impl Service for EscrowService {
    type Manager = Manager<Escrow>;

    async fn open(&self, _: &Storage) -> Result<Self::Manager, OpenError> {
        Ok(connect_escrow(self.0.options().await?, accounts()).await?)
    }

    async fn effects(&self, _: &Self::Manager) -> String {
        self.0.balance().await
    }

    fn operations(&self) -> Operations {
        let debit = |amount: i64| debit(self.0.name.as_str(), amount);
        Operations {
            operation: debit(60),
            rival: debit(70),
            refused: Some(debit(101)),
            read: None,
        }
    }
}

struct BatchService(Account);

impl Service for BatchService {
    type Manager = Manager<BatchedSteps>;

    async fn open(&self, _: &Storage) -> Result<Self::Manager, OpenError> {
        Ok(connect_batching(self.0.options().await?, BatchedSteps::default()).await)
    }

    async fn effects(&self, _: &Self::Manager) -> String {
        self.0.balance().await
    }

    fn operations(&self) -> Operations {
        let name = &self.0.name;
        let reserve = format!("insert into accounts (name, cents) values ('{name} taken', 0)");
        let confirm = format!("update accounts set cents = cents - 60 where name = '{name}'");
        let cancel = format!("delete from accounts where name = '{name} taken'");
        let operation = steps([&[&reserve], &[&confirm], &[&cancel]]);
        Operations {
            rival: operation.clone(),
            operation,
            refused: Some(steps([&["refuse"], &[], &[]])),
            read: Some(steps([&["read"], &[], &[]])),
        }
    }
}

#[test]
fn escrow_keeps_the_rules() {
    test("testkit_escrow", EscrowService);
}

#[test]
fn batches_keep_the_rules() {
    test("testkit_batches", BatchService);
}

/// Puts its first two operations into one batch, and delays the Yes of one until the other is committed.
struct Delaying {
    inner: Manager<BatchedSteps>,
    prepares: AtomicUsize,
    both: Barrier,
    committed: Notify,
}

impl ResourceManager for Delaying {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let number = self.prepares.fetch_add(1, Ordering::Relaxed);
        if number < 2 {
            self.both.wait().await;
        }
        let vote = self.inner.prepare(transaction, operation).await;
        if number == 0 {
            self.committed.notified().await;
        }
        vote
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        let committed = self.inner.commit(transaction, redo).await;
        self.committed.notify_one();
        committed
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.inner.abort(transaction, redo).await
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        self.inner.restore(transaction, redo).await
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.inner.prepared().await
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        self.inner.shared_journal()
    }
}

#[tokio::test]
async fn the_participant_repeats_the_members_of_a_batch_with_a_late_member() {
    let (world, shop) = (World::new("batch_late").await, Shop::start().await);
    let (participant, service) = (shop.without_folder("late", 1), BatchedSteps::default());
    let mut options = Options::new(&world.url, &participant);
    options.operation_timeout = 10 * TIMEOUT;
    let manager = Delaying {
        inner: connect_batching(options, service.clone()).await,
        prepares: AtomicUsize::new(0),
        both: Barrier::new(2),
        committed: Notify::new(),
    };
    shop.serve(participant, manager).await;
    let take = || {
        steps([
            &["update stock set free = free - 1 where item = 'lamp'"],
            &[],
            &[],
        ])
    };
    for decision in join_all([(); 2].map(|()| submit_bytes(&shop, [("late", take())]))).await {
        assert_eq!(decision.unwrap().unwrap(), Decision::Commit);
    }
    assert_eq!((service.sizes()[0], world.lamps().await), (2, (18, 0)));
}
