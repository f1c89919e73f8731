//! Operations with a field that only a later version of the service knows.

use serde::Deserialize;
use serde_json::Value;
use unanimo_core::Vote;
use unanimo_participant::{Bytes, Cause, ResourceError, ResourceManager as _};
use unanimo_sql::BoxError;

use super::holds::{HOUR, id, order};
use super::support::{Script, World, abort, commit, no, take_lamp, transaction, yes};
use crate::dialect::{Connection, impl_reservation, open};

pub(crate) fn with_fee(operation: &[u8]) -> Bytes {
    let mut operation: Value = serde_json::from_slice(operation).unwrap();
    operation["fee"] = 3.into();
    operation.to_string().into()
}

#[derive(Deserialize)]
pub(crate) struct PlanWithFee {
    #[serde(flatten)]
    script: Script,
    #[serde(rename = "fee")]
    _fee: u64,
}

/// The later version of the service.
pub(crate) struct PlansWithFees;

impl_reservation!(PlansWithFees {
    type Operation = PlanWithFee;

    async fn reserve(&self, sql: &mut Connection, operation: &PlanWithFee) -> Result<Vote, BoxError> {
        operation.script.run(sql, &operation.script.reserve).await
    }

    async fn confirm(&self, sql: &mut Connection, operation: &PlanWithFee) -> Result<(), BoxError> {
        operation.script.run(sql, &operation.script.confirm).await.map(drop)
    }

    async fn cancel(&self, sql: &mut Connection, operation: &PlanWithFee) -> Result<(), BoxError> {
        operation.script.run(sql, &operation.script.cancel).await.map(drop)
    }
});

#[tokio::test]
async fn an_operation_with_an_unknown_field_is_not_understood() {
    let world = World::new("unknown_field").await;
    let prepared = no(&world.preparing().await, 1, with_fee(&take_lamp())).await;
    let manager = world.reserving().await;
    let reserved = no(&manager, 2, with_fee(&take_lamp())).await;
    let holds = manager.holds().await.unwrap();
    let held = holds.hold(&id("cart"), with_fee(&take_lamp()), HOUR).await;
    let Vote::No { reason: held } = held.unwrap() else {
        panic!("the hold is taken");
    };
    for reason in [prepared, reserved, held] {
        assert!(
            reason.cause() == Cause::NotUnderstood && reason.contains("\"fee\""),
            "{reason}"
        );
    }
    assert_eq!((world.count_prepared().await, world.lamps().await), (0, (20, 0)));
}

#[tokio::test]
async fn a_promise_with_an_unknown_field_waits_for_a_version_that_knows_it() {
    let world = World::new("promised_field").await;
    let start_later_version = async || {
        let manager = open(world.options()).await.reservation(PlansWithFees);
        manager.prepared().await.unwrap();
        manager
    };
    let later = start_later_version().await;
    let holds = later.holds().await.unwrap();
    for hold in ["ordered", "open"] {
        let held = holds.hold(&id(hold), with_fee(&take_lamp()), HOUR).await;
        assert_eq!(held.unwrap(), Vote::Yes);
    }
    let redo = yes(&later, 1, with_fee(&take_lamp())).await;
    yes(&later, 2, with_fee(&take_lamp())).await;
    yes(&later, 3, order(&id("ordered"))).await;

    let earlier = world.reserving().await;
    let holds = earlier.holds().await.unwrap();
    for error in [
        earlier.commit(transaction(1), redo.clone()).await.unwrap_err(),
        earlier
            .abort(transaction(2), Some(redo.clone()))
            .await
            .unwrap_err(),
        earlier.commit(transaction(3), redo.clone()).await.unwrap_err(),
        holds.release(&id("open")).await.unwrap_err(),
    ] {
        let is_retried = matches!(error, ResourceError::Unavailable { .. });
        assert!(is_retried && error.to_string().contains("\"fee\""), "{error:?}");
    }
    assert_eq!(world.lamps().await, (16, 0));

    let later = start_later_version().await;
    let holds = later.holds().await.unwrap();
    commit(&later, 1, redo.clone()).await;
    abort(&later, 2, Some(redo.clone())).await;
    commit(&later, 3, redo).await;
    assert!(holds.release(&id("open")).await.unwrap());
    assert_eq!(world.lamps().await, (18, 2));
}
