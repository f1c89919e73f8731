//! The rules of the protocol, for a service that reserves.

use unanimo_participant::Bytes;
use unanimo_postgres::{Postgres, Reservations};
use unanimo_testkit::{OpenError, Operations, Service, Storage};

use crate::all_rules::{Vehicle, test};
use crate::support::{Plan, Plans};

/// A service that keeps reserved seats in the table `taken`, and occupied seats in `vehicles`.
struct ReservationService {
    vehicle: Vehicle,
    shares_journal: bool,
}

impl ReservationService {
    fn plan(&self, [reserve, confirm, cancel]: [&str; 3], only_reads: bool) -> Bytes {
        let plan = Plan {
            reserve: self.vehicle.script(reserve),
            confirm: self.vehicle.script(confirm),
            cancel: self.vehicle.script(cancel),
            only_reads,
        };
        plan.bytes()
    }
}

impl Service for ReservationService {
    type Manager = Reservations<Plans>;

    async fn open(&self, _: &Storage) -> Result<Self::Manager, OpenError> {
        let mut options = self.vehicle.options()?;
        options.shares_journal = self.shares_journal;
        let postgres = Postgres::connect_with(options).await?;
        Ok(postgres.reservation(Plans))
    }

    async fn effects(&self, _: &Self::Manager) -> String {
        self.vehicle.seated().await
    }

    fn operations(&self) -> Operations {
        let sit = [
            "insert into taken values (VEHICLE)",
            "insert into vehicles values (VEHICLE, 1)",
            "delete from taken where vehicle = VEHICLE",
        ];
        let sit = self.plan(sit, false);
        Operations {
            operation: sit.clone(),
            rival: sit,
            refused: Some(self.plan(["insert into taken values (null)", "", ""], false)),
            read: Some(self.plan(["select * from taken where vehicle = VEHICLE", "", ""], true)),
        }
    }
}

#[test]
fn reservations_keep_the_rules() {
    test("testkit_reserving", |vehicle| ReservationService {
        vehicle,
        shares_journal: false,
    });
}

#[test]
#[should_panic(expected = "its resource manager is set up for a participant without one")]
fn the_testkit_refuses_an_adapter_with_a_shared_journal() {
    test("testkit_shared", |vehicle| ReservationService {
        vehicle,
        shares_journal: true,
    });
}
