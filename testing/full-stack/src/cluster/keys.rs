//! Idempotency keys: a key that was bound during the faults names the same transaction after them (R12).
//!
//! The application binds a key to a transaction that has committed, so the ledger needs no other entry. It
//! calls the nodes without the client, which would draw ids that no seed repeats.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use unanimo_core::TransactionId;
use unanimo_proto::v1;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_transport::{Clock as _, Connector as _};

use super::hosts::CLUSTER;
use super::initiator::{Branches, Initiator, TIMEOUT_AFTER_HEALING};
use crate::draw::SeededRng;
use crate::environment::clock::HostClock;
use crate::environment::network::{SimulatedConnector, address};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The requests whose keys are bound to their transactions.
#[derive(Default)]
pub(super) struct BoundKeys(Vec<v1::SubmitRequest>);

impl BoundKeys {
    /// Repeats a committed request under a new key.
    pub(super) async fn bind(
        &mut self,
        initiator: &Initiator,
        rng: &mut SeededRng,
        transaction: TransactionId,
        branches: &Branches,
    ) {
        let branches = branches.iter().map(|(participant, changes)| v1::Branch {
            participant: participant.to_string(),
            operation: changes.encode(),
        });
        let request = v1::SubmitRequest {
            cluster: CLUSTER.to_owned(),
            transaction: transaction.to_string(),
            idempotency_key: format!("{:016x}", rng.number()),
            branches: branches.collect(),
            ..Default::default()
        };
        if submit(initiator, rng, &request).await.is_some() {
            self.0.push(request);
        }
    }

    /// Retries each request under its key with a new id, unless the run is long enough for keys to expire.
    pub(super) async fn check(self, initiator: &Initiator, rng: &mut SeededRng) {
        let Initiator { plan, notes, .. } = initiator;
        if plan.window < Duration::from_secs(60) {
            return;
        }
        for mut request in self.0 {
            let new_id = TransactionId::new(HostClock::default().now(), u128::from(rng.number()));
            let bound = std::mem::replace(&mut request.transaction, new_id.to_string());
            let until = notes.now() + TIMEOUT_AFTER_HEALING;
            let mut named = submit(initiator, rng, &request).await;
            while named.is_none() && notes.now() < until {
                sleep(Duration::from_millis(50)).await;
                named = submit(initiator, rng, &request).await;
            }
            if named.as_ref() != Some(&bound) {
                let what = format!("the key {} of {bound} names {named:?}", request.idempotency_key);
                return notes.record_violation("key_lost", what);
            }
            notes.count("key_retried");
        }
    }
}

/// One call to any node. Returns the transaction that the reply names.
async fn submit(initiator: &Initiator, rng: &mut SeededRng, request: &v1::SubmitRequest) -> Option<String> {
    let hosts = initiator.plan.coordinator_hosts();
    let channel = SimulatedConnector.channel(&address(rng.pick(&hosts))).ok()?;
    let mut node = CoordinatorClient::new(channel);
    let reply = timeout(CALL_TIMEOUT, node.submit(request.clone())).await;
    Some(reply.ok()?.ok()?.into_inner().transaction)
}
