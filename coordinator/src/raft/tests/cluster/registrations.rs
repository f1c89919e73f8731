//! The limit on registered participants.

use std::pin::pin;

use futures::poll;
use unanimo_core::registration::RegistrationPurpose;
use unanimo_core::table::{Addresses, RegistryEntry, Witness};
use unanimo_proto::RegisterMessage;

use super::upgrade::{start_at_first_level, start_driver_with, stop};
use crate::config::LimitsConfig;
use crate::driver::DriverError;

fn register_message(participant: &str) -> RegisterMessage {
    RegisterMessage {
        participant: participant.parse().unwrap(),
        registration: RegistryEntry {
            addresses: Addresses::One("127.0.0.1:9".to_owned()),
            witness: Witness::default(),
        },
        purpose: RegistrationPurpose::Start,
    }
}

#[tokio::test]
async fn a_cancelled_registration_counts_against_the_limit() {
    let replica = start_at_first_level(60_000).await;
    let limits = LimitsConfig {
        participants: 2,
        ..LimitsConfig::default()
    };
    let driver = start_driver_with(&replica, limits).await;
    driver.register(register_message("known"), None).await.unwrap();
    let mut cancelled = Box::pin(driver.register(register_message("cancelled"), None));
    assert!(poll!(&mut cancelled).is_pending());
    // `cancelled` proposes a no-op barrier before it counts the participants. Registering `known` again waits
    // for the barrier, because proposals are applied in order.
    driver.register(register_message("known"), None).await.unwrap();
    let proposal_guard = replica.shared.proposal_lock.write().await;
    // `cancelled` counts the participants, and proposes its registration.
    assert!(poll!(&mut cancelled).is_pending());
    drop(cancelled);
    let mut late = pin!(driver.register(register_message("late"), None));
    assert!(poll!(&mut late).is_pending());
    drop(proposal_guard);
    let refused = late.await.unwrap_err();
    assert!(
        matches!(refused, DriverError::TooManyParticipants { .. }),
        "{refused}"
    );
    let cancelled = "cancelled".parse().unwrap();
    assert!(replica.registration(&cancelled).unwrap().is_some());
    stop(&driver, &replica).await;
}
