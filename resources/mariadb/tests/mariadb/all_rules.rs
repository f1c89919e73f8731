//! The rules of the protocol, under duplicates, crashes and restarts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use unanimo_mariadb::{MariaDb, MariaDbOptions, Reservations, Xa};
use unanimo_participant::Bytes;
use unanimo_testkit::{OpenError, Operations, Service, Storage};

use crate::support::{Script, Scripts, World, connect_with_retry, open_xa};

/// A vehicle with a single seat. Each testkit run has its own vehicle and participant.
struct Vehicle {
    number: u32,
    world: Arc<World>,
}

impl Vehicle {
    fn options(&self) -> Result<MariaDbOptions, OpenError> {
        let mut options = self.world.options();
        options.participant = format!("vehicle-{}", self.number).parse()?;
        options.lock_timeout = Duration::ZERO;
        Ok(options)
    }

    /// Builds an operation from these statements, with `VEHICLE` replaced by this vehicle's number.
    fn script(&self, [reserve, confirm, cancel]: [&str; 3]) -> Script {
        let statement = |text: &str| vec![text.replace("VEHICLE", &self.number.to_string())];
        Script {
            reserve: statement(reserve),
            confirm: statement(confirm),
            cancel: statement(cancel),
            ..Script::default()
        }
    }

    fn read(&self) -> Bytes {
        let mut read = self.script(["select * from vehicles where vehicle = VEHICLE", "", ""]);
        read.only_reads = true;
        read.bytes()
    }

    async fn seated(&self) -> String {
        let query = format!("select count(*) from vehicles where vehicle = {}", self.number);
        format!("{} on the seat", self.world.rows::<i64>(&query).await[0])
    }
}

/// A service with reservations: one table has the reserved seats, another one the occupied seats.
struct ReservationService(Vehicle);

impl Service for ReservationService {
    type Manager = Reservations<Scripts>;

    async fn open(&self, _: &Storage) -> Result<Self::Manager, OpenError> {
        let options = self.0.options()?;
        let server = connect_with_retry(|| MariaDb::connect_with(options.clone())).await;
        Ok(server.reservation(Scripts))
    }

    async fn effects(&self, _: &Self::Manager) -> String {
        self.0.seated().await
    }

    fn operations(&self) -> Operations {
        let sit = [
            "insert into taken values (VEHICLE)",
            "insert into vehicles values (VEHICLE, 1)",
            "delete from taken where vehicle = VEHICLE",
        ];
        let sit = self.0.script(sit).bytes();
        Operations {
            operation: sit.clone(),
            rival: sit,
            refused: Some(self.0.script(["insert into taken values (null)", "", ""]).bytes()),
            read: Some(self.0.read()),
        }
    }
}

struct XaService(Vehicle);

impl Service for XaService {
    type Manager = Xa;

    async fn open(&self, _: &Storage) -> Result<Xa, OpenError> {
        Ok(open_xa(self.0.options()?).await)
    }

    async fn effects(&self, _: &Xa) -> String {
        self.0.seated().await
    }

    fn operations(&self) -> Operations {
        let script = |statement| self.0.script([statement, "", ""]).bytes();
        let sit = script("insert into vehicles values (VEHICLE, 1)");
        Operations {
            operation: sit.clone(),
            rival: sit,
            refused: Some(script("insert into vehicles values (VEHICLE, null)")),
            read: Some(self.0.read()),
        }
    }
}

fn vehicles(name: &str) -> impl Fn() -> Vehicle + Send + Sync + use<> {
    let number = AtomicU32::new(0);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let world = runtime.block_on(async {
        let world = World::new(name).await;
        let tables =
            "create table vehicles (vehicle int, seat int, primary key (vehicle, seat)) engine = InnoDB;
                      create table taken (vehicle int primary key) engine = InnoDB";
        world.run(tables).await;
        Arc::new(world)
    });
    move || Vehicle {
        number: number.fetch_add(1, Ordering::Relaxed),
        world: Arc::clone(&world),
    }
}

#[test]
fn reservations_keep_the_rules() {
    let vehicle = vehicles("testkit_reserving");
    unanimo_testkit::test(|| ReservationService(vehicle())).assert_all_passed();
}

#[test]
fn xa_keeps_the_rules() {
    let vehicle = vehicles("testkit_xa");
    unanimo_testkit::test(|| XaService(vehicle())).assert_all_passed();
}
