//! The rules of the protocol, under duplicates, crashes and restarts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use unanimo_testkit::{OpenError, Operations, Service, Storage};

use super::support::{Script, World, connect_preparing};
use crate::dialect::{DETECTS_READS, Options, Preparing, SHORTEST_LOCK_TIMEOUT};

/// A vehicle with a single seat, for which transactions compete. Each run of the testkit has its own vehicle
/// and participant.
pub(crate) struct Vehicle {
    number: u32,
    world: Arc<World>,
}

impl Vehicle {
    pub(crate) fn options(&self) -> Result<Options, OpenError> {
        let mut options = self.world.options();
        options.participant = format!("{}-{}", self.world.name, self.number).parse()?;
        options.lock_timeout = SHORTEST_LOCK_TIMEOUT;
        Ok(options)
    }

    pub(crate) async fn seated(&self) -> String {
        let query = format!("select count(*) from vehicles where vehicle = {}", self.number);
        format!("{} on the seat", self.world.number(&query).await)
    }

    /// The operations of a service that sits down with these statements for `reserve`, `confirm` and
    /// `cancel`. `VEHICLE` stands for this vehicle's number. With `declares_reads` the service itself votes
    /// ReadOnly after a read.
    pub(crate) fn operations(&self, sit: [&str; 3], declares_reads: bool) -> Operations {
        let script = |methods: [&str; 3]| {
            let [reserve, confirm, cancel] =
                methods.map(|statement| statement.replace("VEHICLE", &self.number.to_string()));
            Script::of_methods([&[&reserve], &[&confirm], &[&cancel]])
        };
        let read = script(["select * from vehicles where vehicle = VEHICLE", "", ""]);
        Operations {
            operation: script(sit).bytes(),
            rival: script(sit).bytes(),
            refused: Some(script(["insert into vehicles values (VEHICLE, null)", "", ""]).bytes()),
            read: Some(
                Script {
                    only_reads: declares_reads,
                    ..read
                }
                .bytes(),
            ),
        }
    }
}

struct PreparingService(Vehicle);

impl Service for PreparingService {
    type Manager = Preparing;

    async fn open(&self, _: &Storage) -> Result<Preparing, OpenError> {
        Ok(connect_preparing(self.0.options()?).await)
    }

    async fn effects(&self, _: &Preparing) -> String {
        self.0.seated().await
    }

    fn operations(&self) -> Operations {
        self.0.operations(
            ["insert into vehicles values (VEHICLE, 1)", "", ""],
            !DETECTS_READS,
        )
    }
}

/// Tests a service. Each run has its own vehicle.
pub(crate) fn test<S: Service>(name: &str, service: fn(Vehicle) -> S) {
    let number = AtomicU32::new(0);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let world = runtime.block_on(async {
        let world = World::new(name).await;
        let vehicles = "create table vehicles (vehicle int, seat int, primary key (vehicle, seat));
                        create table taken (vehicle int primary key)";
        world.run(vehicles).await;
        Arc::new(world)
    });
    let vehicle = || Vehicle {
        number: number.fetch_add(1, Ordering::Relaxed),
        world: Arc::clone(&world),
    };
    unanimo_testkit::test(|| service(vehicle())).assert_all_passed();
}

#[test]
fn prepared_transactions_keep_the_rules() {
    test("testkit", PreparingService);
}
