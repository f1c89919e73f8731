//! Processes without a data folder, whose records are the rows of their reservations.

use crate::per_database::Kind;
use crate::per_database::processes::Replicas;
use crate::support::TAKE;

#[tokio::test(flavor = "multi_thread")]
async fn an_orphaned_promise_is_resolved_by_an_inquiry() {
    let replicas = Replicas::start("orphan", Kind::Reserved, 2).await;
    let (submitted, sofas) = replicas.buy_undecided(&[]).await;
    // Copies the promise under transaction ids that no coordinator knows, as if a process and the leader had
    // crashed. For the second copy the server's clock has also stepped back.
    for hours in [0, 3] {
        let (name, transaction) = (&replicas.world.name, replicas.shop.client().new_transaction());
        let orphan = format!(
            "{TAKE}; insert into unanimo_promises (transaction, participant, waiting_since, request, record, operation) \
             select '{transaction}', participant, waiting_since + interval {hours} hour, request, record, operation from unanimo_promises \
             where participant = 'shop/{name}' and waiting_since is not null limit 1"
        );
        replicas.world.run(&orphan).await;
    }
    sofas.release().await;
    // After the inquiry the leader requests the votes on each copy. Its transaction aborts, because the other
    // participant never received its operation.
    replicas.expect_commit(submitted, 1).await;
}
