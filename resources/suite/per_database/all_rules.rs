//! The rules of the protocol, for a service that reserves.

use unanimo_testkit::{OpenError, Operations, Service, Storage};

use crate::dialect::Manager;
use crate::suite::all_rules::{Vehicle, test};
use crate::suite::support::{Scripts, connect_reserving};

/// A service that keeps reserved seats in the table `taken`, and occupied seats in `vehicles`.
struct ReservationService {
    vehicle: Vehicle,
    shares_journal: bool,
}

impl Service for ReservationService {
    type Manager = Manager<Scripts>;

    async fn open(&self, _: &Storage) -> Result<Self::Manager, OpenError> {
        let mut options = self.vehicle.options()?;
        options.shares_journal = self.shares_journal;
        Ok(connect_reserving(options).await)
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
        self.vehicle.operations(sit, true)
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
