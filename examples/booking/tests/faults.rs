//! Crashes every service at every step of a transaction. Each journey has to be booked once, at all three
//! services.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use booking::ServiceKind;
use booking::crash::CrashPoint;
use booking::demo::{Deployment, RunClient, audit, orders};
use booking::journey::{Order, Outcome};
use unanimo_harness::wait_until;

/// Journeys in each case; the service crashes during one of them.
const JOURNEYS: usize = 6;
const CONCURRENCY: usize = 3;
/// Attempts of each case: on a busy machine a coordinator may retry an earlier call, which then triggers the
/// crash before any journey has begun.
const ATTEMPTS: usize = 5;

/// Orders of new travellers, with unused cards.
fn travellers(service_kind: ServiceKind, point: CrashPoint) -> Vec<Order> {
    let order = |number: usize| Order {
        traveller: format!("{service_kind}-{point}-{number}"),
        card: format!("{service_kind}-{point}-{number}"),
    };
    (0..JOURNEYS).map(order).collect()
}

/// Restarts a service as soon as it has crashed.
async fn restart_after_crash(deployment: &mut Deployment, service_kind: ServiceKind, what: &str) {
    wait_until(&format!("the crash of {what}"), async || {
        deployment.has_died(service_kind)
    })
    .await;
    deployment.restart(service_kind, None).unwrap();
}

/// Crashes a service at a point. Returns false if another attempt is needed: a retried call has
/// triggered the crash before any journey.
async fn crash_at_point(
    deployment: &mut Deployment,
    travel: &RunClient,
    (service_kind, point): (ServiceKind, CrashPoint),
    outcomes: &mut Vec<Outcome>,
) -> bool {
    let what = format!("{service_kind} {point}");
    // The service crashes the second time it reaches the point, so that one journey passes the point first.
    deployment
        .restart(service_kind, Some(&format!("{point}:2")))
        .unwrap();
    if let Err(error) = travel.until_ready(deployment).await {
        // No journey has begun: a coordinator's retries for earlier journeys triggered the crash.
        assert!(deployment.was_killed(service_kind), "{what}: {error}");
        deployment.restart(service_kind, None).unwrap();
        travel.until_quiescent(deployment).await.unwrap();
        return false;
    }
    let (results, ()) = tokio::join!(
        travel.book(travellers(service_kind, point), CONCURRENCY),
        restart_after_crash(deployment, service_kind, &what)
    );
    travel.until_quiescent(deployment).await.unwrap();
    // A crash before the vote costs an attempt, and a crash after it only time.
    let is_booked = |outcome: &Outcome| matches!(outcome, Outcome::Booked(_));
    assert!(results.iter().all(is_booked), "{what}: {results:?}");
    outcomes.extend(results);
    let ledgers = travel.ledgers().await.unwrap();
    assert_eq!(audit(outcomes, &ledgers), [], "{what}");
    for service_kind in ServiceKind::ALL {
        assert_eq!(travel.status(service_kind).await.unwrap().violations, 0, "{what}");
    }
    true
}

#[tokio::test(flavor = "multi_thread")]
async fn journeys_are_atomic_at_every_crash_point() {
    let folder = tempfile::tempdir().unwrap();
    let mut deployment = Deployment::start(Path::new(env!("CARGO_BIN_EXE_booking")), folder.path()).unwrap();
    let travel = RunClient::new(&deployment).unwrap();
    travel.until_ready(&mut deployment).await.unwrap();
    let mut outcomes = Vec::new();
    for service_kind in ServiceKind::ALL {
        for point in CrashPoint::ALL {
            let mut attempt = 1;
            while !crash_at_point(&mut deployment, &travel, (service_kind, point), &mut outcomes).await {
                assert!(
                    attempt < ATTEMPTS,
                    "{service_kind} {point}: each crash came before the journeys"
                );
                attempt += 1;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_faults_journeys_are_booked_or_refused() {
    let folder = tempfile::tempdir().unwrap();
    let mut deployment = Deployment::start(Path::new(env!("CARGO_BIN_EXE_booking")), folder.path()).unwrap();
    let travel = RunClient::new(&deployment).unwrap();
    travel.until_ready(&mut deployment).await.unwrap();
    // Eight journeys on each card, whose limit allows four at most.
    let mut orders = orders(40);
    for (number, order) in orders.iter_mut().enumerate() {
        order.card = format!("card-{}", number % 5);
    }
    let outcomes = travel.book(orders, 8).await;
    travel.until_quiescent(&mut deployment).await.unwrap();
    assert_eq!(audit(&outcomes, &travel.ledgers().await.unwrap()), []);
    let booked = outcomes
        .iter()
        .filter(|outcome| matches!(outcome, Outcome::Booked(_)))
        .count();
    let refused = outcomes
        .iter()
        .filter(|outcome| matches!(outcome, Outcome::Refused(_, ServiceKind::Payment)))
        .count();
    assert!(
        booked > 0 && refused > 0 && booked + refused == 40,
        "{outcomes:?}"
    );
}
