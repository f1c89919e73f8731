//! The limit on registered participants.

use std::pin::pin;

use futures::poll;
use unanimo_core::table::{Addresses, Registration, Witness};
use unanimo_proto::RegisterMessage;

use super::upgrade::{at_the_first_level, driver_with, stop};
use crate::config::LimitsConfig;
use crate::driver::DriverError;

fn registering(participant: &str) -> RegisterMessage {
    RegisterMessage {
        participant: participant.parse().unwrap(),
        registration: Registration {
            addresses: Addresses::One("127.0.0.1:9".to_owned()),
            witness: Witness::default(),
        },
    }
}

#[tokio::test]
async fn a_cancelled_registration_counts_against_the_limit() {
    let replica = at_the_first_level(60_000).await;
    let limits = LimitsConfig {
        participants: 2,
        ..LimitsConfig::default()
    };
    let driver = driver_with(&replica, limits).await;
    driver.register(registering("known"), None).await.unwrap();
    let mut cancelled = Box::pin(driver.register(registering("cancelled"), None));
    assert!(poll!(&mut cancelled).is_pending());
    // `cancelled` first proposes a command, then counts the participants. This later registration is applied after that command.
    driver.register(registering("known"), None).await.unwrap();
    let held_back = replica.shared.proposal_lock.write().await;
    // `cancelled` counts the participants, and proposes its registration.
    assert!(poll!(&mut cancelled).is_pending());
    drop(cancelled);
    let mut late = pin!(driver.register(registering("late"), None));
    assert!(poll!(&mut late).is_pending());
    drop(held_back);
    let refused = late.await.unwrap_err();
    assert!(
        matches!(refused, DriverError::TooManyParticipants { .. }),
        "{refused}"
    );
    let cancelled = "cancelled".parse().unwrap();
    assert!(replica.registration(&cancelled).unwrap().is_some());
    stop(&driver, &replica).await;
}
