//! The rules of the protocol, under duplicates, crashes and restarts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use unanimo_postgres::PostgresOptions;
use unanimo_testkit::{OpenError, Operations, Service, Storage};

use crate::driver::Postgres;
use crate::support::{Script, World, run};

/// A vehicle with a single seat, for which transactions compete. Each run has its own vehicle and
/// participant.
pub(crate) struct Vehicle {
    number: u32,
    world: Arc<World>,
}

impl Vehicle {
    pub(crate) fn options(&self) -> Result<PostgresOptions, OpenError> {
        let mut options = self.world.options();
        options.participant = format!("{}-{}", self.world.name, self.number).parse()?;
        options.lock_timeout = Duration::from_millis(5);
        Ok(options)
    }

    pub(crate) async fn seated(&self) -> String {
        let query = format!("select count(*) from vehicles where vehicle = {}", self.number);
        let row = self.world.client.query_one(&query, &[]).await.unwrap();
        format!("{} on the seat", row.get::<_, i64>(0))
    }

    /// A script of one statement, with `VEHICLE` replaced by this vehicle's number.
    pub(crate) fn script(&self, statement: &str) -> Script {
        Script::new(&[&statement.replace("VEHICLE", &self.number.to_string())])
    }
}

struct PreparedTransactionService(Vehicle);

impl Service for PreparedTransactionService {
    type Manager = Postgres;

    async fn open(&self, _: &Storage) -> Result<Postgres, OpenError> {
        Ok(Postgres::connect_with(self.0.options()?).await?.operation(run))
    }

    async fn effects(&self, _: &Postgres) -> String {
        self.0.seated().await
    }

    fn operations(&self) -> Operations {
        let script = |statement: &str| self.0.script(statement).bytes();
        let sit = script("insert into vehicles values (VEHICLE, 1)");
        Operations {
            operation: sit.clone(),
            rival: sit,
            refused: Some(script("insert into vehicles values (VEHICLE, null)")),
            read: Some(script("select * from vehicles where vehicle = VEHICLE")),
        }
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
        world.client.batch_execute(vehicles).await.unwrap();
        Arc::new(world)
    });
    let vehicle = || Vehicle {
        number: number.fetch_add(1, Ordering::Relaxed),
        world: Arc::clone(&world),
    };
    unanimo_testkit::test(|| service(vehicle())).assert_all_passed();
}

#[test]
fn the_rules_are_kept() {
    test("testkit", PreparedTransactionService);
}
